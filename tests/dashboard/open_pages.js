// A page that is open stays true.

const assert = require('node:assert/strict');
const { CONVERTED, put, sendCommands } = require('./clients.js');
const { browserTest, nodes, pids } = require('./harness.js');
const { callApi, click, failJob, send, settle, shows, until, visit } = require('./steps.js');

browserTest('times advance in a list that does not refresh', async (page) => {
  await callApi('PUT', '/queues/o-times', CONVERTED);
  await failJob('o-times');
  await callApi('POST', '/queues/o-times/messages', { body: 1, delay_s: 630 });
  await page.clock.install();
  await visit(page, 'queues/o-times/search');
  await shows(page, /^in 10 min/);
  // Another response would correct the page's clock.
  await page.route('**/v1/**', (route) => route.abort());
  await shows(page, 'is not responding');
  await page.clock.fastForward('05:00');
  await shows(page, 'failed 5 min ago');
  await shows(page, /^in 5 min/);
});

browserTest('causes refresh although their total stays the same', async (page) => {
  await callApi('PUT', '/queues/o-causes', {});
  await send('o-causes');
  await settle('o-causes', 'dead', 'the first cause');
  await page.clock.install();
  await visit(page, 'failed');
  for (const more of await page.getByRole('button', { name: /^Show \d+ more/ }).all()) await more.click();
  await shows(page, 'the first cause');
  await callApi('POST', '/queues/o-causes/actions', { action: 'retry', all: true });
  await settle('o-causes', 'dead', 'another one');
  await page.clock.fastForward(15_000);
  await shows(page, 'another one');
});

browserTest('Find searches again for the same text', async (page) => {
  await callApi('PUT', '/queues/o-find', {});
  const matches = page.getByRole('region', { name: 'Body contains' });
  await visit(page, 'find');
  await page.getByPlaceholder('ID, queue').fill('a needle');
  await click(page, 'Find');
  await matches.getByText('No match').waitFor();
  await send('o-find', 'a needle');
  await click(page, 'Find');
  await matches.getByText('1 found').waitFor();
});

browserTest('a list refreshes again if its only selected job has gone', async (page) => {
  await callApi('PUT', '/queues/o-taken', {});
  const id = await send('o-taken');
  await visit(page, 'queues/o-taken/messages');
  await shows(page, id);
  const takeMeanwhile = async (/** @type {import('playwright-core').Route} */ route) => {
    await page.getByLabel(`Select ${id}`, { exact: true }).check();
    await settle('o-taken', 'ack');
    await route.continue();
  };
  await page.route('**/o-taken/messages?*', takeMeanwhile, { times: 1 });
  await shows(page, 'No ready jobs');
  await shows(page, await send('o-taken'));
});

browserTest('a list is as long as before on the way back from a job', async (page) => {
  await callApi('PUT', '/queues/o-long', {});
  for (const size of [100, 20])
    await callApi('POST', '/queues/o-long/messages', { messages: Array(size).fill({ body: 1 }) });
  const rows = page.locator('.messages tbody tr');
  await visit(page, 'queues/o-long/search');
  for (const last of [99, 119]) {
    await click(page, 'Continue search');
    await rows.nth(last).waitFor();
  }
  const id = await rows.nth(110).getByRole('link').innerText();
  await rows.nth(110).getByRole('link').click();
  await page.getByRole('link', { name: 'Search results' }).click();
  await rows.nth(119).waitFor();
  assert.equal(await page.locator(':focus').innerText(), id);
});

browserTest('a job that was buried with an error has a failed attempt', async (page) => {
  await callApi('PUT', '/queues/o-buried', CONVERTED);
  const address = process.env.BEANSTALKD ?? '';
  const id = (await sendCommands(address, `use o-buried\r\n${put('x')}`, 2))[1].split(' ')[1];
  await sendCommands(address, `reserve-job ${id}\r\nbury ${id} 0\r\n`, 3);
  await callApi('POST', `/queues/o-buried/messages/${id}/report`, { error: 'broken' });
  await visit(page, `queues/o-buried/messages/msg_${id}`);
  assert.match(await page.locator('dt:text("Failed attempts") + dd').innerText(), /^1\b/);
});

browserTest(
  'a node that has lost its majority is not called silent, and a dead one is not called healthy',
  async (page) => {
    await callApi('PUT', '/queues/o-outage', {});
    const context = page.context();
    const [dead, ...others] = await Promise.all(Array.from({ length: 4 }, () => context.newPage()));
    await dead.goto(`${nodes[2]}/#/cluster`);
    await shows(dead, 'Can tolerate one node failure');
    const pages = [page, ...others];
    for (const tab of pages) {
      await visit(tab, 'queues/o-outage');
      await shows(tab, 'ready to run');
    }
    for (const pid of pids.slice(1)) process.kill(pid, 'SIGKILL');
    await shows(dead, 'The status of the nodes is unknown');
    assert.equal(await dead.locator('.good').count(), 0);
    // The page's own rounds of polling are the measure of time.
    let statuses = 0;
    page.on('response', (response) => (statuses += Number(response.url().endsWith('/v1/cluster'))));
    await until(async () => {
      for (const tab of pages) assert.notEqual(await tab.locator('button.live').innerText(), 'Offline');
      return statuses >= 5;
    });
    await shows(page, 'is not ready');
  },
);
