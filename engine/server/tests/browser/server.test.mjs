// The dashboard of a standalone server with ACL users. The tests share two pages, and build on each other.

import assert from 'node:assert/strict';
import { connect } from 'node:net';
import { after, before, test } from 'node:test';
import { DESKTOP, REMOTE_NAME, launch, logIn, open, openBoth, polls, sees } from './pages.mjs';
import { Server, waitUntil } from './server.mjs';

const MARKUP_KEYS = ['<script>', '<img src=x onerror=alert(1)>'];
const KEYS = [...MARKUP_KEYS, 'long'.repeat(30)];
const LISTS = ['#hot-keys', '#largest-keys', '#slow-commands'];
const PASSWORD = 'pä:ss€';

let both, browser, server;
const asAdmin = (...commands) => server.send(['AUTH', 'admin', PASSWORD], ...commands);

before(async () => {
  [server] = await Server.create(1);
  const user = ['default off', `admin on >${PASSWORD} ~* &* +@all`, 'app on >app ~app:* +get +set'];
  await server.start({ user, threads: 2, 'hotkeys-sample-ratio': 1, 'slowlog-log-slower-than': -1 });
  await asAdmin(...KEYS.map((key) => ['SET', key, 'v'.repeat(200_000)]));
  browser = await launch();
  await waitUntil('there is history', async () => (await server.get('api/history')).points.length > 0);
  both = await openBoth(browser, server.url);
});

after(() => Promise.all([browser?.close(), server?.remove()]));

test('history from before the page was opened is shown, and has no hit ratio without reads', async () => {
  const [first] = (await server.get('api/history')).points;
  await both(async (page) => {
    await sees(page, '[data-verdict=healthy] h2', 'Healthy');
    await sees(page, '#hit-ratio', 'No reads in this period');
    await sees(page, '#figures', 'Hit ratio–');
    await sees(page, '#ranges [aria-pressed=true]', '5 m');
    await sees(page, '#cores', /2 of \d+ CPUs in use|2 cores on 1 CPU/);
    assert.equal(await page.locator('#cores tbody tr').count(), 2);
    assert.equal(await page.locator('#cluster').isVisible(), false);
    await page.locator('#memory .plot').press('Home');
    await sees(page, '#memory .readout', new Date(first.time_ms).toTimeString().slice(0, 8));
    await sees(page, '#memory .readout', 'Limit256 MiB');
  });
});

test('key names with markup stay text in all three lists', async (t) => {
  const slowLog = (threshold) => ['CONFIG', 'SET', 'slowlog-log-slower-than', threshold];
  await asAdmin(['CLIENT', 'SETNAME', '<b>client</b>'], slowLog(0), ...KEYS.map((key) => ['STRLEN', key]), slowLog(-1));
  const reads = KEYS.flatMap((key) => Array(20).fill(['GETRANGE', key, 0, 0]));
  let load = Promise.resolve();
  const timer = setInterval(() => (load = load.then(() => asAdmin(...reads))), 100);
  // The connections of the load are too short to be in the list of clients at every poll.
  const lasting = connect(server.port, '127.0.0.1');
  lasting.write('AUTH app app\r\n');
  t.after(() => {
    clearInterval(timer);
    lasting.destroy();
    return load;
  });
  await both(async (page) => {
    assert.doesNotMatch(await page.locator('body').textContent(), /<script>/);
    await logIn(page, 'admin', PASSWORD);
    for (const list of LISTS) {
      for (const key of KEYS) await sees(page, `${list} .key`, key);
    }
    assert.match(await page.locator('#slow-commands').textContent(), /<b>client<\/b>/);
    await sees(page, '#commands .key', 'GETRANGE');
    await sees(page, '#clients .key', '127.0.0.1');
    assert.equal(await page.locator('#lists :is(script, img, b)').count(), 0);
    assert.equal(await page.evaluate(() => localStorage.length + sessionStorage.length + document.cookie.length), 0);
  });
  await both(async (page) => {
    await page.getByRole('button', { name: 'Log out' }).click();
    assert.equal(await page.locator('#lists').textContent(), '');
    assert.equal(await page.getByLabel('Password').inputValue(), '');
  });
});

test('reads appear in the charts, which a pointer or a finger reads out', async () => {
  await asAdmin(['STRLEN', KEYS[0]], ['GET', KEYS[0]], ['GET', 'missing']);
  await both(async (page) => {
    await sees(page, '#tiers li', /^Memory.*\d%$/);
    await sees(page, '#tiers li', 'SSDNot configured');
    await page.locator('#heat-map path.heat[d^=M]').first().waitFor();
    await page.getByRole('button', { name: '1 hour' }).click();
    await sees(page, '#tiers', 'Last hour');
    const plot = page.locator('#latency .plot');
    const position = { x: (await plot.boundingBox()).width - 8, y: 50 };
    await (page.viewportSize().width === 390 ? plot.tap({ position }) : plot.hover({ position }));
    await sees(page, '#latency .readout', 'p99.9');
  });
});

