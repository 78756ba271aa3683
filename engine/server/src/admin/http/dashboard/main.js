// Starts the dashboard, and polls the server while the tab is visible.

/** @import { History, Status } from './types.js' */
import { RequestError, fetchHistory, fetchStatus } from './api.js';
import { showCluster } from './cluster.js';
import { showCommands } from './commands.js';
import { showCores } from './cores.js';
import { byId, icon } from './dom.js';
import { showFacts } from './facts.js';
import { refreshKeys, setUpLogin } from './keys.js';
import { showLateTicks } from './late.js';
import { historyPath, setUpOverview, showFigures, showHistory } from './overview.js';
import { showStarting, showUnreachable, showVerdict } from './verdict.js';

const POLL_MS = 1000;
const POLLS_PER_HISTORY = 5;
const HISTORY_MS = 3_600_000;
/** A server that repeats one sample for this long hangs, although its HTTP thread answers. */
const SAMPLE_AGE_MS_MAX = 6000;
/** HTTP 503 means that the server is starting. If it lasts longer than this, it is more likely from a proxy. */
const STARTING_POLLS_MAX = 5;
const THEME_KEY = 'pinion-theme';

/** The newest status, and when it arrived on the browser's clock. @type {{status: Status, atMs: number} | null} */
let latest = null;
/** The node's and the cluster's, by their paths. @type {Map<string, History>} */
const histories = new Map();
let failedPolls = 0;
let pollsUntilHistory = 0;

setUpTheme();
setUpOverview(() => (pollsUntilHistory = 0));
setUpLogin();
for (;;) {
  const pause = new Promise((resolve) => setTimeout(resolve, POLL_MS));
  await refresh().catch(reportError);
  await pause;
  while (document.hidden) {
    await new Promise((resolve) => document.addEventListener('visibilitychange', resolve, { once: true }));
    pollsUntilHistory = 0;
  }
}

async function refresh() {
  let status;
  try {
    status = await nextStatus();
  } catch (error) {
    if (!(error instanceof RequestError)) throw error;
    showFailure(error);
    return;
  }
  failedPolls = 0;
  document.body.classList.remove('waiting', 'stale');
  const panels = [showVerdict, showFigures, showCores, showCommands, showLateTicks, showFacts, showCluster];
  for (const show of panels) show(status);
  if (--pollsUntilHistory <= 0) await refreshHistory(status);
  // Every 2 or 3 s, and never in the same poll as the history: two timeouts in a row would delay the verdict.
  else if (pollsUntilHistory % 2 === 0) await refreshKeys();
}

async function nextStatus() {
  const status = await fetchStatus();
  if (latest && status.server.run_id !== latest.status.server.run_id) handleRestart(latest.status, status);
  if (status.time_ms !== latest?.status.time_ms) latest = { status, atMs: Date.now() };
  if (Date.now() - latest.atMs > SAMPLE_AGE_MS_MAX) throw new RequestError(0, 'Its figures have stopped updating');
  return status;
}

/** Keeps the earlier history, unless another server answers now. @param {Status} old @param {Status} now */
function handleRestart(old, now) {
  const isSame = old.server.host === now.server.host && old.server.port === now.server.port;
  const startMs = now.time_ms - 1000 * now.server.uptime_s;
  for (const history of histories.values()) {
    history.points = history.points.filter((point) => isSame && point.time_ms < startMs);
  }
  pollsUntilHistory = 0;
}

/** @param {RequestError} error */
function showFailure(error) {
  failedPolls += 1;
  pollsUntilHistory = 0;
  document.body.classList.add('stale');
  if (error.status === 503 && failedPolls <= STARTING_POLLS_MAX) showStarting();
  else showUnreachable(error.message, latest && Date.now() - latest.atMs);
}

/** @param {Status} status */
async function refreshHistory(status) {
  const path = historyPath(status);
  const history = histories.get(path) ?? { step_ms: 5000, points: [] };
  histories.set(path, history);
  // Points from the future remain if the server's clock is set back, and would hide all new ones.
  const isCurrent = (/** @type {{time_ms: number}} */ { time_ms }) =>
    time_ms >= status.time_ms - HISTORY_MS - history.step_ms && time_ms <= status.time_ms + history.step_ms;
  history.points = history.points.filter(isCurrent);
  try {
    const { step_ms, points } = await fetchHistory(path, history.points.at(-1)?.time_ms);
    history.step_ms = step_ms;
    history.points.push(...points);
  } catch (error) {
    // The charts show a gap until a later request fills it. The verdict says if the server is unreachable.
    if (!(error instanceof RequestError)) throw error;
  }
  // The user may have selected the other one meanwhile.
  if (path !== historyPath(status)) return;
  pollsUntilHistory = POLLS_PER_HISTORY;
  showHistory(status, history);
}

/** The theme follows the system until the user selects the other one. */
function setUpTheme() {
  const system = matchMedia('(prefers-color-scheme: dark)');
  const button = byId('theme');
  let selected = withStorage((storage) => storage.getItem(THEME_KEY));
  const isDark = () => (selected ? selected === 'dark' : system.matches);
  const apply = () => {
    document.documentElement.dataset.theme = isDark() ? 'dark' : 'light';
    button.setAttribute('aria-pressed', String(isDark()));
  };
  button.append(icon('theme'));
  button.addEventListener('click', () => {
    selected = isDark() !== system.matches ? null : isDark() ? 'light' : 'dark';
    withStorage((storage) => (selected ? storage.setItem(THEME_KEY, selected) : storage.removeItem(THEME_KEY)));
    apply();
  });
  system.addEventListener('change', apply);
  apply();
}

/** Returns null if the browser forbids storage. @template T @param {(storage: Storage) => T} use */
function withStorage(use) {
  try {
    return use(localStorage);
  } catch {
    return null;
  }
}
