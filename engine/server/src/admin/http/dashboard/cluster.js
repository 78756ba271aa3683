// The cluster as this node sees it: slots, the nodes by zone, migrations and recent failovers.

/** @import { Cluster, ClusterNode, Failover, Migration, Status } from './types.js' */
/** @import { Tone } from './dom.js' */
import {
  badge, byId, cardHead, figure, folded, html, meter, render, withAttributes, withCode, withShare,
} from './dom.js';
import { ago, bytes, capitalized, clock, count, duration, latency, percent, plural } from './format.js';

/** @typedef {(id: string) => string} Names Gives the address of a node ID. */

const SLOTS = 16_384;
/** The rows of nodes that are shown without a click. Nodes with problems come first. */
const NODE_ROWS_MAX = 6;
const EVENTS_SHOWN_MAX = 4;

/** @type {Record<string, string | undefined>} */
const CAUSES = {
  planned: 'Planned',
  forced: 'Forced',
  silent: 'The primary was unreachable',
  restarted: 'The primary restarted',
};

const natural = new Intl.Collator('en', { numeric: true }).compare;

/** @param {Status} status */
export function showCluster(status) {
  const { cluster } = status;
  byId('cluster').hidden = byId('cluster-link').hidden = !cluster;
  if (!cluster) return;
  const addresses = new Map(cluster.nodes.map((node) => [node.id, node.address]));
  /** @type {Names} */
  const name = (id) => addresses.get(id) || id.slice(0, 8);
  const outdated = badge('warning', 'No majority: this view may be out of date');
  render(byId('cluster-view'), cluster.has_lease ? `Epoch ${count(cluster.epoch)}` : outdated);
  const migrations = [...cluster.migrations]
    .sort((a, b) => Number(b.state === 'running') - Number(a.state === 'running'))
    .map((one) => migration(one, name));
  const failovers = cluster.failovers.map((one) => failover(one, name, status.time_ms));
  render(
    byId('cluster-panels'),
    html('div.card.summary', totals(cluster, name), slotBar(cluster)),
    html('div.zones', zones(status, cluster, name)),
    html(
      'div.pair',
      events('Migrations', migrations, 'No slots are moving'),
      events('Recent failovers', failovers, 'No failovers'),
    ),
  );
}

/** @param {Cluster} cluster @param {Names} name */
function totals({ nodes, slots_down, slots_unassigned, leader, voters, wanted_replicas }, name) {
  const up = nodes.filter((node) => node.state === 'ok' || node.state === 'degraded').length;
  const replicas = nodes.filter((node) => node.primary !== null).length;
  const shards = nodes.filter((node) => node.slots > 0).length;
  const unserved = slots_down + slots_unassigned;
  const slots = unserved ? `${count(slots_down)} down, ${count(slots_unassigned)} unassigned` : 'All slots';
  const wanted = wanted_replicas > 0 ? `, ${wanted_replicas} wanted per shard` : '';
  return html(
    'dl.figures',
    figure('Slots served', `${count(SLOTS - unserved)} of ${count(SLOTS)}`, slots),
    figure('Nodes up', `${up} of ${nodes.length}`, `${nodes.filter((node) => node.state === 'down').length} down`),
    figure('Shards', count(shards), plural(replicas, 'replica') + wanted),
    figure('Raft voters', count(voters), leader ? `Leader ${name(leader)}` : badge('critical', 'No leader')),
  );
}

/** Each primary's share of the slots. @param {Cluster} cluster */
function slotBar({ nodes, slots_unassigned }) {
  const part = (/** @type {string} */ color, /** @type {number} */ slots, /** @type {string} */ owner) =>
    withShare(withAttributes(html(`i.${color}`), { title: `${owner}: ${plural(slots, 'slot')}` }), slots / SLOTS);
  const owners = nodes.filter((node) => node.slots > 0).sort((a, b) => natural(a.address, b.address));
  const parts = owners.map((one) => part(one.state === 'down' ? 'fourth.hatched' : 'first', one.slots, one.address));
  const bar = html('div.parts', parts, slots_unassigned > 0 && part('gray.hatched', slots_unassigned, 'Unassigned'));
  return withAttributes(bar, { 'aria-hidden': 'true' });
}

