// Tests of sharing a token between tabs, and of a sign-in proxy in front of the dashboard.

const assert = require('node:assert/strict');

/** @typedef {import('playwright-core').Page} Page */

/**
 * @param {(name: string, run: (page: Page) => Promise<void>) => unknown} browserTest
 * @param {string[]} nodes
 */
function sessionTests(browserTest, nodes) {
  browserTest('the tabs of one dashboard share a token, until it is forgotten or the last tab closes', async (page) => {
    const context = page.context();
    // The node requires no token, so the test mocks authentication.
    await context.route('**/v1/**', (route) =>
      route.request().headers().authorization === 'Bearer trl_1_viewer'
        ? route.continue()
        : route.fulfill({ status: 401, json: { status: 401, code: 'no_token', title: 'says the test' } }),
    );
    const openTab = async () => {
      const tab = await context.newPage();
      await tab.goto(nodes[0]);
      return tab;
    };
    const signIn = async () => {
      await page.getByLabel('API token').fill('trl_1_viewer');
      await page.keyboard.press('Enter');
    };
    await page.goto(nodes[0]);
    await page.getByLabel('API token').fill('“trl_1_viewer”');
    await page.locator('input:invalid').waitFor();
    await signIn();
    const second = await openTab();
    await second.locator('.queues').waitFor();
    await second.getByRole('button', { name: 'Forget token' }).click();
    await signIn();
    await second.locator('.queues').waitFor();
    assert.deepEqual(await context.storageState(), { cookies: [], origins: [] });
    await Promise.all([page.close(), second.close()]);
    await (await openTab()).getByLabel('API token').waitFor();
  });

  browserTest('an ended sign-in is not an outage, however the proxy says so', async (page) => {
    await page.goto(nodes[0]);
    await page.locator('.queues').waitFor();
    const form = { contentType: 'text/html', body: '<h1>Sign in</h1>' };
    for (const response of [
      { status: 403, ...form },
      { status: 502, ...form },
      { status: 302, headers: { location: `${nodes[1]}/` } },
      { status: 503, json: { message: 'no upstream' } },
      { status: 401, json: {} },
      { status: 200, ...form },
    ]) {
      await page.route('**/v1/**', (route) => route.fulfill(response));
      const code = await page.evaluate(
        async (url) =>
          (await import(url)).request('POST', '/outgoing/resume').catch((/** @type {any} */ error) => error.code),
        `${nodes[0]}/dashboard/api.js`,
      );
      const isOutage = response.status >= 500;
      assert.equal(code, isOutage ? 'unanswered' : 'sign_in_ended');
      await page.locator('.trouble', { hasText: isOutage ? 'not responding' : 'Your sign-in has ended' }).waitFor();
    }
    await page.locator('.queues').waitFor({ state: 'detached' });
  });
}

module.exports = { sessionTests };
