// Gives each test a page in a new browser context. `tests/e2e/compat/dashboard.rs` starts the nodes, and sets API (their HTTP
// addresses) and PIDS.

const assert = require('node:assert/strict');
const { after, before, beforeEach, test } = require('node:test');
const { open } = require('./browser.js');

/** @typedef {import('playwright-core').Page} Page */

const nodes = (process.env.API ?? '').split(' ').map((address) => `http://${address}`);
const pids = (process.env.PIDS ?? '').split(' ').map(Number);

/** @type {Awaited<ReturnType<typeof open>>} */
let browser;
/** @type {Page} */
let page;
/** Script errors, script dialogs and requests to other hosts. Any entry fails the test. @type {string[]} */
let pageErrors;

let isShared = false;

/** Makes all tests use one page, which saves loading the dashboard for each. */
const sharePage = () => void (isShared = true);

before(async () => {
  browser = await open();
});
after(() => browser.close());

beforeEach(async () => {
  pageErrors = [];
  if (isShared && page) return;
  await page?.context().close();
  page = await (await browser.newContext()).newPage();
  page.setDefaultTimeout(15_000);
  page.on('pageerror', (error) => pageErrors.push(String(error.stack)));
  page.on('console', (message) => {
    // Browsers log every HTTP error response. Those are expected, and the page displays them.
    if (message.type() === 'error' && !message.text().startsWith('Failed to load resource'))
      pageErrors.push(message.text());
  });
  page.on('request', (request) => {
    if (!nodes.some((node) => request.url().startsWith(`${node}/`)))
      pageErrors.push(`unexpected request to ${request.url()}`);
  });
  page.on('dialog', (dialog) => pageErrors.push(`unexpected dialog: ${dialog.message()}`));
});

/**
 * @param {string} name
 * @param {(page: Page) => Promise<void>} run
 */
const browserTest = (name, run) =>
  test(name, { timeout: 60_000 }, async () => {
    await run(page);
    assert.deepEqual(pageErrors, []);
  });

module.exports = { browserTest, currentPage: () => page, nodes, pids, sharePage };
