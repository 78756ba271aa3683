// Saves a chart of the report as an SVG file that stands alone: as the page shows it, with its title and legend.

const MARGIN = 16;
const ROW_HEIGHT = 20;

/** @typedef {{ text: string, colours: string[], isDashed: boolean }} Entry A row of the legend. */
/** @typedef {{ width: number, height: number, svg: string }} Drawing */
/** @typedef {{ ink: string, background: string }} Theme */

/** Escapes markup, and drops the control characters that XML forbids.
 * @param {string} text */
function xmlText(text) {
  return text.replace(/\p{Cc}/gu, '').replace(/[&<>]/g, (character) => `&#${character.charCodeAt(0)};`);
}

/** @param {string} title
 * @param {Entry[]} legend
 * @param {Drawing} drawing
 * @param {Theme} theme */
function chartFile(title, legend, drawing, theme) {
  const rows = legend.map(({ text, colours, isDashed }, row) => {
    const y = ROW_HEIGHT * (row + 2);
    const dashes = isDashed ? ' stroke-dasharray="4 3"' : '';
    const swatches = colours.map((colour, at) =>
      `<path d="M${20 * at} ${y - 4}h20" stroke="${colour}" stroke-width="4"${dashes}/>`);
    return `${swatches.join('')}<text x="${20 * colours.length + 8}" y="${y}">${xmlText(text)}</text>`;
  });
  const top = ROW_HEIGHT * (legend.length + 1.5);
  const [width, height] = [drawing.width + 2 * MARGIN, top + drawing.height + 2 * MARGIN];
  return `<svg xmlns="http://www.w3.org/2000/svg" width="${width}" height="${height}" viewBox="0 0 ${width} ${height}">
<rect width="100%" height="100%" fill="${theme.background}"/>
<g transform="translate(${MARGIN} ${MARGIN})" fill="${theme.ink}" font-family="system-ui, sans-serif" font-size="13">
<text y="14" font-size="15" font-weight="600">${xmlText(title)}</text>${rows.join('')}</g>
<g transform="translate(${MARGIN} ${MARGIN + top})">${drawing.svg}</g>
</svg>
`;
}

/** The lines that are not hidden, or the scale of a heat map.
 * @param {HTMLElement} key
 * @returns {Entry[]} */
function legendOf(key) {
  const ramp = key.querySelector('.ramp');
  if (ramp) {
    const colours = getComputedStyle(ramp).backgroundImage.match(/rgb\(.*?\)/g) ?? [];
    return [{ text: `1 to ${key.lastChild?.textContent}`, colours, isDashed: false }];
  }
  return [...key.querySelectorAll('[aria-pressed=true] i')].map((swatch) => {
    const { borderTopColor, borderTopStyle } = getComputedStyle(swatch);
    const text = swatch.parentElement?.textContent ?? '';
    return { text, colours: [borderTopColor], isDashed: borderTopStyle === 'dashed' };
  });
}

/** @param {string} number */
function saveChart(number) {
  const [place, key] = ['chart', 'key'].map((name) => document.getElementById(`${name}-${number}`));
  const [svg, section] = [place?.querySelector('svg'), place?.closest('section')];
  if (!place || !key || !svg || !section) return;
  const title = `${section.querySelector('h2')?.textContent}: ${place.getAttribute('aria-label')}`;
  const { color, backgroundColor } = getComputedStyle(section);
  const markup = new XMLSerializer().serializeToString(svg).replace(/\p{Cc}/gu, ' ');
  const drawing = { width: place.clientWidth, height: place.clientHeight, svg: markup };
  const file = chartFile(title, legendOf(key), drawing, { ink: color, background: backgroundColor });
  const link = document.createElement('a');
  link.href = `data:image/svg+xml;charset=utf-8,${encodeURIComponent(file)}`;
  link.download = `${title.replace(/[^\p{L}\p{N}]+/gu, '-')}.svg`;
  link.click();
}

// Tests run this file without a page.
globalThis.document?.addEventListener('click', ({ target }) => {
  if (target instanceof HTMLElement && target.dataset.save) saveChart(target.dataset.save);
});
