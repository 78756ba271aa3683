// Requests to the server. They run one at a time and have a deadline, so a page never piles work onto a slow server.

/** @import { Advice, History, KeyLists, Status } from './types.js' */

const ANSWER_TIMEOUT_MS = 3000;
/** A full hour of history takes a while on a slow link. */
const DOWNLOAD_TIMEOUT_MS = 30_000;
const REASON_CHARACTERS_MAX = 300;

/** A request that failed. The message is a sentence without a full stop. */
export class RequestError extends Error {
  /** @param {number} status The HTTP status, or 0 without an answer. @param {string} message */
  constructor(status, message) {
    super(message);
    this.status = status;
  }
}

/** @returns {Promise<Status>} */
export function fetchStatus() {
  return enqueue('api/status');
}

/** @param {string} path @param {number | undefined} sinceMs @returns {Promise<History>} */
export function fetchHistory(path, sinceMs) {
  return sinceMs ? enqueue(`${path}?since=${sinceMs}`) : enqueue(path, DOWNLOAD_TIMEOUT_MS);
}

/** @param {{user: string, password: string}} login @returns {Promise<KeyLists>} */
export function fetchKeys(login) {
  return enqueue('api/keys', ANSWER_TIMEOUT_MS, authorization(login));
}

/** @param {{user: string, password: string}} login @returns {Promise<Advice>} */
export function fetchAdvice(login) {
  return enqueue('api/advice', ANSWER_TIMEOUT_MS, authorization(login));
}

/** @param {{user: string, password: string}} login */
function authorization({ user, password }) {
  const utf8 = Array.from(new TextEncoder().encode(`${user}:${password}`), (byte) => String.fromCharCode(byte));
  return { Authorization: `Basic ${btoa(utf8.join(''))}` };
}

/** @type {Promise<unknown>} */
let queue = Promise.resolve();

/** @param {string} url @param {Record<string, string>} headers */
function enqueue(url, bodyTimeoutMs = ANSWER_TIMEOUT_MS, headers = {}) {
  const result = queue.then(() => request(url, bodyTimeoutMs, headers));
  queue = result.catch(() => undefined);
  return result;
}

/** @param {string} url @param {number} bodyTimeoutMs @param {Record<string, string>} headers */
async function request(url, bodyTimeoutMs, headers) {
  const deadline = new AbortController();
  let timer = setTimeout(() => deadline.abort(), ANSWER_TIMEOUT_MS);
  try {
    const response = await fetch(url, { headers, cache: 'no-store', signal: deadline.signal });
    clearTimeout(timer);
    timer = setTimeout(() => deadline.abort(), bodyTimeoutMs);
    if (response.ok) return await response.json();
    // The server explains itself in plain text. Anything else is the error page of a proxy.
    const isText = response.headers.get('Content-Type')?.startsWith('text/plain');
    const reason = (await response.text()).trim().replace(/\.$/, '').slice(0, REASON_CHARACTERS_MAX);
    throw new RequestError(response.status, isText && reason ? reason : `The answer was HTTP ${response.status}`);
  } catch (error) {
    if (error instanceof RequestError) throw error;
    if (error instanceof SyntaxError) throw new RequestError(0, 'The answer was not JSON');
    throw new RequestError(0, deadline.signal.aborted ? 'The request timed out' : 'The connection failed');
  } finally {
    clearTimeout(timer);
  }
}