test('the advice has a curve, and shows the names of families as text', async () => {
  const reads = Array.from({ length: 6000 }, (_, number) => ['GET', `<img src=x>:${number % 2000}`]);
  await asAdmin(['CONFIG', 'SET', 'advisor-families', '<img']);
  await both(async (page) => {
    await sees(page, '#advice', 'Log in');
    await logIn(page, 'admin', PASSWORD);
    await sees(page, '#advice', 'warming up');
  });
  // The reads of the warm-up do not count, and it may take any number of these rounds at once.
  let isReady = false;
  const ready = both((page) => sees(page, '#advice .sentences', 'Half the memory would'));
  const reading = async () => {
    while (!isReady) await asAdmin(...reads);
  };
  await Promise.all([ready.finally(() => (isReady = true)), reading()]);
  await both(async (page) => {
    await sees(page, '#advice .key', '<img*');
    assert.equal(await page.locator('#advice .curve').first().locator('circle').count(), 13);
    assert.equal(await page.locator('#advice img').count(), 0);
  });
  await both(async (page) => {
    await page.getByRole('button', { name: 'Log out' }).click();
    await sees(page, '#advice', 'Log in');
  });
});

test('a wrong password is sent once, and a user without rights is told so', async () => {
  await both(async (page) => {
    await logIn(page, 'admin', 'wrong');
    await sees(page, '#login-error', /password/i);
    await polls(page, 4);
  });
  assert.equal((await server.get('api/status')).errors.failed_logins, 2);
  await both(async (page) => {
    await logIn(page, 'app', 'app');
    for (const list of LISTS) await sees(page, `${list} .denied`, /\w+/);
    await sees(page, '#advice', 'lacks the ACL rule +pinion|advise');
    assert.equal(await page.locator('#lists .key').count(), 0);
  });
  await asAdmin(['ACL', 'DELUSER', 'app']);
  await both((page) => sees(page, '#login-error', 'You were logged out'));
});

test('plain HTTP to another host is pointed out', async () => {
  await both(async (page) => assert.equal(await page.locator('#plain-http').isVisible(), false));
  const remote = await open(browser, server.url.replace('127.0.0.1', REMOTE_NAME), DESKTOP);
  await sees(remote, '#plain-http', 'unencrypted');
  await remote.close();
});

test('the theme follows the system, and a switch outlasts a reload', async () => {
  await both(async (page) => {
    const isDark = () => page.evaluate(() => parseInt(getComputedStyle(document.body).backgroundColor.slice(4)) < 128);
    const prefersDark = await page.evaluate(() => matchMedia('(prefers-color-scheme: dark)').matches);
    assert.equal(await isDark(), prefersDark);
    await page.getByRole('button', { name: 'Dark theme' }).click();
    await page.reload();
    await page.getByRole('button', { name: 'Dark theme', pressed: !prefersDark }).waitFor();
    assert.equal(await isDark(), !prefersDark);
  });
});

test('the verdict counts the notices below it', async () => {
  const page = await open(browser, server.url, DESKTOP);
  const notice = { id: 'late-ticks', severity: 'notice', summary: 'Ticks were late', remedy: 'Wait' };
  await page.route('**/api/status', async (route) => {
    await route.fulfill({ json: { ...await server.get('api/status'), problems: [notice] } });
  });
  await sees(page, '#verdict', '1 notice for this server');
  await page.close();
});

test('full memory becomes the verdict, with a remedy', async () => {
  await asAdmin(['CONFIG', 'SET', 'maxmemory-policy', 'noeviction', 'maxmemory', '1mb']);
  await both(async (page) => {
    await sees(page, '[data-verdict=memory-full] h2', /memory/i);
    await sees(page, '.remedy code', 'maxmemory');
    assert.doesNotMatch(await page.locator('#verdict').textContent(), /`/);
  });
});

test('a server that hangs or dies is unreachable until it answers again', async () => {
  server.signal('SIGSTOP');
  await both((page) => sees(page, '[data-verdict=unreachable]', 'timed out'));
  await server.kill();
  await both(async (page) => {
    await sees(page, '[data-verdict=unreachable]', 'The connection failed');
    await sees(page, '.age', /are \d+ s old/);
    assert.match(await page.title(), /^Unreachable/);
  });
  await server.start();
  await both(async (page) => {
    await sees(page, '[data-verdict=healthy]', 'Healthy');
    // The line has a gap between the two runs.
    const line = page.locator('#memory .first .line');
    await waitUntil('both runs are drawn', async () => /M.+M/.test(await line.getAttribute('d')));
  });
});
