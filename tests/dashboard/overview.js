// Tests that the dashboard shows what it knows, says what it leaves out, and invents nothing.

const assert = require('node:assert/strict');
const { connect } = require('node:net');
const { CONVERTED, api, laravelJob } = require('./clients.js');

/**
 * @param {(name: string, run: (page: import('playwright-core').Page) => Promise<void>) => unknown} browserTest
 * @param {string[]} nodes
 * @param {string} beanstalkd
 */
function overviewTests(browserTest, nodes, beanstalkd) {
  const callApi = api(nodes[1]);

  browserTest(
    'the first page leads to the longest queue and the tenant that floods it, and admits a partial table',
    async (page) => {
      for (let i = 0; i < 10; i++) await callApi('PUT', `/queues/z-${i}`, {});
      await callApi('POST', '/queues/z-9/messages', { body: 1, key: 'ann' });
      for (let i = 0; i < 4; i++)
        await callApi('POST', '/queues/z-9/messages', { messages: Array(100).fill({ body: 1, key: 'zed' }) });
      // A flood needs attention only after a minute, so the test supplies that verdict.
      const flooded = await callApi('GET', '/queues/z-9');
      Object.assign(flooded.status, { code: 'flooded', needs_attention: true, flooding_key: 'zed' });
      await page.route(/needs_attention=true/, (route) => route.fulfill({ json: { queues: [flooded] } }));
      await page.goto(nodes[0]);
      await page.locator('.queues tbody tr').first().getByText('z-9').waitFor();
      await page.getByText(/Covers 10 of \d+ queues/).waitFor();
      await page.getByRole('button', { name: 'Scan all queues' }).click();
      await page.getByRole('button', { name: 'Scan again' }).waitFor();
      assert.equal(await page.getByText(/Covers \d+ of/).count(), 0);
      await page.getByRole('listitem').filter({ hasText: 'mostly jobs of “zed”' }).getByRole('link').click();
      await page.locator('tbody tr').first().getByText('zed').waitFor();
    },
  );

  browserTest('a converted tube shows only what applies to it, and is green only while that is known', async (page) => {
    await callApi('PUT', '/queues/y-calm', CONVERTED);
    const messages = ['Short', 'Short', 'Tall', 'Tall'].map((name) => ({ body: JSON.parse(laravelJob(name, '1')) }));
    await callApi('POST', '/queues/y-calm/messages', { messages });
    const [job] = (await callApi('POST', '/queues/y-calm/pull', {})).messages;
    await callApi('POST', '/queues/y-calm/settle', { ack: [job.lease_id] });
    // The test hides the queues of other tests, and any warnings that a slow machine causes.
    const queue = { ...(await callApi('GET', '/queues?prefix=y-calm')).queues[0], workers: 1 };
    const totals = { ...queue, queues: 1, sent: 4 };
    const assessment = { failure_tolerance: 1, voters: [], warnings: [] };
    await page.route('**/v1/cluster', (route) =>
      route.fulfill({ json: { ready: true, leader: 'a', members: [], assessment } }),
    );
    const series = await callApi('GET', '/queues/y-calm/observability');
    await page.route('**/v1/queues?*', (route) => route.fulfill({ json: { totals, series, queues: [queue] } }));
    await page.route(/needs_attention/, (route) => route.fulfill({ json: { totals, queues: [] } }));
    await page.goto(nodes[0]);
    await page.locator('.verdict.good').waitFor();
    await page.locator('[data-label="median wait"]', { hasText: /\d m?s/ }).waitFor();
    await page.locator('th', { hasText: 'Median wait jobs started' }).waitFor();
    await page.locator('.names tbody tr').first().getByText('Tall').waitFor();
    assert.doesNotMatch(await page.locator('main').innerText(), /dead|dropped|memory/i);
    const dispatched = page.locator('.tile', { hasText: 'dispatched in the last hour' });
    await dispatched.getByText(/^[\d,]+$/).waitFor();
    queue.managed = false;
    await dispatched.waitFor({ state: 'detached' });
    totals.queues = 2;
    await dispatched.getByText(/^[\d,]+\+$/).waitFor();
    totals.failed_jobs = 2;
    await page.locator('.verdict.neutral', { hasText: 'Still unresolved: 2 failed jobs.' }).waitFor();
    const json = { status: 503, code: 'no_majority', title: 'says the test' };
    await page.route(/needs_attention/, (route) => route.fulfill({ status: 503, json }));
    await page.locator('.verdict.neutral', { hasText: 'unknown' }).waitFor();

    await page.goto(`${nodes[0]}/#/queues/y-calm/settings`);
    await page.locator('.settings').waitFor();
    assert.deepEqual(await page.locator('.group[open] > summary').allTextContents(), ['History']);
    await page.setViewportSize({ width: 360, height: 740 });
    await page.getByRole('link', { name: 'Jobs', exact: true }).click();
    await page.locator('.messages').waitFor();
    assert.ok(await page.getByLabel('Job name').isHidden());
    await page.getByRole('button', { name: 'Filters' }).click();
    await page.getByLabel('Job name').waitFor();
  });

  browserTest('on a phone, stopped work comes first, and each queue has one short line', async (page) => {
    await callApi('PUT', '/queues/y-failing', CONVERTED);
    const messages = ['App\\Fine', 'App\\Broken'].map((name) => ({ body: JSON.parse(laravelJob(name, '1')) }));
    await callApi('POST', '/queues/y-failing/messages', { messages });
    // The failures are supplied, so that this queue does not need attention in later tests.
    const scan = await callApi('GET', '/queues/y-failing/names');
    scan.names.find((/** @type {{name: string}} */ job) => job.name.endsWith('Broken')).failed_jobs = 3;
    const list = await callApi('GET', '/queues?prefix=y-failing');
    const detail = `Latest error: ${'insert into `users` values (?) '.repeat(6)}`;
    const inStatus = (/** @type {string} */ name, /** @type {string} */ code) => ({
      ...list.queues[0],
      name,
      failed_jobs: 3,
      oldest_age_s: 310,
      status: { code, needs_attention: true, detail },
    });
    const failed = ['y-failing', 'y-b', 'y-c', 'y-d'].map((name) => inStatus(name, 'failed_jobs'));
    list.queues = [...failed, inStatus('y-mail', 'no_workers')];
    await page.route('**/v1/queues?*', (route) => route.fulfill({ json: list }));
    await page.route('**/y-failing/names', (route) => route.fulfill({ json: scan }));
    await page.setViewportSize({ width: 360, height: 740 });
    await page.goto(nodes[0]);
    const lines = page.locator('.attention li');
    await lines.filter({ hasText: 'Broken' }).waitFor();
    assert.equal(await lines.first().locator('.tag.bad').innerText(), 'no workers');
    assert.deepEqual(
      (await lines.filter({ hasText: /^y-/ }).allInnerTexts()).map((text) => text.trim()),
      [
        'y-mail no workers 2 waiting, up to 5 min',
        'y-failing 3 failed jobs Broken',
        'y-b 3 failed jobs',
        'y-c 3 failed jobs',
        'y-d 3 failed jobs',
      ],
    );
  });

  browserTest('a chart draws neither the time before the first activity nor the incomplete step', async (page) => {
    await callApi('PUT', '/queues/z-chart', {});
    const series = await callApi('GET', '/queues/z-chart/observability');
    [70, 80, 3].forEach((sent, i) => (series.steps.at(i - 3).sent = sent));
    await page.route('**/observability?*', (route) => route.fulfill({ json: series }));
    await page.goto(`${nodes[0]}/#/queues/z-chart`);
    const chart = page.getByRole('region', { name: 'Throughput' });
    await chart.getByText('sent 153').waitFor();
    const width = await chart.locator('.u-over').evaluate((area) => area.clientWidth);
    for (const [x, sent] of [
      [width - 3, 80],
      [3, 153],
    ]) {
      await chart.locator('.u-over').hover({ position: { x, y: 20 } });
      await chart.getByText(`sent ${sent}`).waitFor();
    }
  });

  browserTest('a worker that only polls is listed and counted, and an unknown count is not zero', async (page) => {
    await callApi('PUT', '/queues/z-polled', {});
    const [host, port] = beanstalkd.split(':');
    const socket = connect(Number(port), host).resume();
    try {
      socket.write('watch z-polled\r\nignore default\r\nreserve-with-timeout 0\r\n');
      await page.goto(`${nodes[0]}/#/queues/z-polled/workers`);
      await page.locator('[data-label=polling]', { hasText: '1' }).waitFor();
      await page.goto(`${nodes[0]}/#/queues?prefix=z-polled`);
      const cells = page.locator('[data-label=workers]');
      await cells.getByText('1', { exact: true }).waitFor();
      const list = await callApi('GET', '/queues?prefix=z-polled');
      const queues = [0, 2].map((found) => ({
        ...list.queues[0],
        name: `z-${found}`,
        workers: null,
        workers_found: found,
      }));
      await page.route('**/v1/queues?prefix=z-polled*', (route) => route.fulfill({ json: { ...list, queues } }));
      await cells.nth(1).waitFor();
      assert.deepEqual(await cells.allTextContents(), ['–', '2+']);
      await page.getByText('counted. A dash means unknown. A + marks a lower bound.').waitFor();
      queues.shift();
      await page.getByText('counted. A + marks a lower bound.').waitFor();
    } finally {
      socket.destroy();
    }
  });

  browserTest('settings show exact values in human units, and refuse a duration without a unit', async (page) => {
    await callApi('PUT', '/queues/z-units', { retention_s: 90_061, max_bytes: 2 ** 30 });
    await page.goto(`${nodes[0]}/#/queues/z-units/settings`);
    const retention = page.getByLabel('Retention');
    assert.equal(await retention.inputValue(), '1 d 1 h 1 min 1 s');
    assert.equal(await page.getByLabel('Maximum total body size').inputValue(), '1 GiB');
    for (const text of ['7', '5 ms', '1 month']) {
      await retention.fill(text);
      await retention.and(page.locator(':invalid')).waitFor();
    }
    await retention.fill('1.5h30m');
    await page.keyboard.press('Enter');
    await page.getByRole('button', { name: 'No changes' }).waitFor();
    assert.equal((await callApi('GET', '/queues/z-units')).settings.retention_s, 7_200);
  });
}

module.exports = { overviewTests };
