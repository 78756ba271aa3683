// The commands that have taken the most time in the last seconds.

/** @import { Status } from './types.js' */
import { byId, cardHead, html, meter, render, table } from './dom.js';
import { commandName, compact, latency, percent } from './format.js';

/** @param {Status} status */
export function showCommands({ commands }) {
  const rows = commands.map(({ name, requests, errors, mean_us, time_share }) => [
    html('span.key', name === 'memcached' ? 'memcached requests' : commandName(name)),
    html('div.gauge', meter(time_share), html('b', percent(Math.round(100 * time_share) / 100))),
    compact(requests),
    latency(mean_us),
    errors > 0 ? compact(errors) : '',
  ]);
  /** @type {[string, string][]} */
  const columns = [
    ['Command', ''], ['Share of time', '.wide'], ['Calls/s', '.number'], ['Mean', '.number'],
    ['Errors/s', '.number.optional'],
  ];
  render(
    byId('commands'),
    cardHead('Commands', 'By execution time, in the last 10 s'),
    rows.length ? table(columns, rows) : html('p.empty', 'No commands'),
  );
}
