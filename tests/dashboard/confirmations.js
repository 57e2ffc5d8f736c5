// A confirmation confirms what it has shown.

const assert = require('node:assert/strict');
const { expandSettings } = require('./browser.js');
const { CONVERTED } = require('./clients.js');
const { browserTest } = require('./harness.js');
const { button, callApi, click, failJob, readQueue, send, settle, shows, until, visit } = require('./steps.js');

browserTest('a warning about settings outlasts a held Enter, and saves only what it describes', async (page) => {
  await callApi('PUT', '/queues/c-warned', CONVERTED);
  await visit(page, 'queues/c-warned/settings');
  await expandSettings(page);
  await page.getByLabel('Keep history for').fill('1 h');
  await page.route('**/preview', async (route) => {
    await page.getByLabel('Keep history for').fill('');
    await route.continue();
  });
  await page.keyboard.down('Enter');
  await shows(page, 'deletes records older than 1 h');
  await page.keyboard.down('Enter');
  await page.keyboard.up('Enter');
  assert.equal(await page.locator('dialog :focus').innerText(), 'Cancel');
  await click(page, 'Save and discard');
  await shows(page, 'Updated 1 setting');
  assert.equal((await readQueue('c-warned')).settings.history_s, 3_600);
});

browserTest('a job that becomes old enough after the count is not dismissed', async (page) => {
  await callApi('PUT', '/queues/c-aged', CONVERTED);
  const older = async () => (await callApi('GET', '/queues/c-aged/search?state=failed&older_s=4')).messages.length;
  await failJob('c-aged');
  await until(async () => (await older()) === 1);
  await visit(page, 'queues/c-aged/messages?state=failed&older_s=4');
  await button(page, 'Dismiss…').waitFor();
  await failJob('c-aged');
  await click(page, 'Dismiss…');
  await until(async () => (await older()) === 2);
  await click(page, 'Dismiss 1 job');
  await shows(page, 'Dismissed 1 job');
  assert.equal((await readQueue('c-aged')).failed_jobs, 1);
});

browserTest('a failed job that someone else has retried is not sent again, and the page says why', async (page) => {
  await callApi('PUT', '/queues/c-twice', CONVERTED);
  const retry = () => callApi('POST', '/queues/c-twice/failed-jobs/retry', { all: true, force: true });
  await visit(page, `queues/c-twice/messages/${await failJob('c-twice')}`);
  await click(page, 'Edit and send…');
  await page.getByLabel('Body').fill('2');
  await retry();
  await click(page, 'Send');
  await shows(page, /no copy was sent|no longer an unresolved/);
  assert.equal((await settle('c-twice', 'ack')).length, 1);

  await visit(page, `queues/c-twice/messages/${await failJob('c-twice')}`);
  await click(page, 'Retry…');
  await page.getByLabel('Retry anyway').check();
  await retry();
  await click(page, 'Retry 1 job');
  await shows(page, '1 job skipped: already sent again');
  assert.equal((await readQueue('c-twice')).ready, 1);
});

browserTest('a retry whose response was lost is not repeated for jobs that have died again', async (page) => {
  await callApi('PUT', '/queues/c-dlq', {});
  for (const [name, settings] of Object.entries({ 'c-buried': {}, 'c-moved': { dead_letter_queue: 'c-dlq' } })) {
    await callApi('PUT', `/queues/${name}`, settings);
    for (const isApplied of [true, false]) {
      const id = await send(name);
      await settle(name, 'dead');
      await visit(page, 'queues');
      await visit(page, `queues/${name}/messages?state=dead`);
      await page.getByLabel(`Select ${id}`, { exact: true }).check();
      const lose = async (/** @type {import('playwright-core').Route} */ route) => {
        if (isApplied) await route.fetch().then(() => settle(name, 'dead'));
        await route.abort();
      };
      await page.route('**/actions', lose, { times: 1 });
      await click(page, 'Retry…', 'Retry 1 job', 'Continue', 'Close');
      assert.equal((await readQueue(name)).ready, isApplied ? 0 : 1, name);
    }
  }
});

browserTest('a cause whose error contains the wildcard selects only its own jobs', async (page) => {
  await callApi('PUT', '/queues/c-star', {});
  for (const word of ['<*>', 'login']) {
    await send('c-star');
    await settle('c-star', 'dead', `no route matches ${word} here`);
  }
  await visit(page, 'queues/c-star/messages?state=dead');
  await page.locator('.causes li', { hasText: '<' }).getByRole('button', { name: 'Retry these' }).click();
  await click(page, 'Retry 1 job', 'Close');
  assert.equal((await readQueue('c-star')).dead, 1);
});

browserTest(
  'the tabs of a dead-letter queue count what they list, and a deletion names the dead letters',
  async (page) => {
    await callApi('PUT', '/queues/c-holder', {});
    await callApi('PUT', '/queues/c-source', { dead_letter_queue: 'c-holder' });
    const die = async () => {
      await send('c-source');
      await settle('c-source', 'dead');
    };
    await die();
    await settle('c-holder', 'dead');
    await die();
    await die();
    await send('c-holder');
    await visit(page, 'queues/c-holder/messages?state=dead');
    await page.getByRole('link', { name: 'Dead letters 1' }).waitFor();
    await page.getByRole('link', { name: 'Ready 3' }).click();
    await page.locator('.messages tbody tr').nth(2).waitFor();
    await click(page, 'Delete…');
    await shows(page, 'The ready jobs include 2 dead letters');
  },
);
