// Hot keys, largest keys, clients and slow commands, and the login that they and the advice need.
//
// The password is kept only in this module. It is sent again only after it has been accepted, and is dropped at the
// first refusal, because the server counts each wrong one as a failed login.

/** @import { ClientEntry, CommandEntry, HotKey, IndexEntry, KeyLists, LargeKey, Permitted, WaitEntry } from './types.js' */
import { showAdvice } from './advice.js';
import { RequestError, fetchAdvice, fetchKeys } from './api.js';
import { byId, cardHead, html, icon, meter, render, table, withCode } from './dom.js';
import { bytes, capitalized, clock, commandName, compact, count, latency } from './format.js';

const LOGIN_HINT = 'Log in above to see what other memory sizes and TTLs would do.';

/** @type {{user: string, password: string} | null} */
let session = null;

const user = /** @type {HTMLInputElement} */ (byId('user'));
const password = /** @type {HTMLInputElement} */ (byId('password'));
let isLoggingIn = false;

export function setUpLogin() {
  showAdvice(LOGIN_HINT);
  const isLoopback = /^(localhost|.+\.localhost|127(\.\d+){3}|\[::1\])$/.test(location.hostname);
  byId('plain-http').hidden = location.protocol === 'https:' || isLoopback;
  byId('login').addEventListener('submit', (event) => {
    event.preventDefault();
    if (!isLoggingIn) logIn();
  });
  byId('logout').addEventListener('click', () => {
    setSession(null);
    user.focus();
  });
}

/** Updates the lists, if a user is logged in. */
export async function refreshKeys() {
  const current = session;
  if (!current) return;
  try {
    const lists = await fetchKeys(current);
    if (session !== current) return;
    showLists(lists);
    await refreshAdvice(current);
  } catch (error) {
    if (!(error instanceof RequestError)) throw error;
    if (session !== current) return;
    if (error.status === 401 || error.status === 403) {
      setSession(null);
      showNote('login-error', `You were logged out. ${capitalized(error.message)}.`);
    } else {
      showNote('keys-error', `These lists are out of date. ${capitalized(error.message)}.`);
    }
  }
}

async function logIn() {
  const login = { user: user.value.trim(), password: password.value };
  isLoggingIn = true;
  showNote('login-error', '');
  try {
    const lists = await fetchKeys(login);
    setSession(login);
    showLists(lists);
    byId('logout').focus({ preventScroll: true });
    await refreshAdvice(login);
  } catch (error) {
    if (!(error instanceof RequestError)) throw error;
    showNote('login-error', `${capitalized(error.message)}.`);
    password.select();
  } finally {
    isLoggingIn = false;
  }
}

/** Call it only with a login that has just been accepted. @param {NonNullable<typeof session>} login */
async function refreshAdvice(login) {
  const advice = await fetchAdvice(login).catch((error) => {
    if (!(error instanceof RequestError)) throw error;
    return `${capitalized(error.message)}.`;
  });
  if (session === login) showAdvice(advice);
}

/** @param {typeof session} login */
function setSession(login) {
  session = login;
  password.value = '';
  byId('login').hidden = login !== null;
  byId('logout').hidden = login === null;
  render(byId('session'), login && `Logged in as ${login.user || 'default'}`);
  render(byId('lists'));
  showAdvice(login ? 'Loading…' : LOGIN_HINT);
  showNote('keys-error', '');
}

/** @param {string} id @param {string} text */
function showNote(id, text) {
  byId(id).hidden = !text;
  render(byId(id), withCode(text));
}

/** @param {KeyLists} lists */
function showLists(lists) {
  showNote('keys-error', '');
  render(
    byId('lists'),
    card('hot-keys', cardHead('Hot keys', 'Sampled'), lists.hot_keys, hotKeys, 'No key stands out'),
    card('largest-keys', cardHead('Largest keys'), lists.largest_keys, largestKeys, 'No large keys'),
    card('clients', cardHead('Busiest clients', 'By host and name'), lists.clients, clients, 'No clients'),
    card('slow-commands', cardHead('Slow commands', 'Newest first'), lists.slow_commands, slowCommands, 'None logged'),
    card('waiting-clients', cardHead('Waiting clients', 'Longest first'), lists.waiting_clients, waits, 'Nobody waits'),
    card('indexes', cardHead('Search indexes', 'Largest first'), lists.indexes, indexes, 'No indexes'),
  );
}

