// Builds and updates elements, and has the small widgets that the panels share.
//
// Strings only ever become text nodes or attribute values. Nothing in the dashboard parses HTML, so a key name cannot
// become markup.

/**
 * @typedef {Node | string | null | undefined | false} Child
 * @typedef {Record<string, string | number>} Attributes
 * @typedef {'good' | 'notice' | 'warning' | 'critical' | 'neutral'} Tone
 */

const RING = 'M12 3a9 9 0 1 0 0 18 9 9 0 0 0 0-18';
/** Each tone has its own shape, for readers who cannot tell the colors apart. */
const ICONS = {
  good: `${RING}M8 12.3l2.8 2.8L16 9.5`,
  notice: `${RING}M12 11v5.5M12 7.7v.1`,
  warning: 'M12 3.5 2.5 20h19zM12 10v4.3M12 17v.1',
  critical: 'M8.3 3h7.4L21 8.3v7.4L15.7 21H8.3L3 15.7V8.3zM9 9l6 6m0-6-6 6',
  neutral: `${RING}M8.5 12h7`,
  lock: 'M5 11h14v9H5zM8 11V8a4 4 0 0 1 8 0v3',
  theme: 'M20 14.2A8.5 8.5 0 1 1 9.8 4 6.7 6.7 0 0 0 20 14.2',
};

/** An element of index.html. @param {string} id */
export function byId(id) {
  const element = document.getElementById(id);
  if (!element) throw new Error(`index.html has no #${id}`);
  return element;
}

/** An HTML element. @param {string} name `tag.class.class` @param {(Child | Child[])[]} children */
export function html(name, ...children) {
  const [tag, ...classes] = name.split('.');
  const element = document.createElement(tag);
  if (classes.length) element.className = classes.join(' ');
  element.append(...present(children));
  return element;
}

/** An SVG element. @param {string} tag @param {Attributes} attributes @param {(Child | Child[])[]} children */
export function svg(tag, attributes, ...children) {
  const element = document.createElementNS('http://www.w3.org/2000/svg', tag);
  element.append(...present(children));
  return withAttributes(element, attributes);
}

/** @template {Element} T @param {T} element @param {Attributes} attributes */
export function withAttributes(element, attributes) {
  for (const [name, value] of Object.entries(attributes)) element.setAttribute(name, String(value));
  return element;
}

/** Passes a ratio to the style sheet as `--share`. @param {HTMLElement} element @param {number} share */
export function withShare(element, share) {
  element.style.setProperty('--share', Math.min(1, Math.max(0, share || 0)).toFixed(3));
  return element;
}

/**
 * Makes the content of `parent` equal to `children`. It changes only what differs, so that selected text, the focus
 * and open `details` survive an update. Event listeners of the new children are not carried over.
 * @param {Element} parent @param {(Child | Child[])[]} children
 */
export function render(parent, ...children) {
  const wanted = present(children).map((child) => (typeof child === 'string' ? new Text(child) : child));
  wanted.forEach((child, index) => {
    const old = parent.childNodes[index];
    if (!old) parent.append(child);
    else if (old.nodeName !== child.nodeName) old.replaceWith(child);
    else if (!old.isEqualNode(child)) update(old, child);
  });
  while (parent.childNodes.length > wanted.length) parent.lastChild?.remove();
}

/** @param {keyof typeof ICONS} name */
export function icon(name) {
  return svg('svg', { class: 'icon', viewBox: '0 0 24 24', 'aria-hidden': 'true' }, svg('path', { d: ICONS[name] }));
}

/** @param {Tone} tone @param {string} text */
export function badge(tone, text) {
  return html(`span.badge.${tone}`, icon(tone), text);
}

/** A bar that illustrates a figure next to it. @param {number} share @param {string} color A class. */
export function meter(share, color = 'first') {
  return withShare(html(`span.meter.${color}`), share);
}

/** @param {string} title @param {(Child | Child[])[]} aside */
export function cardHead(title, ...aside) {
  return html('div.card-head', html('h3', title), html('div.aside', ...aside));
}

/** One entry of a `dl.figures`. @param {string} label @param {string} value @param {Child[]} detail */
export function figure(label, value, ...detail) {
  const [number, unit] = /^\d/.test(value) ? value.split(/(?= |%)(.*)/) : [value];
  const shown = html('dd.value', number, unit && html('small', unit));
  return html('div.figure', html('dt', label), shown, html('dd.detail', detail));
}

/** @param {[heading: string, classes: string][]} columns @param {(Child | Child[])[][]} rows */
export function table(columns, rows) {
  const head = html('tr', columns.map(([heading, classes]) => html(`th${classes}`, heading)));
  const body = rows.map((row) => html('tr', row.map((cell, index) => html(`td${columns[index][1]}`, cell))));
  return html('table', html('thead', head), html('tbody', body));
}

/** Shows the first `shownMax` items, and the others on request. @param {HTMLElement[]} items
 * @param {number} shownMax @param {string} list The name of the list element, as for `html`. */
export function folded(items, shownMax, list) {
  if (items.length <= shownMax + 1) return items.length ? [html(list, items)] : [];
  const others = items.slice(shownMax);
  const more = html('details', html('summary', `${others.length} more`), html(list, others));
  return [html(list, items.slice(0, shownMax)), more];
}

/** Text in which backticks mark code. @param {string} text */
export function withCode(text) {
  return text.split(/`([^`]*)`/).map((part, index) => (index % 2 ? html('code', part) : part));
}

/** @param {(Child | Child[])[]} children */
function present(children) {
  return /** @type {(Node | string)[]} */ (children.flat().filter(Boolean));
}

/** @param {Node} old @param {Node} wanted A node with the same name. */
function update(old, wanted) {
  if (!(old instanceof HTMLElement || old instanceof SVGElement) || !(wanted instanceof Element)) {
    old.nodeValue = wanted.nodeValue;
    return;
  }
  for (const name of old.getAttributeNames()) {
    if (name !== 'open' && !wanted.hasAttribute(name)) old.removeAttribute(name);
  }
  for (const { name, value } of Array.from(wanted.attributes)) {
    if (old.getAttribute(name) === value) continue;
    // The content security policy forbids setting the attribute.
    if (name === 'style') old.style.cssText = value;
    else old.setAttribute(name, value);
  }
  render(old, Array.from(wanted.childNodes));
}
