// The load of each core, grouped by NUMA node: a table for a few cores, and a grid of tiles for many.

/** @import { Core, Status } from './types.js' */
import { badge, byId, cardHead, html, meter, render, table, withAttributes, withShare } from './dom.js';
import { MISSING, bytes, compact, count, percent, plural } from './format.js';

/** @typedef {Core & {number: number}} NumberedCore */

const TABLE_CORES_MAX = 4;
const LARGE_TILES_MAX = 32;
const BUSY_LOAD = 0.8;

/** @param {Status} status */
export function showCores(status) {
  const cores = status.cores.map((core, number) => ({ ...core, number }));
  const available = status.server.cpus_available;
  const usage = cores.length > available
    ? `${plural(cores.length, 'core')} on ${plural(available, 'CPU')}`
    : `${cores.length} of ${plural(available, 'CPU')} in use`;
  const nodes = [...new Set(cores.map((core) => core.numa_node))].sort((a, b) => (a ?? Infinity) - (b ?? Infinity));
  const areMany = cores.length > TABLE_CORES_MAX;
  const groups = nodes.map((node) => {
    const members = cores.filter((core) => core.numa_node === node);
    return html('div.numa', groupHead(node, members), areMany ? tiles(members, cores) : rows(members));
  });
  const details = areMany && html('details', html('summary', 'Details per core'), rows(cores));
  render(byId('cores'), cardHead('Load per core', usage), html('div', groups), details);
}

/** @param {number | null} node @param {NumberedCore[]} cores */
function groupHead(node, cores) {
  const sum = (/** @type {(core: Core) => number} */ value) => cores.reduce((total, core) => total + value(core), 0);
  const remote = sum((core) => core.remote_bytes);
  const overloaded = sum((core) => Number(core.is_overloaded));
  const facts = [
    plural(cores.length, 'core'),
    `mean load ${load(sum((core) => core.load) / cores.length)}`,
    remote > 0 && `${bytes(remote)} on other NUMA nodes`,
  ];
  const unknown = cores.some((core) => core.cpu !== null) ? 'NUMA node unknown' : 'Not pinned to CPUs';
  return html(
    'div.group-head',
    html('h4', node === null ? unknown : `NUMA node ${node}`),
    html('span.muted', facts.filter(Boolean).join(' · ')),
    overloaded > 0 && badge('critical', `${overloaded} overloaded`),
  );
}

/** @param {NumberedCore[]} cores */
function rows(cores) {
  return table(
    [
      ['Core', ''], ['CPU', '.optional'], ['Load', '.wide'], ['Requests/s', '.number'], ['Hand-offs/s', '.number'],
      ['Clients', '.number.optional'], ['Keys', '.number.optional'], ['Memory', '.number.optional'],
    ],
    cores.map((core) => [
      String(core.number),
      String(core.cpu ?? MISSING),
      html('div.gauge', meter(core.load, color(core)), html('b', load(core.load), core.is_overloaded && '!')),
      compact(core.requests),
      compact(core.handoffs),
      count(core.clients),
      compact(core.keys),
      bytes(core.used_bytes),
    ]),
  );
}

/** @param {NumberedCore[]} members @param {NumberedCore[]} all */
function tiles(members, all) {
  const isLarge = all.length <= LARGE_TILES_MAX;
  return html(isLarge ? 'ul.tiles.large' : 'ul.tiles', members.map((core) => {
    const name = html(isLarge ? 'span' : 'span.visually-hidden', `Core ${core.number} `);
    const tile = html(`li.${color(core)}`, name, html('b', load(core.load), core.is_overloaded && '!'));
    const state = core.is_overloaded ? ', overloaded' : '';
    const title = `Core ${core.number}: ${compact(core.requests)} requests/s${state}`;
    return withShare(withAttributes(tile, { title }), core.load);
  }));
}

/** @param {Core} core */
function color(core) {
  return core.is_overloaded ? 'fourth' : core.load >= BUSY_LOAD ? 'third' : 'first';
}

/** @param {number} ratio */
function load(ratio) {
  return percent(Math.round(100 * ratio) / 100);
}
