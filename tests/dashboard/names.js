// Tests of the pages for a team that has only beanstalkd clients.

const assert = require('node:assert/strict');
const { readFileSync } = require('node:fs');
const { api, laravelJob, put, sendCommands } = require('./clients.js');

const MARKUP = '<img src=x onerror=alert(1)>';

/**
 * @param {(name: string, run: (page: import('playwright-core').Page) => Promise<void>) => unknown} browserTest
 * @param {string[]} nodes
 * @param {string} beanstalkd
 */
function nameTests(browserTest, nodes, beanstalkd) {
  const callApi = api(nodes[1]);

  /** Puts a job, and deletes or buries it as a worker. @param {string} tube @param {string} body @param {'delete' | 'bury'} end */
  async function run(tube, body, end) {
    const id = (await sendCommands(beanstalkd, `use ${tube}\r\n${put(body)}`, 2))[1].split(' ')[1];
    await sendCommands(beanstalkd, `reserve-job ${id}\r\n${end} ${id}${end === 'bury' ? ' 0' : ''}\r\n`, 3);
    return id;
  }

  browserTest(
    'a converted tube shows which class fails and why, finds a UUID, and retries that class',
    async (page) => {
      await run('shop', laravelJob('App\\Jobs\\Old', '0'), 'bury');
      await page.goto(`${nodes[0]}/#/queues/shop`);
      await page.getByRole('button', { name: 'Convert and keep its behavior' }).click();
      await page.getByText('Converted shop').waitFor();
      const uuid = crypto.randomUUID();
      await run('shop', laravelJob('App\\Jobs\\SendMail', '1'), 'delete');
      const failed = await run('shop', laravelJob(`Charge${MARKUP}`, MARKUP, uuid), 'delete');
      await callApi('POST', `/queues/shop/messages/${failed}/report`, { error: `declined ${MARKUP}` });

      await page.goto(nodes[0]);
      const row = page.getByRole('region', { name: 'Jobs by name' }).getByRole('row', { name: `Charge${MARKUP}` });
      await row.getByText(`declined ${MARKUP}`).waitFor();
      await row.getByRole('button', { name: 'Retry failed…' }).click();
      await page.getByRole('button', { name: 'Retry 1 job' }).click();
      await page.getByRole('button', { name: 'Close' }).click();
      assert.equal((await callApi('GET', '/queues/shop')).ready, 1);

      await page.keyboard.press('/');
      await page.keyboard.type(`${uuid}\n`);
      await page.getByRole('link', { name: `msg_${failed}`, exact: true }).click();
      await page.getByRole('row', { name: /Attempt 1: failed/ }).waitFor();
      await page.getByRole('region', { name: 'Arguments' }).getByText(`"${MARKUP}"`).waitFor();
      assert.equal(await page.locator('main img').count(), 0);
    },
  );

  browserTest('dead letters of a plain tube are grouped by name, saved, and retried by keyboard', async (page) => {
    const long = laravelJob('Export', 'x'.repeat(5_000));
    for (const body of [long, ...['1', '2', '3'].map((order) => laravelJob('Import', order))])
      await run('plain-jobs', body, 'bury');
    await page.goto(`${nodes[0]}/#/queues/plain-jobs/messages?state=dead`);
    const causes = page.getByRole('region', { name: 'Causes' }).getByRole('listitem');
    await causes.getByRole('link', { name: 'Import (3)' }).waitFor();
    assert.equal(await causes.count(), 1);
    const [download] = await Promise.all([
      page.waitForEvent('download'),
      page.getByRole('button', { name: 'Download' }).click(),
    ]);
    const { messages } = JSON.parse(readFileSync(await download.path(), 'utf8'));
    assert.deepEqual([messages.length, atob(messages[0].body_base64)], [4, long]);

    for (const key of ['j', 'j', 'x']) await page.keyboard.press(key);
    await page.getByText('1 selected job').waitFor();
    for (const key of ['j', 'j', 'X']) await page.keyboard.press(key);
    await page.getByText('3 selected jobs').waitFor();
    await page.keyboard.press('r');
    await page.getByRole('button', { name: 'Retry 3 jobs' }).press('Enter');
    await page.getByRole('heading', { name: 'Retried 3 jobs' }).waitFor();
    assert.equal((await callApi('GET', '/queues/plain-jobs')).buried, 1);
  });
}

module.exports = { nameTests };
