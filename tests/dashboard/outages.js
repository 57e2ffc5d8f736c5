// Tests of two shards and of their failures, with a team's token. Nodes 0 to 2 serve the page, and nodes 3 to 5 own the
// queues `shop-far*`. The tests run in order, and leave the nodes that they kill dead.

const assert = require('node:assert/strict');
const { api } = require('./clients.js');
const { browserTest, nodes, pids } = require('./harness.js');

/** @typedef {import('playwright-core').Page} Page */

const callApi = api(nodes[0]);
const visit = (/** @type {Page} */ page, /** @type {string} */ path) => page.goto(`${nodes[0]}/#/${path}`);
const shows = (/** @type {Page} */ page, /** @type {string | RegExp} */ text) => page.getByText(text).first().waitFor();
const button = (/** @type {Page} */ page, /** @type {string} */ name) =>
  page.getByRole('button', { name, exact: true });
const header = (/** @type {Page} */ page, /** @type {RegExp} */ hasText) =>
  page.locator('button.live', { hasText }).waitFor();

/** The nodes of the second shard that are still running. */
const far = new Set([3, 4, 5]);

async function killFarLeader() {
  const { leader } = (await callApi('GET', '/cluster')).groups[1];
  for (const node of far) {
    if ((await api(nodes[node])('GET', '/cluster')).node !== leader) continue;
    far.delete(node);
    return process.kill(pids[node], 'SIGKILL');
  }
  assert.fail(`no node is named ${leader}`);
}

/** @param {Page} page @returns {Promise<string>} The token's ID. */
async function signInAsTeam(page) {
  const { id, token } = await callApi('POST', '/tokens', { name: crypto.randomUUID(), rights: ['admin:shop-*'] });
  // The nodes check tokens only for remote clients.
  await page.setExtraHTTPHeaders({ 'x-forwarded-for': '192.0.2.1' });
  await page.addInitScript((text) => sessionStorage.setItem('trellis-token:/', text), token);
  return id;
}

browserTest('one node shows and retries the failures of both shards', async (page) => {
  for (const queue of ['shop-near', 'shop-far']) {
    await callApi('PUT', `/queues/${queue}`, {});
    await callApi('POST', `/queues/${queue}/messages`, { body: 1 });
    const [{ lease_id: lease }] = (await callApi('POST', `/queues/${queue}/pull`, {})).messages;
    await callApi('POST', `/queues/${queue}/settle`, { dead: [{ lease_id: lease }] });
  }
  await visit(page, 'failed');
  await page.getByRole('heading', { name: 'shop-near' }).waitFor();
  const section = page.getByRole('region', { name: 'shop-far' });
  await section.getByRole('button', { name: 'Retry all…' }).click();
  for (const name of ['Retry 1 job', 'Close']) await button(page, name).click();
  await section.waitFor({ state: 'detached' });
  assert.equal((await callApi('GET', '/queues/shop-far')).ready, 1);
  await visit(page, 'cluster');
  await page.locator('section', { hasText: 'Shard 1' }).getByText('shop-far*').waitFor();
});

browserTest(
  'data disappears when its queue is deleted, or its token is revoked while refreshing is off',
  async (page) => {
    const id = await signInAsTeam(page);
    await callApi('PUT', '/queues/shop-brief', {});
    await visit(page, 'queues/shop-brief');
    await shows(page, 'ready to run');
    await callApi('DELETE', '/queues/shop-brief');
    await page.locator('.tile').first().waitFor({ state: 'detached' });
    await shows(page, 'Queue not found');
    await visit(page, 'cluster');
    await shows(page, 'Only a token that may read all queues');
    await visit(page, 'schedules');
    await shows(page, 'can see the schedules');
    assert.equal(await button(page, 'New schedule').count(), 0);
    await visit(page, 'queues/shop-far/messages');
    await page.locator('button.live').dispatchEvent('click');
    await button(page, 'Delete…').click();
    await shows(page, 'Type shop-far to confirm');
    await callApi('DELETE', `/tokens/${id}`);
    await page.getByLabel('API token').waitFor();
    assert.doesNotMatch(await page.locator('body').innerText(), /shop-|msg_/);
  },
);

browserTest('a bulk action continues after a failover, and moves each counted job once', async (page) => {
  // A smaller selection would take only one request.
  const total = 10_100;
  for (const queue of ['shop-far-from', 'shop-far-to']) await callApi('PUT', `/queues/${queue}`, {});
  const send = () => callApi('POST', '/queues/shop-far-from/messages', { messages: Array(100).fill({ body: 1 }) });
  for (let sent = 0; sent < total; sent += 100) await send();
  await visit(page, 'queues/shop-far-from/messages');
  await button(page, 'Move…').click();
  await page.getByLabel('Destination queue').fill('shop-far-to');
  await send();
  let requests = 0;
  await page.route('**/actions', async (route) => {
    if (++requests === 3) await killFarLeader();
    await route.continue();
  });
  await button(page, 'Move 10,100 jobs').click();
  const report = page.getByRole('heading', { name: /^Moved/ });
  // The serving node either waits for the new leader, or reports an error.
  for (const next = button(page, 'Continue'); !(await report.isVisible());) {
    await report.or(next).waitFor({ timeout: 40_000 });
    if (await next.isVisible()) await next.click();
  }
  assert.equal(far.size, 2);
  assert.match(await report.innerText(), /^Moved (10,100|at least [\d,]+) jobs$/);
  const counts = ['from', 'to'].map(async (end) => (await callApi('GET', `/queues/shop-far-${end}`)).ready);
  assert.deepEqual(await Promise.all(counts), [100, total]);
});

browserTest('a team’s page is not live while its shard has no majority, or its node is frozen', async (page) => {
  await signInAsTeam(page);
  await visit(page, 'queues/shop-far');
  await shows(page, 'ready to run');
  await header(page, /Live/);
  await callApi('POST', '/outgoing/pause');
  const operator = await page.context().browser()?.newPage();
  assert.ok(operator);
  await visit(operator, 'queues');
  await shows(operator, 'Webhooks and schedules are paused');
  await killFarLeader();
  await header(page, /Stale/);
  await shows(page, /out of date. Showing data from up to/);

  await button(operator, 'Resume webhooks and schedules').click();
  await shows(operator, 'may still be paused in shard 1');
  await operator.goto(`${nodes[[...far][0]]}/#/cluster`);
  await shows(operator, 'Until a majority is back');
  assert.doesNotMatch(await operator.locator('main').innerText(), /member remove/);
  await operator.close();

  await visit(page, 'failed');
  await shows(page, 'Shard 1 is unreachable');
  await visit(page, 'queues/shop-near');
  await shows(page, 'ready to run');
  await header(page, /Live/);
  process.kill(pids[0], 'SIGSTOP');
  const frozenAt = Date.now();
  try {
    await header(page, /Stale/);
  } finally {
    process.kill(pids[0], 'SIGKILL');
  }
  const frozenFor = Math.floor((Date.now() - frozenAt) / 1_000);
  await header(page, /Offline/);
  const [, age] = /up to (\d+) s ago/.exec(await page.locator('.trouble.bad').innerText()) ?? [];
  assert.ok(Number(age) >= frozenFor - 1, `the page says ${age} s after ${frozenFor} s`);
});