/** @param {Status} status @param {Cluster} cluster @param {Names} name */
function zones(status, cluster, name) {
  const all = [...new Set(cluster.nodes.map((node) => node.zone))].sort(natural);
  const rank = (/** @type {ClusterNode} */ node) => ['critical', 'warning', 'neutral', 'good'].indexOf(health(node)[0]);
  return all.map((zone) => {
    const nodes = cluster.nodes.filter((node) => node.zone === zone).sort(
      (a, b) => rank(a) - rank(b) || Number(b.slots > 0) - Number(a.slots > 0) || natural(a.address, b.address),
    );
    const slots = nodes.reduce((sum, node) => sum + node.slots, 0);
    const title = zone || (all.length > 1 ? 'No zone' : 'Nodes');
    const rows = nodes.map((node) => nodeRow(node, status, name));
    const head = cardHead(title, `${plural(nodes.length, 'node')} · ${plural(slots, 'slot')}`);
    return html('div.card.zone', head, folded(rows, NODE_ROWS_MAX * (all.length > 1 ? 1 : 3), 'ul.nodes'));
  });
}

/** @param {ClusterNode} node @returns {[Tone, string]} */
function health({ state, problem, score }) {
  if (state === 'down') return ['critical', 'Down'];
  if (problem?.severity === 'critical') return ['critical', 'Critical'];
  if (state === 'degraded') return ['warning', score === null ? 'Degraded' : `Degraded, ${score}/100`];
  if (problem?.severity === 'warning') return ['warning', 'Warning'];
  return state === 'ok' ? ['good', 'Healthy'] : ['neutral', 'Unknown'];
}

/** @param {ClusterNode} node @param {Status} status @param {Names} name */
function nodeRow(node, { cluster, replication }, name) {
  // A primary knows how far its own replicas are behind. The others report when they last heard from theirs.
  const own = replication.replicas.find((link) => link.address === node.address && link.state === 'online');
  const lag = own?.lag_s ?? node.lag_s;
  const progress = node.has_data === false ? ' · no data yet' : lag !== null && ` · lag ${duration(lag)}`;
  const role = node.primary === null
    ? [html('b', 'Primary'), ` · ${plural(node.slots, 'slot')}`]
    : [html('b', 'Replica'), ` of ${name(node.primary)}`, progress];
  const { used_bytes: used, limit_bytes: limit } = node;
  const memory = html('span.muted.usage', used !== null && bytes(used));
  if (used !== null && limit) memory.title = `${percent(used / limit)} of ${bytes(limit)}`;
  const note = node.problem?.summary || (node.state !== 'ok' && capitalized(node.reason));
  const [tone, label] = health(node);
  const isLinked = node.id !== cluster?.myself && /^https?:\/\//.test(node.dashboard);
  const link = withAttributes(html('a', name(node.id)), { href: node.dashboard, rel: 'noreferrer' });
  return html(
    'li.node',
    html(
      'div.node-name',
      withAttributes(html('span.address', isLinked ? link : name(node.id)), { title: node.id }),
      node.id === cluster?.myself && html('span.tag', 'This node'),
      node.id === cluster?.leader && html('span.tag', 'Leader'),
    ),
    badge(tone, label),
    html('span.muted.role', role),
    memory,
    note && html('p.node-note', withCode(note), node.advice && ['. Try ', html('code', node.advice)]),
  );
}

/** @param {string} title @param {HTMLElement[]} items @param {string} empty */
function events(title, items, empty) {
  const content = items.length ? folded(items, EVENTS_SHOWN_MAX, 'ul.events') : html('p.empty', empty);
  return html('div.card', cardHead(title), content);
}

/** @param {Migration} one @param {Names} name */
function migration(one, name) {
  const total = one.moved_slots + one.remaining_slots;
  /** @type {Record<string, [Tone, string] | undefined>} */
  const states = {
    running: one.has_error ? ['warning', 'Retrying'] : ['notice', 'Running'],
    success: ['good', 'Done'],
    failed: ['critical', 'Failed'],
  };
  const [tone, label] = states[one.state] ?? ['neutral', capitalized(one.state)];
  const moved = `${count(one.moved_slots)} of ${plural(total, 'slot')} · ${plural(one.moved_keys, 'key')}`;
  return html(
    'li',
    html('span.address', `${name(one.source)} → ${name(one.target)}`),
    badge(tone, label),
    html('div.gauge.below', html('span.muted', moved), one.state === 'running' && meter(one.moved_slots / total)),
  );
}

/** @param {Failover} one @param {Names} name @param {number} nowMs */
function failover({ old_primary, new_primary, time_ms, cause, loss_ms }, name, nowMs) {
  const window = loss_ms && (loss_ms < 1000 ? latency(1000 * loss_ms) : duration(loss_ms / 1000));
  const loss = loss_ms === null ? 'Any write may be lost' : `Last ${window} of writes may be lost`;
  return html(
    'li',
    html('span.address', `${name(old_primary)} → ${name(new_primary)}`),
    loss_ms === 0 ? badge('good', 'No writes lost') : badge('warning', loss),
    html('span.muted.below', `${CAUSES[cause] ?? 'Cause unknown'} · ${clock(time_ms)}, ${ago(time_ms, nowMs)}`),
  );
}
