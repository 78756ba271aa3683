// Charts over time, in SVG: the frame with its axes and read-out, and line charts. The style sheet has the colors.
// A missing sample or value is a gap in the line. All charts share one cursor.

/** @import { Point } from './types.js' */
/** @import { Child } from './dom.js' */
import { cardHead, html, render, svg, withAttributes } from './dom.js';
import { MISSING, clock } from './format.js';

/**
 * @typedef {{points: Point[], startMs: number, endMs: number, stepMs: number}} Period The samples on display.
 * @typedef {{left: number, right: number, top: number, bottom: number, x: (timeMs: number) => number}} Area
 * @typedef {{ticks: {y: number, label: string}[], shapes: SVGElement[], empty: string | false}} Drawing
 * @typedef {object} Plot What a chart shows.
 * @property {string} title
 * @property {Child[]} legend
 * @property {(period: Period, area: Area) => Drawing} draw
 * @property {(point: Point) => [Child[], string][]} describe The labels and values of the read-out.
 * @typedef {{name: string, color: string, value: (point: Point) => number | null, isLimit?: boolean}} Series
 * @typedef {{ticks: number[], position: (value: number) => number}} Scale Positions are from 0 to 1.
 */

const MARGIN = { left: 58, right: 6, top: 10, bottom: 22 };
const TIME_LABEL_PIXELS_MIN = 68;
/** Samples that are more than this many steps apart have a gap between them. */
const GAP_STEPS = 1.9;
/** A limit far above the values would flatten them, so it is drawn only up to this multiple of their peak. */
const LIMIT_FACTOR_MAX = 8;

/** @type {Chart[]} */
const charts = [];

/** A card with a plot, which a pointer or the arrow keys can read out. */
export class Chart {
  /** @type {Period | null} */
  #period = null;
  /** @type {Area | null} */
  #area = null;
  /** @type {Point | undefined} */
  #selected;
  #plot;
  #picture = svg('svg', { 'aria-hidden': 'true' });
  #cursor = html('div.cursor');
  #readout = withAttributes(html('div.readout'), { role: 'status' });
  #frame = html('div.plot', this.#picture, this.#cursor, this.#readout);
  #size = { width: 0, height: 0 };

