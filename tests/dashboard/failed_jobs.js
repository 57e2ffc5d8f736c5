// Tests of finding, retrying and dismissing the jobs that their framework has given up on.

const assert = require('node:assert/strict');
const { readFileSync } = require('node:fs');
const { CONVERTED, api, laravelJob, put, sendCommands } = require('./clients.js');

/** @typedef {import('playwright-core').Page} Page */

/**
 * @param {(name: string, run: (page: Page) => Promise<void>) => unknown} browserTest
 * @param {string[]} nodes
 * @param {string} beanstalkd
 */
function failedJobTests(browserTest, nodes, beanstalkd) {
  const callApi = api(nodes[1]);
  const button = (/** @type {Page} */ page, /** @type {string} */ name) =>
    page.getByRole('button', { name, exact: true });
  const counts = (/** @type {string} */ queue) =>
    callApi('GET', `/queues/${queue}`).then(({ ready, failed_jobs: failed }) => ({ ready, failed }));
  /** @type {(tube: string, body: string) => Promise<string>} */
  const putJob = async (tube, body) =>
    (await sendCommands(beanstalkd, `use ${tube}\r\n${put(body)}`, 2))[1].split(' ')[1];

  /** Postpones a job once, and then gives up on it. @param {string} tube @param {string} body @param {string} error */
  async function giveUp(tube, body, error) {
    const id = await putJob(tube, body);
    await sendCommands(
      beanstalkd,
      `reserve-job ${id}\r\nrelease ${id} 0 0\r\nreserve-job ${id}\r\ndelete ${id}\r\n`,
      6,
    );
    await callApi('POST', `/queues/${tube}/messages/${id}/report`, { error, trace: '#0 /app/Jobs/Charge.php(31)' });
    return `msg_${id}`;
  }

  browserTest(
    'a retry of one cause skips what the framework has retried, and what failed after the count',
    async (page) => {
      await callApi('PUT', '/queues/f-pay', CONVERTED);
      const repaired = laravelJob('Charge', '1');
      await giveUp('f-pay', repaired, 'card 1 declined');
      await giveUp('f-pay', laravelJob('Charge', '2'), 'card 2 declined');
      await giveUp('f-pay', laravelJob('Charge', '3'), 'no account');
      await putJob('f-pay', repaired);
      await page.goto(nodes[0]);
      await page.locator('.tile.bad', { hasText: 'failed jobs' }).click();
      const cause = page
        .getByRole('region', { name: 'f-pay' })
        .getByRole('listitem')
        .filter({ hasText: 'card # declined' });
      await cause.getByText('last seen').waitFor();
      await cause.getByRole('button', { name: 'Retry these' }).click();
      await page.getByText('1 job skipped: a later job').waitFor();
      await giveUp('f-pay', laravelJob('Charge', '4'), 'card 4 declined');
      await button(page, 'Retry 1 job').click();
      await page.getByRole('heading', { name: 'Retried 1 job' }).waitFor();
      assert.deepEqual(await counts('f-pay'), { ready: 2, failed: 2 });
    },
  );

  browserTest('a retry counts all pages, asks about unchecked jobs, and survives a lost response', async (page) => {
    await callApi('PUT', '/queues/f-bare', CONVERTED);
    for (const body of ['no framework ID', 'none either']) await giveUp('f-bare', body, 'broken');
    let isLost = false;
    await page.route('**/failed-jobs/retry', async (route) => {
      // Without a limit, a second page would take 2,000 jobs.
      const postData = { ...route.request().postDataJSON(), limit: 1 };
      if (postData.dry_run || isLost) return route.continue({ postData });
      isLost = true;
      await route.fetch({ postData });
      return route.abort();
    });
    await page.goto(`${nodes[0]}/#/queues/f-bare/messages?state=failed&period_s=3600`);
    await button(page, 'Retry…').click();
    await page.getByText(/2 jobs may have run again already.*ID/).waitFor();
    assert.ok(await button(page, 'Retry').isDisabled());
    await page.getByLabel('Retry anyway').check();
    await button(page, 'Retry 2 jobs').click();
    await button(page, 'Continue').click();
    await button(page, 'Close').click();
    await page.getByText('No matching failed jobs.').waitFor();
    assert.deepEqual(await counts('f-bare'), { ready: 2, failed: 0 });
  });

  browserTest(
    'failed jobs have the same numbers everywhere, and stop being red once they are resolved',
    async (page) => {
      await callApi('PUT', '/queues/f-mail', CONVERTED);
      const body = laravelJob('Mail', 'first');
      const first = await giveUp('f-mail', body, 'bounced');
      const second = await giveUp('f-mail', laravelJob('Mail', 'second'), 'bounced');
      await page.goto(`${nodes[0]}/#/queues/f-mail`);
      for (const [label, value] of Object.entries({
        done: 0,
        'failed jobs': 2,
        'failed attempts': 2,
        postponed: 2,
      })) {
        await page.locator('.legend').getByText(`${label} ${value}`).waitFor();
        await page
          .getByRole('region', { name: 'Counters' })
          .getByRole('row', { name: new RegExp(`^${label}.* ${value}$`, 'i') })
          .waitFor();
        assert.equal(await page.locator(`.names [data-label="${label}"]`).innerText(), String(value));
      }
      await page.locator('.tile', { hasText: '2failed jobs' }).click();
      await page.locator('code.body', { hasText: /^order.*first/ }).waitFor();
      const download = async () => {
        const [file] = await Promise.all([page.waitForEvent('download'), button(page, 'Download').click()]);
        return JSON.parse(readFileSync(await file.path(), 'utf8')).messages.map((/** @type {any} */ job) =>
          atob(job.body_base64),
        );
      };
      assert.equal((await download()).length, 2);
      await page.getByLabel(`Select ${first}`).check();
      assert.deepEqual(await download(), [body]);
      for (const name of ['Dismiss…', 'Dismiss 1 job', 'Close']) await button(page, name).click();

      await page.getByRole('link', { name: second }).click();
      await page.locator('dl', { hasText: /Charge\.php\(31\).*Failed attempts1Postponed1/s }).waitFor();
      await page.getByRole('row', { name: 'Attempt 1: postponed' }).waitFor();
      assert.doesNotMatch(await page.getByRole('region', { name: 'Arguments' }).innerText(), /chainQueue/);
      for (const name of ['Retry…', 'Retry 1 job', 'Close']) await button(page, name).click();
      await page.getByText(/^Retried as msg_/).waitFor();
      assert.equal(await button(page, 'Send again…').count(), 0);
      await page.goto(`${nodes[0]}/#/queues/f-mail`);
      await page.locator('.names').waitFor();
      await page.locator('.names .error').first().waitFor({ state: 'detached' });
      await page.locator('main .bad').first().waitFor({ state: 'detached' });
      assert.deepEqual(await counts('f-mail'), { ready: 1, failed: 0 });
    },
  );

  browserTest('a plain tube claims no success, and its refused report is shown until it is converted', async (page) => {
    const id = await putJob('f-plain', 'x');
    await assert.rejects(
      callApi('POST', `/queues/f-plain/messages/${id}/report`, { error: 'broken' }),
      /queue_not_found/,
    );
    await sendCommands(beanstalkd, `delete ${id}\r\n`, 1);
    // Nodes only sample plain tubes, so the test supplies the series.
    const series = await callApi('GET', '/queues/f-plain/observability');
    series.steps = [{ ...series.steps[0], done: 10, done_in_plain_tubes: 10 }];
    await page.route('**/observability?*', (route) => route.fulfill({ json: series }));
    await page.goto(`${nodes[0]}/#/queues/f-plain/messages`);
    await page.getByText('No ready jobs.').waitFor();
    await page.goto(`${nodes[0]}/#/failed`);
    await page.getByRole('main').getByRole('link', { name: 'f-plain' }).click();
    const tag = page.locator('.tag.warn', { hasText: 'unrecorded failures' });
    await tag.waitFor();
    await page.locator('.health code', { hasText: /^trellis tubes convert f-plain$/ }).waitFor();
    await page.locator('.legend').getByText('done 10').waitFor();
    assert.doesNotMatch(await page.locator('main').innerText(), /failed jobs/i);
    await button(page, 'Convert and keep its behavior').click();
    await tag.waitFor({ state: 'detached' });
    for (const text of ['done 0', 'done in plain tubes 10']) await page.locator('.legend').getByText(text).waitFor();
  });

  browserTest('the dialogs for dead letters warn of deadlines and of a mistyped destination', async (page) => {
    await callApi('PUT', '/queues/f-invoices', CONVERTED);
    const id = await putJob('f-buried', 'job');
    await sendCommands(beanstalkd, `reserve-job ${id}\r\nbury ${id} 0\r\n`, 3);
    await page.goto(`${nodes[0]}/#/queues/f-buried/messages?state=dead`);
    await page.getByLabel(/^Select msg_/).check();
    await button(page, 'Retry…').click();
    await page.getByText('whose retryUntil has passed').waitFor();
    await button(page, 'Cancel').click();
    await button(page, 'Move…').click();
    await page.getByLabel('Destination queue').fill('f-invioces');
    await button(page, 'Move 1 job').click();
    await page.getByText('Did you mean f-invoices?').waitFor();
    await page.getByLabel('Destination queue').fill('f-invoices');
    await button(page, 'Move 1 job').click();
    await page.getByText('Moved 1 job').waitFor();
  });

  browserTest(
    'failed jobs keep their own period, and expired ones are shown until they are dismissed',
    async (page) => {
      await callApi('PUT', '/queues/f-aged', { ...CONVERTED, failed_history_s: 604_800 });
      await giveUp('f-aged', laravelJob('Mail', '1'), 'bounced');
      await page.goto(`${nodes[0]}/#/queues/f-aged/settings`);
      await page.getByLabel('Keep history for').fill('2 d');
      await button(page, 'Save 1 change').click();
      await button(page, 'No changes').waitFor();
      assert.equal((await callApi('GET', '/queues/f-aged')).settings.failed_history_s, 604_800);
      await page.getByLabel('Keep failed jobs for').fill('3 d');
      await button(page, 'Save 1 change').click();
      await page.getByText('deletes failed jobs older than 3 d').waitFor();
      await button(page, 'Cancel').click();

      await callApi('PATCH', '/queues/f-aged', { history_s: null });
      await page.goto(nodes[0]);
      await page.locator('.tile:not(.bad)', { hasText: 'expired failed jobs' }).click();
      const notice = page.locator('.health.neutral', { hasText: '1 failed job of f-aged expired' });
      await notice.getByRole('button').click();
      for (const name of ['Dismiss 1 job', 'Close']) await button(page, name).click();
      await notice.waitFor({ state: 'detached' });
      assert.equal((await callApi('GET', '/queues/f-aged')).expired_failed_jobs, 0);
    },
  );

  for (const [state, offer, confirm, result] of [
    ['failed', 'Retry the failed matches…', 'Retry 3 jobs', 'Retried 2 jobs'],
    ['dropped', 'Send the dropped matches again…', 'Resend 3 jobs', 'Resent 2 jobs'],
  ]) {
    browserTest(`${state} jobs that are past their deadline or have a full key hold up no others`, async (page) => {
      const path = `/queues/f-${state}`;
      await callApi('PUT', path, { max_retries: 0, exhausted: 'drop', history_s: 3_600, per_key: { max_messages: 1 } });
      for (const key of ['late', 'ann', 'ann', 'bob']) {
        const body = { ...JSON.parse(laravelJob('Sync', key)), retryUntil: key === 'late' ? 1 : null };
        await callApi('POST', `${path}/messages`, { body, key });
        const [{ id, lease_id: lease }] = (await callApi('POST', `${path}/pull`, {})).messages;
        await callApi(
          'POST',
          `${path}/settle`,
          state === 'failed' ? { ack: [lease] } : { fail: [{ lease_id: lease }] },
        );
        if (state === 'failed') await callApi('POST', `${path}/messages/${id}/report`, { error: 'broken' });
      }
      await page.goto(`${nodes[0]}/#${path}/search`);
      await button(page, offer).click();
      await page.getByText(/1 job skipped.*queue:retry/).waitFor();
      await button(page, confirm).click();
      await page.getByRole('dialog', { name: result }).getByText('1 job skipped: the key is full (“ann”)').waitFor();
      assert.equal((await callApi('GET', path)).ready, 2);
    });
  }

  browserTest('an edited copy is refused if someone has retried the job since the dialog opened', async (page) => {
    const path = '/queues/f-edited';
    await callApi('PUT', path, CONVERTED);
    await callApi('POST', `${path}/messages`, { body: JSON.parse(laravelJob('Sync', 'ann')) });
    const [{ id, lease_id: lease }] = (await callApi('POST', `${path}/pull`, {})).messages;
    await callApi('POST', `${path}/settle`, { ack: [lease] });
    await callApi('POST', `${path}/messages/${id}/report`, { error: 'broken' });
    await page.goto(`${nodes[0]}/#${path}/messages/${id}`);
    await button(page, 'Edit and send…').click();
    await page.getByText('The original then counts as retried.').waitFor();
    await callApi('POST', `${path}/failed-jobs/retry`, { all: true });
    await button(page, 'Send').click();
    await page.getByText(/has been retried, dismissed or superseded meanwhile/).waitFor();
    assert.equal((await callApi('GET', path)).ready, 1);
  });

  browserTest('a bulk action explains why it misses a job that was found by its decoded arguments', async (page) => {
    await putJob('f-decoded', laravelJob('Ship', '816280'));
    const [{ arguments_summary: text }] = (await callApi('GET', '/queues/f-decoded/messages?state=ready')).messages;
    await page.goto(`${nodes[0]}/#/queues/f-decoded/messages?${new URLSearchParams({ text })}`);
    await button(page, 'Delete…').click();
    await page.getByRole('dialog', { name: 'Delete 0 jobs' }).getByText('select them in the list').waitFor();
  });

  browserTest('Find tries a text as an ID, body, error and queue name', async (page) => {
    await callApi('PUT', '/queues/f-lookup', CONVERTED);
    const id = await giveUp('f-lookup', laravelJob('Ship', '911500911'), 'carrier is closed');
    await page.goto(`${nodes[0]}/#/find`);
    for (const [text, section, name] of [
      ['911500911', 'Body contains', id],
      [id.slice(4), 'Job ID', id],
      ['carrier is', 'Error contains', id],
      ['lookup', 'Queue name', 'f-lookup'],
    ]) {
      await page.getByRole('textbox').fill(text);
      await page.keyboard.press('Enter');
      await page.getByRole('region', { name: section }).getByRole('link', { name, exact: true }).waitFor();
      assert.deepEqual(await page.locator('.fault').allInnerTexts(), []);
    }
  });
}

module.exports = { failedJobTests };
