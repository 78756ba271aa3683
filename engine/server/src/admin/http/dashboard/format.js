// Formats numbers, sizes and times. A missing value is a dash, never a zero.

export const MISSING = '–';

const grouped = new Intl.NumberFormat('en-US', { maximumFractionDigits: 0 });

/** `5,461`. @param {number} value */
export function count(value) {
  return grouped.format(value);
}

/** `1 slot`, `5,461 slots`. @param {number} value @param {string} noun */
export function plural(value, noun) {
  return `${count(value)} ${noun}${value === 1 ? '' : 's'}`;
}

/** `0.4`, `812`, `12.3k`, `1.2M`. @param {number} value */
export function compact(value) {
  return value > 0 && value < 0.01 ? '<0.01' : scaled(value, 1000, ['', 'k', 'M', 'G', 'T']);
}

/** `1.5 GiB`. @param {number} value */
export function bytes(value) {
  return scaled(Math.round(value), 1024, [' B', ' KiB', ' MiB', ' GiB', ' TiB']);
}

/** `350 ns`, `1.2 ms`. @param {number | null} us */
export function latency(us) {
  return us === null ? MISSING : scaled(us * 1000, 1000, [' ns', ' µs', ' ms', ' s']);
}

/** `99.2%`. Only all is 100% and only none is 0%. @param {number | null} ratio */
export function percent(ratio) {
  if (ratio === null) return MISSING;
  if (ratio > 0 && ratio < 0.001) return '<0.1%';
  return `${Number((100 * (ratio > 0.999 && ratio < 1 ? 0.999 : ratio)).toFixed(1))}%`;
}

/** `0.4 s`, `40 s`, `5 minutes`, `6 days`, with the thresholds of the server's own messages. @param {number} seconds */
export function duration(seconds) {
  for (const [name, length] of Object.entries({ day: 86_400, hour: 3600, minute: 60 })) {
    if (seconds >= 2 * length) return plural(Math.round(seconds / length), name);
  }
  return `${Number(Math.max(0, seconds).toFixed(seconds < 10 ? 1 : 0))} s`;
}

/** `5 minutes ago`. @param {number} timeMs @param {number} nowMs */
export function ago(timeMs, nowMs) {
  return `${duration(Math.round((nowMs - timeMs) / 1000))} ago`;
}

/** `14:05:30`, in the browser's time zone. @param {number} timeMs */
export function clock(timeMs) {
  return new Date(timeMs).toTimeString().slice(0, 8);
}

/** `CLIENT LIST` for `client|list`. @param {string} name */
export function commandName(name) {
  return name.toUpperCase().replace('|', ' ');
}

/** @param {string} text */
export function capitalized(text) {
  return text.charAt(0).toUpperCase() + text.slice(1);
}

/** Three significant digits. @param {number} value @param {number} base @param {string[]} units */
function scaled(value, base, units) {
  let unit = 0;
  for (; value >= base - 0.5 && unit < units.length - 1; unit++) value /= base;
  return `${Number(value.toFixed(value >= 100 ? 0 : value >= 10 ? 1 : 2))}${units[unit]}`;
}