  /** @param {string} id @param {Plot} plot */
  constructor(id, plot) {
    this.#plot = plot;
    this.element = withAttributes(html('div.card.chart', cardHead(plot.title, plot.legend), this.#frame), { id });
    const label = `${plot.title} chart. The arrow keys read out its values.`;
    const frame = withAttributes(this.#frame, { tabindex: 0, role: 'application', 'aria-label': label });
    frame.addEventListener('pointerdown', (event) => this.#point(event));
    frame.addEventListener('pointermove', (event) => this.#point(event));
    frame.addEventListener('pointerleave', (event) => event.pointerType === 'touch' || this.#select(undefined));
    frame.addEventListener('pointercancel', () => this.#select(undefined));
    frame.addEventListener('blur', () => this.#selected && this.#select(undefined));
    frame.addEventListener('keydown', (event) => this.#step(event));
    new ResizeObserver(([{ contentRect }]) => {
      this.#size = contentRect;
      if (this.#period) this.show(this.#period);
    }).observe(frame);
    charts.push(this);
  }

  /** @param {Period} period */
  show(period) {
    this.#period = period;
    const { width, height } = this.#size;
    if (width <= MARGIN.left + MARGIN.right) return;
    const [left, right, top, bottom] = [MARGIN.left, width - MARGIN.right, MARGIN.top, height - MARGIN.bottom];
    const x = (/** @type {number} */ timeMs) =>
      left + ((right - left) * (timeMs - period.startMs)) / (period.endMs - period.startMs);
    this.#area = { left, right, top, bottom, x };
    const { ticks, shapes, empty } = this.#plot.draw(period, this.#area);
    const grid = ticks.map(({ y }) => `M${left} ${Math.round(y) + 0.5}H${right}`).join('');
    const message = period.points.length ? empty : 'No samples yet';
    render(
      this.#picture,
      svg('path', { class: 'grid', d: `${message ? '' : grid}M${left} ${bottom + 0.5}H${right}` }),
      svg('g', { class: 'values' }, !message && ticks.map(({ y, label }) => svg('text', { x: left - 8, y }, label))),
      svg('g', { class: 'times' }, timeLabels(period, this.#area)),
      message
        ? svg('text', { class: 'message', x: (left + right) / 2, y: (top + bottom) / 2 }, message)
        : svg('g', { class: 'shapes' }, shapes),
    );
    if (this.#selected) this.#select(period.points.includes(this.#selected) ? this.#selected : undefined);
  }

  /** @param {PointerEvent} event */
  #point(event) {
    const [period, area] = [this.#period, this.#area];
    if (!period || !area) return;
    const x = event.clientX - this.#frame.getBoundingClientRect().left;
    const distance = (/** @type {Point} */ point) => Math.abs(area.x(point.time_ms) - x);
    const nearest = period.points.reduce((a, b) => (distance(a) < distance(b) ? a : b), period.points[0]);
    this.#select(nearest && distance(nearest) < 24 ? nearest : undefined);
  }

  /** @param {KeyboardEvent} event */
  #step(event) {
    const points = this.#period?.points ?? [];
    const last = points.length - 1;
    const index = this.#selected ? points.indexOf(this.#selected) : points.length;
    const stride = event.shiftKey ? 12 : 1;
    const [ArrowLeft, ArrowRight] = [Math.max(0, index - stride), Math.min(last, index + stride)];
    const target = { ArrowLeft, ArrowRight, Home: 0, End: last, Escape: -1 }[event.key];
    if (target === undefined || event.altKey || event.metaKey) return;
    event.preventDefault();
    this.#select(points[target]);
  }

  /** @param {Point | undefined} point */
  #select(point) {
    for (const chart of charts) {
      chart.#selected = chart === this ? point : undefined;
      chart.#frame.classList.toggle('has-cursor', Boolean(point));
      if (point && chart.#area) chart.#frame.style.setProperty('--x', `${chart.#area.x(point.time_ms)}px`);
      if (!chart.#selected) render(chart.#readout);
    }
    if (!point || !this.#area) return;
    const rows = this.#plot.describe(point).map(([label, value]) => html('p', html('span', label), html('b', value)));
    render(this.#readout, html('time', clock(point.time_ms)), rows);
    const [x, width] = [this.#area.x(point.time_ms), this.#readout.offsetWidth];
    this.#readout.style.left = `${Math.max(0, x + 12 + width < this.#size.width ? x + 12 : x - 12 - width)}px`;
  }
}

/**
 * @param {object} options
 * @param {string} options.title
 * @param {Series[]} options.series
 * @param {(value: number) => string} options.format
 * @param {(values: number[]) => Scale} options.scale
 * @param {string} [options.empty] What it means if no sample has a value.
 * @returns {Plot}
 */
export function linePlot({ title, series, format, scale, empty = '' }) {
  const label = (/** @type {Series} */ one) => [html(`i.swatch.${one.color}`), one.name];
  return {
    title,
    legend: series.map((one) => html('span.legend', label(one))),
    describe: (point) => series.map((one) => {
      const value = one.value(point);
      return [label(one), value === null ? MISSING : format(value)];
    }),
    draw(period, area) {
      const valuesOf = (/** @type {Series} */ one) => period.points.flatMap((point) => one.value(point) ?? []);
      const peak = Math.max(0, ...series.filter((one) => !one.isLimit).flatMap(valuesOf));
      const drawn = series.filter((one) => !one.isLimit || Math.min(...valuesOf(one)) <= LIMIT_FACTOR_MAX * peak);
      const values = drawn.flatMap(valuesOf);
      const { ticks, position } = scale(values);
      const y = (/** @type {number} */ value) => area.bottom - (area.bottom - area.top) * position(value);
      const isFilled = (/** @type {Series} */ one) => one === series[0] && scale !== logScale;
      return {
        ticks: ticks.map((value) => ({ y: y(value), label: format(value) })),
        shapes: drawn.map((one) => line(runs(period, one, area.x, y), one.color, isFilled(one) && area)).reverse(),
        empty: values.length === 0 && empty,
      };
    },
  };
}

/** From zero, in round steps. @param {number[]} values @returns {Scale} */
export function linearScale(values, unit = 1) {
  const peak = Math.max(1, ...values) / unit;
  const magnitude = 10 ** Math.floor(Math.log10(peak / 4));
  const step = magnitude * ([1, 2, 2.5, 5].find((factor) => 4 * factor * magnitude >= peak) ?? 10);
  const steps = Math.ceil(peak / step);
  const ticks = Array.from({ length: steps + 1 }, (_, index) => index * step * unit);
  return { ticks, position: (value) => value / ticks[steps] };
}

/** From zero, in round steps of KiB, MiB or GiB. @param {number[]} values */
export function byteScale(values) {
  const peak = Math.max(4, ...values);
  return linearScale([peak], 1024 ** Math.floor(Math.log2(peak) / 10));
}

/** Whole powers of ten. @param {number[]} values @returns {Scale} */
export function logScale(values) {
  const positive = values.filter((value) => value > 0);
  const low = positive.length ? Math.floor(Math.log10(Math.min(...positive))) : 0;
  const decades = Math.max(1, Math.ceil(Math.log10(Math.max(0, ...positive))) - low);
  const ticks = Array.from({ length: decades + 1 }, (_, index) => 10 ** (low + index));
  return { ticks, position: (value) => Math.max(0, (Math.log10(value) - low) / decades) };
}

/** True if samples are missing between two neighbors. @param {Period} period @param {number} index The later one. */
export function followsGap({ points, stepMs }, index) {
  return index === 0 || points[index].time_ms - points[index - 1].time_ms > GAP_STEPS * stepMs;
}

/**
 * The unbroken stretches of a series, in pixels.
 * @param {Period} period @param {Series} series @param {Area['x']} x @param {(value: number) => number} y
 */
function runs(period, series, x, y) {
  /** @type {string[][][]} */
  const all = [[]];
  period.points.forEach((point, index) => {
    const value = series.value(point);
    if (value === null || followsGap(period, index)) all.push([]);
    if (value !== null) all[all.length - 1].push([x(point.time_ms).toFixed(1), y(value).toFixed(1)]);
  });
  return all.filter((run) => run.length > 0);
}

/** @param {string[][][]} stretches @param {string} color @param {Area | false} filled */
function line(stretches, color, filled) {
  const outline = (/** @type {string[][]} */ run) => `M${run.join('L')}`;
  const under = filled && stretches.map((run) => `${outline(run)}V${filled.bottom}H${run[0][0]}z`).join('');
  const dots = stretches.filter((run) => run.length === 1).map((run) => `${outline(run)}h0`);
  return svg(
    'g',
    { class: color },
    under && svg('path', { class: 'fill', d: under }),
    svg('path', { class: 'line', d: stretches.map(outline).join('') }),
    svg('path', { class: 'dots', d: dots.join('') }),
  );
}

/** @param {Period} period @param {Area} area */
function timeLabels({ startMs, endMs }, { x, left, right, bottom }) {
  const minutes = [1, 2, 5, 10, 15].find((count) => x(count * 60_000) - x(0) >= TIME_LABEL_PIXELS_MIN) ?? 30;
  const stepMs = minutes * 60_000;
  const labels = [];
  for (let timeMs = Math.ceil(startMs / stepMs) * stepMs; timeMs <= endMs; timeMs += stepMs) {
    const at = Math.round(x(timeMs));
    if (at >= left && at <= right - 10) labels.push(svg('text', { x: at, y: bottom + 14 }, clock(timeMs).slice(0, 5)));
  }
  return labels;
}
