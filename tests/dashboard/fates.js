// Checks that the dashboard agrees with a framework's record of the queue `emails`, for `tests/run recipes`.
// Usage: run.sh fates.js URL <expected.json

const assert = require('node:assert/strict');
const { readFileSync } = require('node:fs');
const { open } = require('./browser.js');

/** @typedef {import('playwright-core').Page} Page */
/** @typedef {{name: string, succeeded: number, failedAttempts: number, postponed: number, failedJobs: number}} Tally */
/** @typedef {[name: string, error: string]} FailedJob */

/** @param {Page} page @param {number} count */
async function checkTile(page, count) {
  const name = new RegExp(`^(${count}\\s*failed jobs?|failed jobs\\s*${count}\\b)`, 'i');
  await page.getByRole('main').getByRole('link', { name }).first().waitFor();
}

/** @param {Page} page @param {Tally[]} tallies */
async function checkNames(page, tallies) {
  const rows = page.getByRole('region', { name: 'Jobs by name' }).getByRole('row');
  for (const tally of tallies) {
    const { name } = tally;
    const row = rows.filter({ has: page.getByRole('link', { name, exact: true }) });
    await row.waitFor();
    // A column that has only zeros may be left out.
    const cell = async (/** @type {string} */ label) =>
      Number((await row.locator(`[data-label="${label}"]`).allTextContents())[0] ?? 0);
    const shown = {
      name,
      succeeded: await cell('done'),
      failedAttempts: await cell('failed attempts'),
      postponed: await cell('postponed'),
      failedJobs: await cell('failed jobs'),
    };
    assert.deepEqual(shown, tally);
    const buttons = await row.getByRole('button', { name: 'Retry failed' }).count();
    assert.equal(buttons, Math.min(tally.failedJobs, 1), `buttons that retry ${name}`);
  }
}

/** @param {Page} page @param {FailedJob[]} failed */
async function checkList(page, failed) {
  const rows = page.getByRole('row').filter({ has: page.getByRole('link', { name: /^msg_\d+$/ }) });
  const selectable = rows.filter({ has: page.getByRole('checkbox') });
  if (failed.length === 0) await page.getByText('No failed jobs.').waitFor();
  for (const [name, error] of failed) await selectable.filter({ hasText: name }).filter({ hasText: error }).waitFor();
  assert.equal(await selectable.count(), failed.length);
}

/** @param {string} url @param {{names: Tally[], failed: FailedJob[]}} expected */
async function main(url, { names, failed }) {
  const browser = await open();
  const page = await browser.newPage();
  page.on('pageerror', console.error);
  try {
    await page.goto(url);
    await checkTile(page, failed.length);
    await page.goto(`${url}/#/queues/emails`);
    // The overview has similar tiles and rows, which must be gone.
    await page.reload();
    await checkTile(page, failed.length);
    await checkNames(page, names);
    await page.goto(`${url}/#/queues/emails/messages?state=failed`);
    await checkList(page, failed);
  } catch (error) {
    console.error(error, await page.locator('body').innerText());
    process.exitCode = 1;
  } finally {
    await browser.close();
  }
}

main(process.argv[2], JSON.parse(readFileSync(0, 'utf8')));
