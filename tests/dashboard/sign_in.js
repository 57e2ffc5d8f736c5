// Pauses a queue through the reverse proxy at the given URL, which knows a person by a cookie.

const assert = require('node:assert/strict');
const { open } = require('./browser');

async function main() {
  const [url, browser] = [process.argv[2], await open()];
  try {
    // The proxy must replace the name that the browser claims.
    const context = await browser.newContext({ extraHTTPHeaders: { 'X-Forwarded-User': 'bob' } });
    assert.equal((await context.request.get(`${url}/v1/queues`)).status(), 403);
    await context.addCookies([{ name: 'session', value: 'ann', url }]);
    const page = await context.newPage();
    await page.goto(`${url}/#/queues/shop-mail`);
    await page.getByRole('button', { name: 'Pause', exact: true }).click();
    await page.getByRole('dialog').getByRole('button', { name: 'Pause' }).click();
    await page.getByRole('button', { name: 'Resume', exact: true }).waitFor();
  } finally {
    await browser.close();
  }
}

main();
