// Tests of what the first page reports, and of reading and repairing failed messages.

const assert = require('node:assert/strict');
const { api } = require('./clients.js');

/** @typedef {import('playwright-core').Page} Page */
/** @typedef {import('playwright-core').Locator} Locator */

const PHONE = { width: 360, height: 740 };
const TRACEBACK =
  'Traceback (most recent call last):\n  File "/srv/app/worker.py", line 88, in run\n    handle(message)\nKeyError: locale';
const ERROR_PAGE =
  'HTTP 502: <html>\n<head><title>Bad Gateway</title></head>\n<body><center>nginx</center></body></html>';

/**
 * @param {(name: string, run: (page: Page) => Promise<void>) => unknown} browserTest
 * @param {string[]} nodes
 */
function triageTests(browserTest, nodes) {
  const callApi = api(nodes[1]);
  const visit = (/** @type {Page} */ page, /** @type {string} */ path) => page.goto(`${nodes[0]}/#/${path}`);
  const shows = (/** @type {Page | Locator} */ scope, /** @type {string | RegExp} */ text) =>
    scope.getByText(text).first().waitFor();
  const button = (/** @type {Page} */ page, /** @type {string} */ name) =>
    page.getByRole('button', { name, exact: true });
  const link = (/** @type {Page} */ page, /** @type {string} */ name) => page.getByRole('link', { name, exact: true });
  const region = (/** @type {Page} */ page, /** @type {string} */ name) => page.getByRole('region', { name });
  const hasFocus = (/** @type {Locator} */ target) => target.and(target.page().locator(':focus')).waitFor();
  const box = async (/** @type {Locator} */ target) => (await target.boundingBox()) ?? assert.fail('not visible');

  /**
   * Creates a queue, and fails one message with each error.
   * @param {string} queue
   * @param {object} settings
   * @param {string[]} errors
   * @returns {Promise<string[]>} The IDs.
   */
  async function failing(queue, settings, errors) {
    await callApi('PUT', `/queues/${queue}`, { max_retries: 0, exhausted: 'drop', ...settings });
    const ids = [];
    for (const error of errors) {
      await callApi('POST', `/queues/${queue}/messages`, { body: 1 });
      const [{ id, lease_id: lease }] = (await callApi('POST', `/queues/${queue}/pull`, { wait_s: 10 })).messages;
      await callApi('POST', `/queues/${queue}/settle`, { fail: [{ lease_id: lease, error }] });
      ids.push(id);
    }
    return ids;
  }

  browserTest('lost messages are on the first screen of every page', async (page) => {
    await failing('t-lossy', {}, Array(7).fill('database refused the connection'));
    await page.setViewportSize(PHONE);
    for (const path of ['', 'queues', 'queues/t-lossy/settings', 'busy', 'schedules', 'cluster', 'queues/t-lossy']) {
      await visit(page, path);
      await shows(region(page, 'Lost jobs'), '7 dropped in t-lossy');
      const { y } = await box(region(page, 'Lost jobs'));
      assert.ok(y > 0 && y < 120, `${path}: the banner is at ${y}`);
      await page.evaluate(() => scrollTo(0, 500));
    }
    await page.evaluate(() => scrollTo(0, 0));
    assert.ok((await box(page.locator('.tile.bad', { hasText: '7dropped' }))).y < PHONE.height - 60);
  });

  browserTest('expired messages count as lost', async (page) => {
    await callApi('PUT', '/queues/t-stale', { retention_s: 1 });
    await callApi('POST', '/queues/t-stale/messages', { body: 1 });
    await visit(page, 'cluster');
    await shows(region(page, 'Lost jobs'), '1 expired in t-stale');
  });

  browserTest(
    'on a phone, the first page shows past throughput, and leads to the error of a queue in trouble',
    async (page) => {
      await failing('t-proxy', {}, [ERROR_PAGE]);
      await page.setViewportSize(PHONE);
      await visit(page, '');
      const line = region(page, 'Needs attention').getByRole('listitem').filter({ hasText: 't-proxy' });
      await line.locator('.tag.bad', { hasText: 'dropping' }).waitFor();
      await shows(line, '1 job lost in the last hour');
      assert.ok(await line.evaluate((item) => item.scrollWidth <= item.clientWidth));
      await shows(page.locator('.legend'), /^lost [1-9]/);
      await line.getByRole('link').click();
      await shows(page.locator('p.health'), 'HTTP 502: Bad Gateway');
    },
  );

  browserTest('the first page reports losses and unknown counts while a shard is silent', async (page) => {
    await failing('t-silent', {}, Array(9).fill('no route'));
    await page.route('**/v1/queues?*range=*', async (route) => {
      const json = await (await route.fetch()).json();
      await route.fulfill({ json: { ...json, silent_groups: [1] } });
    });
    await page.goto(nodes[0]);
    await shows(page, 'Shard 1 is not included');
    await shows(region(page, 'Lost jobs'), '9 dropped in t-silent');
    await page.locator('.tile', { hasText: '–dispatched' }).waitFor();
    await page.unrouteAll({ behavior: 'ignoreErrors' });
  });

  browserTest('memory is shown for each shard, and on the first page only if it is low', async (page) => {
    await page.route('**/v1/cluster', async (route) => {
      const json = await (await route.fetch()).json();
      const shard = (/** @type {number} */ group, /** @type {number} */ used) => ({
        ...json,
        group,
        queues: [],
        memory: { used, allowed: 1e9 },
      });
      await route.fulfill({ json: { ...json, groups: [shard(0, 1e8), shard(1, 9e8)] } });
    });
    await visit(page, '');
    await page
      .locator('.attention li', { hasText: /^Shard 1 low memory/ })
      .getByRole('link')
      .click();
    await shows(page.locator('section', { hasText: 'Shard 0' }), 'Jobs use 100 MB of 1 GB');
    assert.doesNotMatch(await page.locator('main').innerText(), /group/i);
    await page.unrouteAll({ behavior: 'ignoreErrors' });
  });

  browserTest('each shard shows its assessment, and a missing one is never shown as fine', async (page) => {
    await page.route('**/v1/cluster', async (route) => {
      const json = await (await route.fetch()).json();
      const voters = [{ node: json.members[0].id, reason: 'has damaged data' }, {}, {}];
      const warnings = [{ name: 'data_damaged', node: 'n1', cause: 'a bad block', next_step: 'rebuild it' }];
      const groups = [
        { failure_tolerance: 0, voters, warnings },
        { failure_tolerance: null, note: 'there is no leader', voters: [], warnings: [] },
        undefined,
      ].map((assessment, group) => ({ ...json, group, queues: [], assessment }));
      await route.fulfill({ json: { ...json, groups } });
    });
    await visit(page, 'cluster');
    for (const text of ['No failure tolerance', 'has damaged data', 'rebuild it', 'unknown: there is no leader'])
      await shows(page, text);
    await shows(page.locator('section', { hasText: 'Shard 2' }), 'has made no assessment');
    assert.equal(await page.locator('main .health.good').count(), 0);
    await page.unrouteAll({ behavior: 'ignoreErrors' });
  });

  browserTest('JSON strings are decoded, except for invisible characters, and the text view is exact', async (page) => {
    await callApi('PUT', '/queues/t-letters', {});
    const stored = String.raw`{"name":"J\u00fcrgen \u6ce8\u6587 \ud83d\ude00 a\/b \\u00fc \u202e\ud800"}`;
    const decoded = String.raw`"Jürgen 注文 😀 a/b \\u00fc \u202e\ud800"`;
    await callApi('POST', '/queues/t-letters/messages', { body_base64: Buffer.from(stored).toString('base64') });
    await visit(page, 'queues/t-letters/messages');
    await shows(page, decoded);
    await page.getByRole('link', { name: /^msg_/ }).click();
    await shows(page.locator('.json'), decoded);
    await button(page, 'Text').click();
    await shows(page, stored);
  });

  browserTest('triage returns to its filter and to the next row', async (page) => {
    const ids = await failing('t-triage', { exhausted: 'bury' }, ['smtp', 'smtp', 'dns', 'smtp']);
    for (const [list, opened, next] of [
      ['messages?state=dead&error=smtp', ids[1], ids[3]],
      ['search?error=smtp', ids[0], ids[3]],
    ]) {
      await visit(page, `queues/t-triage/${list}`);
      await link(page, opened).press('Enter');
      await page.getByRole('heading', { name: opened }).waitFor();
      await button(page, 'Delete…').press('Enter');
      await button(page, 'Cancel').press('Enter');
      await hasFocus(button(page, 'Delete…'));
      await page.keyboard.press('Enter');
      await button(page, 'Delete 1 job').press('Enter');
      await button(page, 'Close').press('Enter');
      await hasFocus(link(page, next));
      assert.equal(new URL(page.url()).hash, `#/queues/t-triage/${list}`);
    }
  });

  browserTest('filters and dialogs keep the keyboard focus, and a dialog names its cause', async (page) => {
    await failing('t-focus', { exhausted: 'bury' }, ['no mailbox', 'no mailbox', 'dns']);
    await visit(page, 'queues/t-focus/messages?state=dead');
    const retry = region(page, 'Causes').getByRole('button', { name: 'Retry these' }).first();
    await retry.press('Enter');
    await shows(page.getByRole('dialog'), 'no mailbox');
    await page.keyboard.press('Escape');
    await hasFocus(retry);
    await page.keyboard.press('Enter');
    await button(page, 'Retry 2 jobs').press('Enter');
    await button(page, 'Close').press('Enter');
    await link(page, 'no mailbox').waitFor({ state: 'detached' });
    await page.keyboard.press('Tab');
    await hasFocus(link(page, 'dns'));
    for (const [path, label] of [
      ['queues/t-focus/messages?state=dead', 'Error contains'],
      ['queues/t-focus/search', 'Error contains'],
      ['queues', 'Name contains'],
    ]) {
      await visit(page, path);
      await page.reload();
      await page.getByLabel(label).fill('nowhere');
      await page.keyboard.press('Enter');
      await shows(page, /No matching jobs|No queue has such a name/);
      await hasFocus(page.getByLabel(label));
      await page.goBack();
      await page.waitForFunction(() => /** @type {HTMLInputElement} */ (document.activeElement).value === '');
    }
  });

  browserTest(
    'a long error is one line in a list, keeps its line breaks on its page, and does not squeeze the timeline',
    async (page) => {
      const [id] = await failing('t-errors', { exhausted: 'bury', history_s: 3_600 }, [TRACEBACK, ERROR_PAGE]);
      await visit(page, 'queues/t-errors/messages?state=dead');
      await link(page, id).waitFor();
      assert.deepEqual(await page.locator('tbody .error').allInnerTexts(), [
        'KeyError: locale',
        'HTTP 502: Bad Gateway',
      ]);
      await link(page, id).click();
      assert.equal(await page.locator('dl pre').innerText(), TRACEBACK);
      await region(page, 'Timeline').locator('summary').click();
      assert.ok((await box(page.getByRole('row', { name: 'Attempt 1' }))).height < 45);
    },
  );

  browserTest(
    'dead letters have the same count and causes through either queue, and can be listed newest first',
    async (page) => {
      await callApi('PUT', '/queues/t-parked', {});
      const ids = await failing('t-source', { dead_letter_queue: 't-parked' }, ['late', 'late', 'late']);
      for (const queue of ['t-source', 't-parked']) {
        await visit(page, `queues?prefix=${queue}`);
        await page
          .getByRole('row', { name: queue })
          .locator('[data-label=dead]')
          .getByRole('link', { name: '3' })
          .click();
        await link(page, 'Dead letters 3').waitFor();
        await region(page, 'Causes').getByRole('listitem').filter({ hasText: '3late' }).waitFor();
        await page.getByLabel('Order').selectOption('newest first');
        await page.locator('tbody tr').first().getByRole('link', { name: ids[2] }).waitFor();
        await link(page, 'Overview').last().click();
        await page.locator('.tile', { hasText: '3dead letters' }).waitFor();
        await page.locator('.tile', { hasText: '0ready' }).waitFor();
      }
    },
  );

  browserTest('any part of a name finds a queue, and trace context stays out of lists', async (page) => {
    const trace = '00-0123456789abcdef0123456789abcdef-0123456789abcdef-01';
    await callApi('PUT', '/queues/t-partner-Callbacks', {});
    await callApi('POST', '/queues/t-partner-Callbacks/messages', {
      body: 1,
      labels: { kind: 'paid', traceparent: trace },
    });
    await visit(page, 'queues?name=callback');
    await page.getByRole('row', { name: 't-partner-Callbacks' }).getByRole('link', { name: '1', exact: true }).click();
    await link(page, 'kind=paid').waitFor();
    assert.doesNotMatch(await page.locator('tbody').innerText(), /traceparent/);
    await page.getByRole('link', { name: /^msg_/ }).click();
    await link(page, trace).waitFor();
  });

  browserTest('a failing schedule names its receiver, and does not claim to have sent', async (page) => {
    await callApi('PUT', '/schedules/t-nightly', { cron: '0 0 29 2 *', url: 'http://127.0.0.1:1/nightly?key=secret' });
    await callApi('POST', '/schedules/t-nightly/run');
    await visit(page, 'schedules');
    const row = page.getByRole('row', { name: 't-nightly' });
    await shows(row, /^failing$/);
    await link(page, 'http://127.0.0.1:1/nightly').waitFor();
    assert.doesNotMatch(await row.innerText(), /\bsent\b/);
    await visit(page, '');
    await shows(region(page, 'Needs attention'), 'schedule failing');
    await callApi('DELETE', '/schedules/t-nightly');
  });
}

module.exports = { triageTests };
