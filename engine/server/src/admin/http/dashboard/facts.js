// Facts about the server: its identity in the header, and cards on memory, replication, persistence, security and the
// tiers behind memory.

/** @import { Origin, ReplicaLink, Status } from './types.js' */
/** @import { Child } from './dom.js' */
import { badge, byId, cardHead, folded, html, render } from './dom.js';
import { ago, bytes, capitalized, count, duration, latency, plural } from './format.js';

const FACTS_SHOWN_MAX = 5;

/** @param {Status} status */
export function showFacts(status) {
  const { server, memory } = status;
  const role = status.replication.primary ? 'replica' : 'primary';
  const isAlone = role === 'primary' && status.replication.replicas.length === 0;
  const address = html('span.address', server.port ? `${server.host}:${server.port}` : server.host);
  const kind = status.cluster ? `Cluster ${role}` : isAlone ? 'Standalone' : capitalized(role);
  render(byId('identity'), address, html('span.tag', kind));
  const process = [`Version ${server.version}`, server.runtime, memory.policy, `up ${duration(server.uptime_s)}`];
  render(byId('process'), process.join(' · '));
  render(
    byId('facts'),
    card('Memory', 'Largest first', accounts(status)),
    card('Replication', '', replication(status)),
    card('Persistence', '', persistence(status)),
    card('Security', '', security(status)),
    card('SSD tier', '', ssd(status)),
    card('Origins', 'Last 10 s', status.origins.map(origin)),
  );
}

/** @param {string} title @param {string} caption @param {(HTMLElement | false | null)[]} facts */
function card(title, caption, facts) {
  const present = facts.filter((one) => one instanceof HTMLElement);
  return present.length > 0 && html('div.card', cardHead(title, caption), folded(present, FACTS_SHOWN_MAX, 'dl'));
}

/** @param {string} label @param {Child[]} value */
function fact(label, ...value) {
  return html('div.fact', html('dt', label), html('dd', value));
}

/** @param {Status} status */
function accounts({ memory }) {
  const counted = memory.accounts.reduce((sum, account) => sum + account.bytes, memory.data_bytes);
  const rows = memory.accounts.filter((account) => account.limit_bytes > 0).sort((a, b) => b.bytes - a.bytes);
  return [
    fact('Data', bytes(memory.data_bytes)),
    ...memory.compressed_bytes ? [fact('Saved by compression', bytes(memory.compression_saved_bytes))] : [],
    fact('Program and allocator', bytes(Math.max(0, memory.resident_bytes - counted))),
    ...rows.map(({ name, bytes: held, limit_bytes: limit }) => fact(
      name === 'ssd' ? 'SSD tier' : capitalized(name.replace('_', ' ')),
      `${bytes(held)} of ${bytes(limit)}`,
    )),
  ];
}

/** @param {Status} status */
function replication({ replication: { primary, replicas } }) {
  const state = capitalized(primary?.state ?? '');
  const severity = primary?.state === 'syncing' ? 'notice' : primary?.state === 'silent' ? 'warning' : 'critical';
  const link = primary?.state === 'up'
    ? badge('good', state)
    : badge(severity, `${state} for ${duration(primary?.down_s ?? 0)}`);
  return [
    primary ? fact('Replica of', primary.address) : fact('Role', 'Primary'),
    primary && fact('Link', link),
    fact('Replicas', replicas.length ? count(replicas.length) : 'None'),
    ...replicas.map(replica),
  ];
}

/** @param {ReplicaLink} link */
function replica({ address, state, lag_s, lag_bytes }) {
  return fact(address, state === 'online' ? `Lag ${duration(lag_s)}, ${bytes(lag_bytes)}` : badge('notice', state));
}

/** @param {Status} status */
function persistence({ persistence: files, time_ms }) {
  const { disk, last_snapshot_ms: savedMs } = files;
  const failure = (/** @type {string | null} */ error) => error !== null && badge('critical', error);
  return [
    fact('Last snapshot', failure(files.snapshot_error) || (savedMs ? ago(savedMs, time_ms) : 'None since startup')),
    fact('AOF', failure(files.aof_error) || (files.is_aof_on ? bytes(files.aof_bytes) : 'Off')),
    disk && fact('Disk', `${bytes(disk.available_bytes)} free of ${bytes(disk.used_bytes + disk.available_bytes)}`),
  ];
}

/** @param {Status} status */
function security({ errors, certificates }) {
  return [
    fact('Failed logins, last minute', count(errors.failed_logins)),
    fact('ACL denials, last minute', count(errors.denied)),
    certificates.length === 0 && fact('TLS', 'Off'),
    ...certificates.map(({ role, expires_in_s: left }) => fact(
      `${role === 'ca' ? 'CA' : capitalized(role)} certificate`,
      left < 0 ? badge('critical', `Expired ${duration(-left)} ago`) : `Expires in ${duration(left)}`,
    )),
  ];
}

/** @param {Status} status */
function ssd({ ssd: tier }) {
  if (!tier) return [];
  const working = tier.is_overloaded ? badge('warning', 'Overloaded') : badge('good', 'Working');
  return [
    fact('State', tier.shards_off ? badge('critical', `${plural(tier.shards_off, 'shard')} off`) : working),
    fact('Mean read time', latency(tier.read_us || null)),
  ];
}

/** @param {Origin} template */
function origin({ name, queries, slow_queries, timeouts, query_ms, is_failing, is_behind }) {
  const counts = [
    `${count(queries)} ${queries === 1 ? 'query' : 'queries'}`,
    query_ms !== null && `mean ${latency(1000 * query_ms)}`,
    slow_queries > 0 && `${count(slow_queries)} slow`,
    timeouts > 0 && plural(timeouts, 'timeout'),
  ];
  const state = is_failing ? badge('critical', 'Failing') : is_behind && badge('warning', 'Behind');
  return fact(name, state, ' ', counts.filter(Boolean).join(', '));
}
