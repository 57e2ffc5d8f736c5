// Tests of an on-call engineer's tasks. Each starts at the list of queues and may take three clicks; typing is not counted.

const assert = require('node:assert/strict');
const { createServer } = require('node:http');
const { connect } = require('node:net');
const { expandSettings } = require('./browser.js');
const { api, put } = require('./clients.js');

/** @typedef {import('playwright-core').Page} Page */
/** @typedef {import('playwright-core').Locator} Locator */

const MARKUP = '<img src=x onerror=alert(1)>';

/**
 * @param {(name: string, run: (page: Page) => Promise<void>) => unknown} browserTest
 * @param {string[]} nodes
 * @param {string} beanstalkd
 */
function onCallTests(browserTest, nodes, beanstalkd) {
  const callApi = api(nodes[1]);

  /** Opens the list of queues, and counts the clicks from there. @param {Page} page */
  async function queueList(page) {
    await page.goto(`${nodes[0]}/#/queues`);
    const user = {
      clicks: 0,
      click: async (/** @type {Locator} */ target) => {
        user.clicks += 1;
        await target.click();
      },
      link: (/** @type {string} */ name) => user.click(page.getByRole('link', { name, exact: true }).last()),
      button: (/** @type {string} */ name) => user.click(page.getByRole('button', { name, exact: true })),
      /** Types into a field, which costs a click unless it has the focus. @param {Locator} field @param {string} text */
      enter: async (field, text) => {
        if (!(await field.evaluate((input) => input === document.activeElement))) await user.click(field);
        await page.keyboard.type(text);
        await page.keyboard.press('Enter');
      },
      /** @param {string} queue @param {string} field @param {string} text */
      search: async (queue, field, text) => {
        await user.link(`Search ${queue}`);
        await page.getByLabel('Body contains').waitFor();
        await user.enter(page.getByRole('textbox', { name: field, exact: true }), text);
      },
    };
    return user;
  }

  /** @param {string} queue @param {object} message @returns {Promise<string>} */
  const send = async (queue, message) => (await callApi('POST', `/queues/${queue}/messages`, message)).messages[0].id;

  /** Delivers one message, and acknowledges it unless there is an error. @param {string} queue @param {string} [error] */
  async function work(queue, error) {
    const [{ lease_id: lease }] = (await api(nodes[1], 'packer-1')('POST', `/queues/${queue}/pull`, { wait_s: 10 }))
      .messages;
    await callApi('POST', `/queues/${queue}/settle`, error ? { fail: [{ lease_id: lease, error }] } : { ack: [lease] });
  }

  const shows = (/** @type {Page} */ page, /** @type {string | RegExp} */ text) =>
    page.getByText(text).first().waitFor();
  const step = (/** @type {Page} */ page, /** @type {RegExp} */ name) =>
    page.getByRole('region', { name: 'Timeline' }).getByRole('row', { name }).waitFor();

  browserTest('a finished order is found by body, label, key, error or ID in three clicks', async (page) => {
    await callApi('PUT', '/queues/a-orders', { history_s: 3_600, retry_delay_s: 0 });
    const id = await send('a-orders', { body: { order: 4_711 }, key: 'acme', labels: { order: '4711' } });
    await work('a-orders', `out of stock ${MARKUP}`);
    await work('a-orders');
    await send('a-orders', { body: { order: 5_000 } });
    const fields = {
      'Body contains': '4711',
      Label: 'order=4711',
      Key: 'acme',
      'Error contains': 'out of stock',
      'Job ID': id,
    };
    for (const [field, text] of Object.entries(fields)) {
      const user = await queueList(page);
      await user.search('a-orders', field, text);
      await shows(page, /^1 found/);
      await user.link(id);
      await step(page, /Attempt 1: failed.*packer-1 at 127\.0\.0\.1.*out of stock <img/);
      await step(page, /Attempt 2: done/);
      await step(page, /Done/);
      assert.equal(user.clicks, field === 'Body contains' ? 2 : 3, field);
    }
    const user = await queueList(page);
    await user.enter(page.getByLabel('Job ID'), id);
    await step(page, /Done/);
    assert.equal(user.clicks, 1);
  });

  browserTest('an empty search states what history covers, and a message without history is a gap', async (page) => {
    await callApi('PUT', '/queues/a-forgetful', {});
    const id = await send('a-forgetful', { body: 'order 17' });
    await page.goto(`${nodes[0]}/#/queues/a-forgetful/messages/${id}`);
    await step(page, /Sent/);
    await work('a-forgetful');
    await shows(page, /history has a gap.*Its last known state is shown/);
    await (await queueList(page)).search('a-forgetful', 'Body contains', 'order 17');
    await shows(page, /No matching jobs. a-forgetful keeps no history/);
    await callApi('PATCH', '/queues/a-forgetful', { history_s: 3_600 });
    await page.keyboard.press('Enter');
    await shows(page, /No matching jobs. History is complete since/);
    await (await queueList(page)).enter(page.getByLabel('Job ID'), id);
    await shows(page, 'outcome unknown');
    await shows(page, /history has a gap/);
    await (await queueList(page)).enter(page.getByLabel('Job ID'), 'msg_999999999');
    await shows(page, /has had the ID/);
  });

  browserTest('a search follows empty pages for a bounded time, and can be continued', async (page) => {
    await callApi('PUT', '/queues/a-haystack', { history_s: 3_600 });
    const id = await send('a-haystack', { body: 'needle' });
    await page.clock.install();
    // The first three pages each report 100,000 examined records, and the third exceeds the search's time limit.
    let pages = 0;
    await page.route('**/v1/queues/a-haystack/search?*', async (route) => {
      const url = new URL(route.request().url());
      assert.equal(url.searchParams.get('cursor'), pages ? `page-${pages}` : null);
      url.searchParams.delete('cursor');
      const json = await (await route.fetch({ url: url.href })).json();
      pages += 1;
      if (pages === 3) await page.clock.setSystemTime(Date.now() + 60_000);
      await route.fulfill({
        json: pages > 3 ? json : { ...json, messages: [], examined: 100_000, next: `page-${pages}` },
      });
    });
    await page.goto(`${nodes[0]}/#/queues/a-haystack/search?text=needle`);
    await shows(page, /No matches so far. The search is not complete. History is complete since/);
    await shows(page, '300,000 records scanned');
    await page.getByRole('button', { name: 'Continue search' }).click();
    await page.getByRole('link', { name: id }).waitFor();
  });

  browserTest('the responses of a webhook receiver are on the timeline', async (page) => {
    const statuses = [500, 422, 204];
    const receiver = createServer((request, response) => {
      const status = statuses.shift() ?? 204;
      request
        .resume()
        .on('end', () => response.writeHead(status, { connection: 'close' }).end(status === 204 ? undefined : MARKUP));
    });
    await new Promise((resolve) => receiver.listen(0, '127.0.0.1', () => resolve(undefined)));
    try {
      const { port } = /** @type {import('node:net').AddressInfo} */ (receiver.address());
      await callApi('PUT', '/queues/a-hooks', { history_s: 3_600, retry_delay_s: 0 });
      await callApi('PUT', '/queues/a-hooks/consumer', { kind: 'url', url: `http://127.0.0.1:${port}/` });
      const id = await send('a-hooks', { body: { order: 4_711 } });
      const user = await queueList(page);
      await user.search('a-hooks', 'Body contains', '4711');
      await shows(page, /^1 found/);
      await user.link(id);
      await step(page, /Attempt 1: failed.*webhook 127\.0\.0\.1.*HTTP 500: <img/);
      await step(page, /Attempt 2: failed.*HTTP 422/);
      await step(page, /Attempt 3: done.*HTTP 204/);
      assert.equal(user.clicks, 2);
    } finally {
      receiver.close();
    }
  });

  browserTest('a kept message is sent again once, even if the response is lost', async (page) => {
    await callApi('PUT', '/queues/a-resend', { history_s: 3_600 });
    const id = await send('a-resend', { body: { order: 8 }, key: 'acme' });
    await work('a-resend');
    const user = await queueList(page);
    await user.enter(page.getByLabel('Job ID'), id);
    await page.route('**/resend', (route) => route.fetch().then(() => route.abort()), { times: 1 });
    await user.button('Send again…');
    await user.button('Send again');
    await shows(page, 'The request may have taken effect');
    await user.button('Send again');
    await shows(page, `Sent ${id} again as`);
    const { messages } = await callApi('GET', '/queues/a-resend/messages?state=ready');
    assert.deepEqual(
      messages.map((/** @type {any} */ copy) => [copy.body, copy.key]),
      [[{ order: 8 }, 'acme']],
    );
    await page.getByRole('heading', { name: messages[0].id, exact: true }).waitFor();
  });

  browserTest('a token that may not resend loses the button', async (page) => {
    await callApi('PUT', '/queues/a-viewer', { history_s: 3_600 });
    const id = await send('a-viewer', { body: 1 });
    await work('a-viewer');
    await page.addInitScript(() => sessionStorage.setItem('trellis-token:/', 'trl_1_viewer'));
    // This cluster has no tokens, so the test mocks the 403 responses.
    await page.route('**/v1/**', async (route) => {
      if (route.request().method() === 'GET') return route.fulfill({ response: await route.fetch({ headers: {} }) });
      return route.fulfill({ status: 403, json: { status: 403, code: 'not_allowed', title: 'Permission denied' } });
    });
    await page.goto(`${nodes[0]}/#/messages/${id}`);
    await page.getByRole('button', { name: 'Send again…' }).click();
    await page.getByRole('button', { name: 'Send again', exact: true }).click();
    await shows(page, 'Permission denied');
    await page.getByRole('button', { name: 'Send again…' }).waitFor({ state: 'detached' });
    await page.unrouteAll({ behavior: 'ignoreErrors' });
  });

  browserTest('the host that holds a message is named, for plain tubes too', async (page) => {
    await callApi('PUT', '/queues/a-held', {});
    const id = await send('a-held', { body: { order: 4_711 } });
    await api(nodes[1], '<b>mailer-7</b>')('POST', '/queues/a-held/pull', { timeout_s: 600 });
    const [host, port] = beanstalkd.split(':');
    const socket = connect(Number(port), host).resume();
    try {
      socket.write(`use a-tube\r\n${put('job')}watch a-tube\r\nignore default\r\nreserve\r\n`);
      let user = await queueList(page);
      await user.search('a-held', 'Body contains', '4711');
      await page.getByRole('row', { name: /running.*<b>mailer-7<.b> at 127\.0\.0\.1/ }).waitFor();
      assert.equal(user.clicks, 1);
      user = await queueList(page);
      await user.link('Running');
      await page.getByRole('row', { name: /a-held.*<b>mailer-7<.b> at 127\.0\.0\.1/ }).waitFor();
      await user.link('Workers');
      await page.getByRole('row', { name: /127\.0\.0\.1 beanstalkd.*a-tube.*msg_\d+ for/ }).waitFor();
      await user.click(page.getByRole('row', { name: /mailer-7.* HTTP a-held/ }).getByRole('link', { name: id }));
      await step(page, /Attempt 1: running.*mailer-7/);
      assert.equal(user.clicks, 3);
      await user.link('Workers');
      await page.getByRole('row', { name: /mailer-7.* HTTP a-held/ }).waitFor();
      assert.equal(await page.locator('tbody tr').count(), 1, 'only the workers of this queue');
    } finally {
      socket.destroy();
    }
  });

  browserTest('wait and run percentiles are one click away, and a dash until they are measured', async (page) => {
    await callApi('PUT', '/queues/a-timed', {});
    const user = await queueList(page);
    await user.link('a-timed');
    await page.getByRole('row', { name: 'Wait – –' }).waitFor();
    await send('a-timed', { body: 1 });
    await work('a-timed');
    for (const label of ['Wait', 'Run']) {
      await page.getByRole('row', { name: new RegExp(`^${label}( [\\d.]+ m?s){2}$`) }).waitFor();
    }
    assert.equal(user.clicks, 1);
  });

  browserTest('history is turned on at once, but reduced or turned off only after a confirmation', async (page) => {
    await callApi('PUT', '/queues/a-kept', {});
    const button = (/** @type {string} */ name) => page.getByRole('button', { name, exact: true });
    /** @type {unknown[]} */
    const patches = [];
    page.on('request', (request) => request.method() === 'PATCH' && patches.push(request.postDataJSON()));
    /** @param {string} label @param {string} value @param {RegExp} [warning] */
    const change = async (label, value, warning) => {
      await page.getByLabel(label).fill(value);
      await button('Save 1 change').click();
      if (warning) {
        await page.getByRole('dialog').getByText(warning).waitFor();
        await button('Save and discard').click();
      }
      await button('No changes').waitFor();
    };
    await page.goto(`${nodes[0]}/#/queues/a-kept/settings`);
    await expandSettings(page);
    await change('Maximum retries', '9');
    await change('Keep history for', '2 h');
    await change('Keep history for', '60 min', /deletes records older than 1 h/);
    await change('Maximum history size', '1 MB', /deletes the oldest records beyond 1 MB/);
    await change('Keep history for', '', /Turning history off deletes all records/);
    assert.deepEqual(patches, [
      { max_retries: 9 },
      { history_s: 7_200 },
      { history_s: 3_600 },
      { history_bytes: 1_000_000 },
      { history_s: null },
    ]);
    assert.equal((await callApi('GET', '/queues/a-kept')).settings.history_s, undefined);
  });
}

module.exports = { onCallTests };
