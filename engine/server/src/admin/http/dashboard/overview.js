// Traffic: the headline figures of the last second, and the charts and hits by tier of the selected time range.

/** @import { History, Point, Status } from './types.js' */
/** @import { Plot } from './charts.js' */
import { Chart, byteScale, linePlot, linearScale, logScale } from './charts.js';
import { byId, cardHead, figure, html, meter, render, svg } from './dom.js';
import { bytes, compact, count, latency, percent } from './format.js';
import { heatMap } from './heatmap.js';

/** @type {{name: string, color: string, field: 'memory_hits' | 'ssd_hits' | 'origin_reads' | 'misses'}[]} */
const TIERS = [
  { name: 'Memory', color: 'first', field: 'memory_hits' },
  { name: 'SSD', color: 'second', field: 'ssd_hits' },
  { name: 'Origin', color: 'third', field: 'origin_reads' },
  { name: 'Miss', color: 'gray', field: 'misses' },
];

/** @type {Record<string, Plot>} */
const PLOTS = {
  requests: linePlot({
    title: 'Requests per second',
    series: [
      { name: 'Requests', color: 'first', value: (point) => point.requests },
      { name: 'Errors', color: 'fourth', value: (point) => point.errors },
    ],
    format: compact,
    scale: linearScale,
  }),
  'hit-ratio': linePlot({
    title: 'Hit ratio',
    series: [{ name: 'Memory and SSD', color: 'first', value: hitRatio }],
    format: percent,
    scale: () => linearScale([1]),
    empty: 'No reads in this period',
  }),
  latency: linePlot({
    title: 'Response time',
    series: [
      { name: 'p50', color: 'first', value: (point) => point.response_us?.[0] ?? null },
      { name: 'p99', color: 'second', value: (point) => point.response_us?.[1] ?? null },
      { name: 'p99.9', color: 'third', value: (point) => point.response_us?.[2] ?? null },
    ],
    format: latency,
    scale: logScale,
    empty: 'No commands in this period',
  }),
  memory: linePlot({
    title: 'Memory',
    series: [
      { name: 'Used', color: 'first', value: (point) => point.used_bytes },
      { name: 'Limit', color: 'gray', value: (point) => point.limit_bytes || null, isLimit: true },
    ],
    format: bytes,
    scale: byteScale,
  }),
  evictions: linePlot({
    title: 'Evictions per second',
    series: [
      { name: 'Evicted', color: 'first', value: (point) => point.evictions },
      { name: 'Expired', color: 'second', value: (point) => point.expirations },
    ],
    format: compact,
    scale: linearScale,
  }),
  network: linePlot({
    title: 'Network per second',
    series: [
      { name: 'Sent', color: 'first', value: (point) => point.sent_bytes },
      { name: 'Received', color: 'second', value: (point) => point.received_bytes },
    ],
    format: bytes,
    scale: byteScale,
  }),
  'heat-map': heatMap(),
};

const charts = Object.entries(PLOTS).map(([id, plot]) => new Chart(id, plot));
const ranges = Array.from(byId('ranges').querySelectorAll('button'));
const scopes = Array.from(byId('scopes').querySelectorAll('button'));
let [selectedScope] = scopes;
/** Until the user selects a range, it is the shortest that has room for the history. @type {HTMLButtonElement=} */
let selectedRange;
/** @type {[Status, History] | undefined} */
let shown;

/** @param {() => void} onScope Called when the charts need another history. */
export function setUpOverview(onScope) {
  for (const scope of scopes) {
    scope.addEventListener('click', () => {
      selectedScope = scope;
      shown = undefined;
      for (const other of scopes) other.setAttribute('aria-pressed', String(other === scope));
      onScope();
    });
  }
  byId('charts').append(...charts.map((chart) => chart.element));
  for (const range of ranges) {
    range.addEventListener('click', () => {
      selectedRange = range;
      if (shown) showHistory(...shown);
    });
  }
}

/** The path of the history that the charts show. @param {Status} status */
export function historyPath(status) {
  return (isClusterShown(status) ? selectedScope : scopes[0]).value;
}

