// The verdict at the top of the page: the most important problem with its remedy, and the others below it.
// The server finds the problems. The page adds only the one that a server cannot report: that it does not answer.

/** @import { Problem, Status } from './types.js' */
/** @import { Child, Tone } from './dom.js' */
import { badge, byId, folded, html, icon, render, withAttributes, withCode } from './dom.js';
import { capitalized, clock, duration, plural } from './format.js';

const OTHERS_SHOWN_MAX = 3;

/** @param {Status} status */
export function showVerdict(status) {
  const worst = status.problems.find((problem) => problem.severity !== 'notice');
  const others = folded(status.problems.filter((problem) => problem !== worst).map(row), OTHERS_SHOWN_MAX, 'ul');
  const list = others.length > 0 && html('div.problems', others);
  if (worst) {
    const label = capitalized(worst.severity);
    show(worst.severity, worst.id, label, banner(worst.severity, worst.summary, worst.remedy, tags(worst)), list);
  } else {
    const scope = status.cluster ? `this cluster of ${plural(status.cluster.nodes.length, 'node')}` : 'this server';
    const checked = html('span.muted', `Checked at ${clock(status.time_ms)}`);
    const found = list ? `${plural(status.problems.length, 'notice')} for ${scope}.` : `No problems found in ${scope}.`;
    show('good', 'healthy', 'Healthy', banner('good', 'Healthy', found, [checked]), list);
  }
}

/** @param {string} reason @param {number | null} ageMs The age of the figures on the page, if it has any. */
export function showUnreachable(reason, ageMs) {
  const remedy = `${capitalized(reason)}. Check that the process runs, read its log, and check the network path to `
    + `\`${location.host}\`. This page keeps trying.`;
  const age = ageMs !== null && html('p.age', `The figures below are ${duration(Math.round(ageMs / 1000))} old.`);
  const content = banner('critical', 'The server is unreachable', remedy, [html('span.tag', 'unreachable')]);
  show('critical', 'unreachable', 'Unreachable', content, age);
}

export function showStarting() {
  const content = banner('notice', 'The server is starting', 'Its first figures follow in a moment.', []);
  show('notice', 'starting', 'Starting', content, null);
}

let announced = '';

/** @param {Tone} tone @param {string} id @param {string} label @param {HTMLElement} content @param {Child} below */
function show(tone, id, label, content, below) {
  render(byId('verdict'), withAttributes(html(`div.card.verdict.${tone}`, content, below), { 'data-verdict': id }));
  render(byId('state'), badge(tone, label));
  const title = `${label} · Pinion ${location.host}`;
  if (document.title !== title) document.title = title;
  // A summary may contain a figure that changes every second, which a screen reader should not repeat.
  if (announced !== label + id) {
    announced = label + id;
    render(byId('announcement'), id === 'healthy' ? label : `${label}: ${content.querySelector('h2')?.textContent}`);
  }
}

/** @param {Tone} tone @param {string} summary @param {string} remedy @param {Child[]} aside */
function banner(tone, summary, remedy, aside) {
  const text = html('div.banner-text', html('h2', withCode(summary)), html('p.remedy', withCode(remedy)));
  return html('div.banner', html('span.emblem', icon(tone)), text, html('div.tags', aside));
}

/** @param {Problem} problem */
function row(problem) {
  const text = html('p', html('strong', withCode(problem.summary), '. '), html('span.muted', withCode(problem.remedy)));
  return html('li', badge(problem.severity, capitalized(problem.severity)), text, html('div.tags', tags(problem)));
}

/** @param {Problem} problem */
function tags({ id, node }) {
  const runbook = withAttributes(html('span.tag', id), { title: `Runbook: docs/operate/runbooks.md#${id}` });
  return [node && html('span.tag', node), runbook];
}