/**
 * @template T
 * @param {string} id @param {HTMLElement} head @param {Permitted<T>} list @param {(entries: T[]) => HTMLElement} show
 * @param {string} empty
 */
function card(id, head, list, show, empty) {
  const content = 'denied' in list
    ? html('p.empty.denied', icon('lock'), html('span', withCode(capitalized(list.denied))))
    : list.entries.length ? show(list.entries) : html('p.empty', empty);
  return Object.assign(html('div.card', head, content), { id });
}

/** @param {IndexEntry[]} entries */
function indexes(entries) {
  return table(
    [['Index', '.wide'], ['Documents', '.number'], ['Memory', '.number'], ['Queries', '.number'], ['Mean', '.number']],
    entries.map((index) => [
      keyName({ key: index.name, database: index.database }),
      index.is_building ? `${compact(index.documents)}, building` : compact(index.documents),
      bytes(index.bytes),
      compact(index.queries),
      index.queries > 0 ? latency(index.query_us / index.queries) : '',
    ]),
  );
}

/** @param {HotKey[]} keys */
function hotKeys(keys) {
  return table(
    [['Key', '.wide'], ['', '.bar.optional'], ['Requests/s', '.number']],
    keys.map((key) => [keyName(key), meter(key.requests / keys[0].requests), count(key.requests)]),
  );
}

/** @param {LargeKey[]} keys */
function largestKeys(keys) {
  return table(
    [['Key', '.wide'], ['Type', '.muted'], ['', '.bar.optional'], ['Size', '.number']],
    keys.map((key) => [keyName(key), key.kind, meter(key.bytes / keys[0].bytes, 'second'), bytes(key.bytes)]),
  );
}

/** @param {ClientEntry[]} entries */
function clients(entries) {
  return table(
    [
      ['Client', '.wide'], ['User', '.muted.optional'], ['Last command', '.muted.optional'], ['Connections', '.number'],
      ['', '.bar.optional'], ['Requests/s', '.number'],
    ],
    entries.map(({ host, name, user, command, connections, requests }) => [
      [html('span.key', host), name && html('span.key.client', name)],
      user,
      commandName(command),
      count(connections),
      meter(requests / entries[0].requests),
      compact(requests),
    ]),
  );
}

/** @param {WaitEntry[]} entries */
function waits(entries) {
  return table(
    [['ID', '.muted'], ['Client', '.wide'], ['Waits for', ''], ['Holder', '.muted.optional'], ['Waited', '.number']],
    entries.map((entry) => [
      String(entry.id),
      [html('span.key', entry.client), entry.client_name && html('span.key.client', entry.client_name)],
      entry.reason,
      entry.holder,
      latency(entry.duration_us),
    ]),
  );
}

/** @param {CommandEntry[]} commands */
function slowCommands(commands) {
  return table(
    [['Time', '.muted'], ['Command', '.wide'], ['Client', '.muted.optional'], ['Duration', '.number']],
    commands.map((command) => [
      Object.assign(html('time', clock(command.time_ms)), { title: new Date(command.time_ms).toString() }),
      html('span.key', command.arguments.map(quoted).join(' ')),
      [command.client, command.client_name && html('span.key.client', command.client_name)],
      latency(command.duration_us),
    ]),
  );
}

/** @param {{key: string, database: number}} entry */
function keyName({ key, database }) {
  return [html('span.key', key || '""'), database !== 0 && html('span.tag', `db ${database}`)];
}

/** Shows where an argument starts and ends. @param {string} argument */
function quoted(argument) {
  return /^[^\s"]+$/.test(argument) ? argument : `"${argument.replaceAll('"', '\\"')}"`;
}
