// The latency heat map: how many commands took how long, over time.
// Shades are logarithmic, so that a few slow commands remain visible next to millions of fast ones.

/** @import { Area, Period, Plot } from './charts.js' */
import { followsGap } from './charts.js';
import { html, svg, withShare } from './dom.js';
import { count, latency } from './format.js';

const SHADES = 10;
const BUCKETS = 24;
const FIRST_BOUND_LOG2_NS = 7;
const TICKS_US = [0.1, 1, 10, 100, 1000, 10_000, 100_000];
const ROWS_MIN = 8;
const COLUMN_PIXELS_MIN = 7;
const READOUT_ROWS_MAX = 6;

/** @returns {Plot} */
export function heatMap() {
  const ramp = Array.from({ length: SHADES }, (_, shade) => withShare(html('i.heat'), shade / (SHADES - 1)));
  return {
    title: 'Latency heat map',
    legend: [
      html('span.caption', 'Response time in the server, with queueing and without the network'),
      html('span.legend', 'Few', html('span.ramp', ramp), 'Many commands'),
    ],
    draw,
    describe: (point) => describe(point.responses),
  };
}

/** @type {Plot['draw']} */
function draw(period, area) {
  const all = columns(period, area);
  const used = [...Array(BUCKETS).keys()].filter((bucket) => all.some(({ counts }) => counts[bucket] > 0));
  if (used.length === 0) return { ticks: [], shapes: [], empty: 'No commands in this period' };
  const low = Math.min(used[0], BUCKETS - ROWS_MIN);
  const rows = Math.max(ROWS_MIN, used[used.length - 1] + 1 - low);
  const topOf = (/** @type {number} */ bucket) =>
    Math.round(area.bottom - ((area.bottom - area.top) * (bucket + 1 - low)) / rows);
  const peak = Math.max(...all.map(({ counts, samples }) => Math.max(...counts) / samples));
  const paths = Array.from({ length: SHADES }, () => '');
  for (const { left, right, counts, samples } of all) {
    for (const bucket of used.filter((index) => counts[index] > 0)) {
      const shade = Math.round(((SHADES - 1) * Math.log1p(counts[bucket] / samples)) / Math.log1p(peak));
      paths[shade] += `M${left} ${topOf(bucket) + 1}H${Math.max(left + 1, right - 1)}V${topOf(bucket - 1)}H${left}z`;
    }
  }
  const shapes = paths.map((d, shade) => {
    const path = svg('path', { class: 'heat', d });
    path.style.setProperty('--share', (shade / (SHADES - 1)).toFixed(3));
    return path;
  });
  const ticks = TICKS_US.map((us) => ({ y: topOf(Math.log2(1000 * us) - FIRST_BOUND_LOG2_NS), label: latency(us) }));
  return { ticks: ticks.filter(({ y }) => y >= area.top && y <= area.bottom), shapes, empty: false };
}

/** Merges samples into columns that are wide enough to see. @param {Period} period @param {Area} area */
function columns(period, area) {
  const spanMs = period.stepMs * Math.ceil(COLUMN_PIXELS_MIN / (area.x(period.stepMs) - area.x(0)));
  const pixel = (/** @type {number} */ timeMs) => Math.max(area.left, Math.round(area.x(timeMs)));
  /** @type {{slot: number, left: number, right: number, counts: number[], samples: number}[]} */
  const all = [];
  period.points.forEach((point, index) => {
    const slot = Math.floor(point.time_ms / spanMs);
    const isApart = followsGap(period, index);
    if (isApart || slot !== all[all.length - 1].slot) {
      const left = isApart ? pixel(point.time_ms - period.stepMs) : all[all.length - 1].right;
      all.push({ slot, left, right: left, counts: Array(BUCKETS).fill(0), samples: 0 });
    }
    const column = all[all.length - 1];
    column.right = pixel(point.time_ms);
    column.samples += 1;
    point.responses.forEach((commands, bucket) => (column.counts[bucket] += commands));
  });
  return all;
}

/**
 * The commands of one sample by response time, slowest first.
 * @param {number[]} counts @returns {ReturnType<Plot['describe']>}
 */
function describe(counts) {
  /** @type {ReturnType<Plot['describe']>} */
  const rows = [];
  const first = counts.findIndex((commands) => commands > 0);
  if (first < 0) return [[['Commands'], '0']];
  const width = Math.ceil((counts.length - first) / READOUT_ROWS_MAX);
  for (let low = first; low < counts.length; low += width) {
    const merged = counts.slice(low, low + width);
    const high = low + merged.length - 1;
    const from = low === 0 ? '0' : bound(low - 1);
    const range = high === BUCKETS - 1 ? `Over ${from}` : `${from} to ${bound(high)}`;
    rows.unshift([[range], count(merged.reduce((sum, commands) => sum + commands))]);
  }
  return rows;
}

/** The upper bound of a bucket. @param {number} bucket */
function bound(bucket) {
  return latency(2 ** (bucket + FIRST_BOUND_LOG2_NS) / 1000);
}