/** @param {Status} status */
export function showFigures(status) {
  const { now, memory, clients, cluster, ssd } = status;
  // The overhead of the process counts against maxmemory too.
  const usedBytes = memory.used_bytes + memory.limit_bytes - memory.effective_limit_bytes;
  const share = memory.limit_bytes ? usedBytes / memory.limit_bytes : null;
  const limit = share === null ? ['No limit'] : [`${percent(share)} of ${bytes(memory.limit_bytes)}`, meter(share)];
  const [p50, p99, p999] = now.response_us ?? [null, null, null];
  const tail = p50 === null ? 'No commands' : `p50 ${latency(p50)} · p99.9 ${latency(p999)}`;
  byId('scopes').hidden = !cluster;
  render(byId('scope'), cluster && (isClusterShown(status) ? 'Figures of this node, charts of all' : 'This node only'));
  render(
    byId('figures'),
    figure('Requests', `${compact(now.requests)} /s`, `${compact(now.errors)} errors/s`),
    figure('Hit ratio', percent(hitRatio(now)), reads(now) ? `of ${compact(reads(now))} reads/s` : 'No reads'),
    figure('p99 response time', latency(p99), tail),
    figure('Memory, with overhead', bytes(usedBytes), ...limit),
    figure(ssd ? 'Keys in memory' : 'Keys', compact(memory.keys), `${compact(now.evictions)} evictions/s`),
    figure('Clients', count(clients.connected), `${count(clients.blocked)} blocked`),
  );
}

/** @param {Status} status @param {History} history */
export function showHistory(status, history) {
  shown = [status, history];
  const newestMs = history.points.at(-1)?.time_ms ?? 0;
  const endMs = status.time_ms - newestMs > 2 * history.step_ms ? status.time_ms : newestMs;
  const ageMs = endMs - (history.points[0]?.time_ms ?? endMs);
  const range = selectedRange ?? ranges.find(({ value }) => Number(value) >= ageMs) ?? ranges[ranges.length - 1];
  for (const other of ranges) other.setAttribute('aria-pressed', String(other === range));
  const startMs = endMs - Number(range.value);
  const points = history.points.filter((point) => point.time_ms >= startMs);
  for (const chart of charts) chart.show({ points, startMs, endMs, stepMs: history.step_ms });
  const period = range.getAttribute('aria-label')?.replace(/^1 /, '');
  showTiers(status, points, isClusterShown(status) ? `All nodes, last ${period}` : `Last ${period}`);
}

/** @param {Status} status */
function isClusterShown({ cluster }) {
  return cluster !== null && selectedScope !== scopes[0];
}

/** @param {Status} status @param {Point[]} points @param {string} caption */
function showTiers(status, points, caption) {
  const rates = TIERS.map(({ field }) => points.reduce((sum, point) => sum + point[field], 0) / (points.length || 1));
  const total = rates.reduce((sum, rate) => sum + rate);
  const isAbsent = [false, !status.ssd, status.origins.length === 0, false];
  const rows = TIERS.map(({ name, color }, index) => {
    const rate = rates[index];
    const values = isAbsent[index] && !rate
      ? [html('span.muted', 'Not configured')]
      : [html('span.muted', total > 0 && `${compact(rate)}/s`), html('b', percent(total ? rate / total : null))];
    return html('li', html(`i.dot.${color}`), html('span.name', name), values);
  });
  const center = total > 0 ? [html('b', percent((rates[0] + rates[1]) / total)), 'hit ratio'] : ['No reads'];
  const content = html('div.by-tier', html('div.ring', ring(rates, total), center), html('ul.tiers', rows));
  render(byId('tiers'), cardHead('Hits by tier', caption), content);
}

/** @param {number[]} rates In the order of `TIERS`. @param {number} total */
function ring(rates, total) {
  const circle = { cx: 50, cy: 50, r: 44, pathLength: 1 };
  let start = 0;
  const arcs = rates.map((rate, index) => {
    const dashes = { 'stroke-dasharray': `${rate / total} 2`, 'stroke-dashoffset': -start / total };
    start += rate;
    return rate > 0 && svg('circle', { class: TIERS[index].color, ...circle, ...dashes });
  });
  return svg('svg', { viewBox: '0 0 100 100', 'aria-hidden': 'true' }, svg('circle', circle), arcs);
}

/** @param {Point} point */
function reads(point) {
  return point.memory_hits + point.ssd_hits + point.origin_reads + point.misses;
}

/** @param {Point} point */
function hitRatio(point) {
  return reads(point) > 0 ? (point.memory_hits + point.ssd_hits) / reads(point) : null;
}
