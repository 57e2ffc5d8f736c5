// Tests of the Failed page, which shows every kind of failure.

const assert = require('node:assert/strict');
const { showOnlyQueues } = require('./browser.js');
const { CONVERTED, api, laravelJob, put, sendCommands } = require('./clients.js');

/** @typedef {import('playwright-core').Page} Page */

/**
 * @param {(name: string, run: (page: Page) => Promise<void>) => unknown} browserTest
 * @param {string[]} nodes
 * @param {string} beanstalkd
 */
function failedPageTests(browserTest, nodes, beanstalkd) {
  const callApi = api(nodes[1]);
  const section = (/** @type {Page} */ page, /** @type {string} */ name) =>
    page.getByRole('region', { name, exact: true });
  const headings = (/** @type {Page} */ page) => page.locator('main h2').allInnerTexts();
  const mark = (/** @type {Page} */ page) => page.locator('header .marked', { hasText: 'Failed' });
  const nothing = (/** @type {Page} */ page) => page.getByText('No failed jobs are recorded.');
  /** @type {(tube: string, body: string) => Promise<string>} */
  const putJob = async (tube, body) =>
    (await sendCommands(beanstalkd, `use ${tube}\r\n${put(body)}`, 2))[1].split(' ')[1];
  const bury = (/** @type {string} */ id) => sendCommands(beanstalkd, `reserve-job ${id}\r\nbury ${id} 0\r\n`, 3);

  /** Moves a new job of `queue` to `QUEUE-dlq`, and returns its number. @param {string} queue */
  async function deadLetter(queue) {
    await callApi('PUT', `/queues/${queue}-dlq`, {});
    await callApi('PUT', `/queues/${queue}`, { max_retries: 0, dead_letter_queue: `${queue}-dlq` });
    await callApi('POST', `/queues/${queue}/messages`, { body: 1 });
    const [{ id, lease_id: lease }] = (await callApi('POST', `/queues/${queue}/pull`, {})).messages;
    await callApi('POST', `/queues/${queue}/settle`, { fail: [{ lease_id: lease, error: 'mailbox is full' }] });
    return id.slice('msg_'.length);
  }

  /** Retries the only job of a section. @param {Page} page @param {string} name @param {string} offer */
  async function retry(page, name, offer) {
    await section(page, name).getByRole('button', { name: offer }).click();
    await page.getByRole('dialog').getByRole('button', { name: 'Retry 1 job' }).click();
    await page.getByRole('dialog', { name: 'Retried 1 job' }).getByRole('button', { name: 'Close' }).click();
    await section(page, name).waitFor({ state: 'detached' });
  }

  browserTest('the Failed page lists and retries each kind of failure, and asks no other queue', async (page) => {
    await callApi('PUT', '/queues/k-healthy', CONVERTED);
    await callApi('PUT', '/queues/k-laravel', CONVERTED);
    const id = await putJob('k-laravel', laravelJob('Charge', '1'));
    await sendCommands(beanstalkd, `reserve-job ${id}\r\ndelete ${id}\r\n`, 3);
    await callApi('POST', `/queues/k-laravel/messages/${id}/report`, { error: 'card declined' });
    await deadLetter('k-mail');
    await bury(await putJob('k-tube', 'x'));
    await showOnlyQueues(page, 'k-');
    const asked = new Set();
    page.on('request', (request) => asked.add(/\/v1\/queues\/([^/?]+)/.exec(request.url())?.[1]));
    await page.goto(`${nodes[0]}/#/failed`);
    await section(page, 'k-laravel: failed jobs').getByText('card declined').waitFor();
    await section(page, 'k-mail: dead letters').getByText('mailbox is full').waitFor();
    await section(page, 'k-tube: buried jobs').getByRole('listitem').waitFor();
    assert.deepEqual(await headings(page), ['k-laravel', 'k-mail', 'k-tube']);
    await page.getByText('1 reported, 2 dead or buried').waitFor();

    await retry(page, 'k-laravel: failed jobs', 'Retry all…');
    await retry(page, 'k-mail: dead letters', 'Retry these');
    assert.equal(await nothing(page).count(), 0);
    // A new page has no mark left over from the reported failure.
    await page.reload();
    await mark(page).waitFor();
    await retry(page, 'k-tube: buried jobs', 'Retry all…');
    await nothing(page).waitFor();
    await mark(page).waitFor({ state: 'detached' });
    assert.deepEqual([...asked].filter(Boolean).sort(), ['k-laravel', 'k-mail', 'k-tube']);
    for (const queue of ['k-laravel', 'k-mail', 'k-tube'])
      assert.equal((await callApi('GET', `/queues/${queue}`)).ready, 1);
  });

  browserTest(
    'the Failed page counts a dead letter once if it is buried again, or its source is deleted',
    async (page) => {
      await bury(await deadLetter('l-mail'));
      await showOnlyQueues(page, 'l-');
      await page.goto(`${nodes[0]}/#/failed`);
      await page.getByText('1 dead or buried').waitFor();
      assert.deepEqual(await headings(page), ['l-mail']);
      await retry(page, 'l-mail: dead letters', 'Retry all…');
      await nothing(page).waitFor();

      await deadLetter('l-gone');
      await callApi('DELETE', '/queues/l-gone');
      await page
        .locator('.health', { hasText: 'have been deleted' })
        .getByRole('link', { name: 'l-gone-dlq' })
        .waitFor();
      assert.equal(await nothing(page).count(), 0);
      await mark(page).waitFor();
    },
  );

  browserTest('the Failed page names every tube with unrecorded failures, on any page of the list', async (page) => {
    for (const tube of ['m-first', 'm-paused']) {
      const id = await putJob(tube, 'x');
      await assert.rejects(callApi('POST', `/queues/${tube}/messages/${id}/report`, { error: 'broken' }));
    }
    await callApi('POST', '/queues/m-paused/pause');
    await page.route(/has_failures/, (route) => route.continue({ url: `${route.request().url()}&prefix=m-&limit=1` }));
    await page.goto(`${nodes[0]}/#/failed`);
    for (const tube of ['m-first', 'm-paused']) await page.getByText(`trellis tubes convert ${tube}`).waitFor();
  });

  browserTest('Find leads to a dead letter whose source has been deleted', async (page) => {
    const id = `msg_${await deadLetter('n-gone')}`;
    await callApi('DELETE', '/queues/n-gone');
    await showOnlyQueues(page, 'n-');
    await page.goto(`${nodes[0]}/#/find?q=mailbox`);
    await page.getByRole('link', { name: id, exact: true }).click();
    await page.getByRole('heading', { name: 'n-gone-dlq' }).waitFor();
    await page.getByRole('button', { name: 'Edit and send…' }).click();
    await page
      .getByRole('dialog')
      .getByText(/n-gone, which has been deleted/)
      .waitFor();
  });
}

module.exports = { failedPageTests };
