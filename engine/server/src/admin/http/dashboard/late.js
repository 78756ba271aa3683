// The late ticks of the last minute: the share of each cause, with its remedy.

/** @import { Status } from './types.js' */
import { byId, cardHead, html, meter, render, table, withCode } from './dom.js';
import { commandName, latency, percent, plural } from './format.js';

/** @type {Record<string, string>} */
const NAMES = {
  'own-work': 'Own work',
  'page-faults': 'Page faults',
  'run-queue': 'Run queue',
  'cpu-quota': 'CPU quota',
  hypervisor: 'Hypervisor',
  'other-core': 'Another core',
};

/** @param {Status} status */
export function showLateTicks({ late: { count, causes, command } }) {
  const totalMs = causes.reduce((sum, cause) => sum + cause.ms, 0);
  const rows = causes.map(({ name, ms, remedy }) => [
    NAMES[name] ?? name,
    html('div.gauge', meter(ms / totalMs), html('b', percent(Math.round((100 * ms) / totalMs) / 100))),
    latency(1000 * ms),
    html('span.muted', withCode(remedy)),
  ]);
  const client = command?.client_id ? ` of client ${command.client_id}` : '';
  const name = command && commandName(command.name);
  render(
    byId('late-ticks'),
    cardHead('Late ticks', `${plural(count, 'tick')} of 1 ms or longer in the last minute`),
    rows.length > 0 && table([['Cause', ''], ['Share', '.wide'], ['Time', '.number'], ['Remedy', '.optional.text']], rows),
    command && html('p.muted', `The longest command was ${name}${client}, with ${latency(1000 * command.ms)}.`),
  );
}
