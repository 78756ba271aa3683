// The dashboard of a cluster with three shards, each with a replica, in three zones. The tests build on each other.

import assert from 'node:assert/strict';
import { after, before, test } from 'node:test';
import { launch, openBoth, sees } from './pages.mjs';
import { Server, waitUntil } from './server.mjs';

const ZONES = ['zone-a', 'zone-b', '<i>zone-c</i>'];

let both, browser;
let servers = [];

const view = async () => (await servers[0].get('api/status')).cluster;
const serverOf = (node) => servers.find((server) => server.address === node.address);

before(async () => {
  servers = await Server.create(6);
  await Promise.all(servers.map((server, index) => server.start({
    'cluster-seeds': servers.map(({ address }) => address).join(','),
    'cluster-port': server.clusterPort,
    'cluster-replicas': 1,
    'cluster-node-timeout': 2000,
    'availability-zone': ZONES[index % ZONES.length],
  })));
  browser = await launch();
  await waitUntil('each shard has a replica with data', async () => {
    return (await view()).nodes.filter((node) => node.primary && node.has_data && node.state === 'ok').length === 3;
  });
  both = await openBoth(browser, servers[0].url);
});

after(() => Promise.all([browser?.close(), ...servers.map((server) => server.remove())]));

test('nodes are listed by zone, with role, slots and lag', async () => {
  await both(async (page) => {
    await sees(page, '[data-verdict=healthy]', 'cluster of 6 nodes');
    await sees(page, '#cluster .figure', '16,384 of 16,384');
    for (const [index, server] of servers.entries()) {
      await sees(page, `.zone:has(h3:text-is("${ZONES[index % ZONES.length]}")) .node-name`, server.address);
    }
    await sees(page, '.node-name', `${servers[0].address}This node`);
    await sees(page, '.role', /^Primary · 5,46\d slots$/);
    await sees(page, '.role', /^Replica of 127\.0\.0\.1:\d+ · lag [\d.]+ s$/);
    assert.equal(await page.locator('.node').count(), 6);
  });
});

test('the other nodes are linked, and the charts can show the sum of all', async () => {
  await both(async (page) => {
    assert.equal(await page.locator('.node-name a').count(), 5);
    assert.equal(await page.getByRole('link', { name: servers[1].address }).getAttribute('href'), servers[1].url);
    await page.getByRole('button', { name: 'Cluster' }).click();
    await sees(page, '#tiers', 'All nodes');
    await page.getByRole('button', { name: 'Node', exact: true }).click();
    await sees(page, '#scope', 'This node only');
  });
});

test('a dead primary becomes the verdict, and its failover says what may be lost', async () => {
  const { nodes, myself } = await view();
  const primary = nodes.find((node) => node.slots > 0 && node.id !== myself);
  const replica = nodes.find((node) => node.primary === primary.id);
  await serverOf(primary).kill();
  await both(async (page) => {
    await sees(page, '#verdict', primary.address);
    await sees(page, `.node:has(.node-name :text-is("${primary.address}")) .badge`, 'Down');
    await sees(page, '.events li', new RegExp(`${primary.address} → ${replica.address}.*lost.*unreachable`));
  });
});

test('a migration is listed with its progress', async () => {
  const source = (await view()).nodes.find((node) => node.slots > 0 && node.state !== 'down');
  await waitUntil('the drain starts', () => serverOf(source).send(['PINION', 'DRAIN', source.id]));
  await both((page) => sees(page, '.events li', new RegExp(`^${source.address} → .* of [\\d,]+ slots`)));
});

test('a node without a majority says that its view may be out of date', async () => {
  await Promise.all(servers.slice(1).map((server) => server.kill()));
  await both(async (page) => {
    await sees(page, '[data-verdict=no-majority] h2', /majority/);
    await sees(page, '#cluster-view', 'may be out of date');
  });
});
