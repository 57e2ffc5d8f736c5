// End-to-end tests of the dashboard, in Chromium against three real nodes. BEANSTALKD is the beanstalkd address of one.

const assert = require('node:assert/strict');
const { execFileSync } = require('node:child_process');
const { createHmac } = require('node:crypto');
const { readFileSync } = require('node:fs');
const { createServer } = require('node:http');
const { beforeEach } = require('node:test');
const { api, put, sendCommands } = require('./clients.js');
const { expandSettings } = require('./browser.js');
const { failedJobTests } = require('./failed_jobs.js');
const { failedPageTests } = require('./failed_page.js');
const { browserTest, currentPage, nodes, pids } = require('./harness.js');
const { nameTests } = require('./names.js');
const { oddInputTests } = require('./odd_input.js');
const { onCallTests } = require('./on_call.js');
const { overviewTests } = require('./overview.js');
const { sessionTests } = require('./sessions.js');
const { triageTests } = require('./triage.js');

/** @typedef {import('playwright-core').Page} Page */

const beanstalkd = process.env.BEANSTALKD ?? '';
const callApi = api(nodes[1]);

/** @type {Page} */
let page;
beforeEach(() => void (page = currentPage()));

/** @param {string} path @param {string} [node] */
const visit = (path, node = nodes[0]) => page.goto(`${node}/#/${path}`);
const button = (/** @type {string | RegExp} */ name) =>
  page.getByRole('button', { name, exact: typeof name === 'string' });
const link = (/** @type {string} */ name) => page.getByRole('link', { name, exact: true });
const shows = (/** @type {string | RegExp} */ text) => page.getByText(text).first().waitFor();

/** @param {() => boolean} condition */
async function until(condition) {
  for (let left = 200; !condition(); left--) {
    assert.ok(left > 0, `timed out after 10 s waiting for: ${condition}`);
    await new Promise((resolve) => setTimeout(resolve, 50));
  }
}

/** @param {string} queue @param {number} count @param {(i: number) => object} make */
async function send(queue, count, make) {
  for (let from = 0; from < count; from += 100) {
    const messages = Array.from({ length: Math.min(100, count - from) }, (_, i) => make(from + i));
    const result = await callApi('POST', `/queues/${queue}/messages`, { messages });
    assert.equal(result.refused, 0, JSON.stringify(result));
  }
}

/** Pulls up to 100 messages and fails them. @param {string} queue @param {string} error */
async function fail(queue, error) {
  const { messages } = await callApi('POST', `/queues/${queue}/pull`, { max: 100 });
  const failed = messages.map((/** @type {any} */ message) => ({ lease_id: message.lease_id, error }));
  await callApi('POST', `/queues/${queue}/settle`, { fail: failed });
}

browserTest('an empty cluster shows a first command, and that command works', async () => {
  await visit('');
  const command = await page.getByText(/^curl -X PUT/).textContent();
  execFileSync('sh', ['-ec', command ?? ''], { stdio: 'pipe' });
  await page.getByRole('row', { name: 'example' }).getByRole('link', { name: '1', exact: true }).click();
  await shows('{"to": "ann"}');
  assert.equal((await callApi('GET', '/queues/example')).settings.exhausted, 'bury');
});

browserTest('a new queue drops no jobs, and gives its failed jobs no period', async () => {
  const create = async (/** @type {string} */ name, /** @type {string} */ policy) => {
    await visit('queues');
    await button('New queue').click();
    await page.getByRole('dialog').getByRole('textbox').fill(name);
    await page.getByRole('dialog').getByRole('combobox').selectOption(policy);
    await button('Create').click();
    await button('No changes').waitFor();
    const { settings } = await callApi('GET', `/queues/${name}`);
    await callApi('DELETE', `/queues/${name}`);
    return [settings.exhausted, settings.max_retries, settings.failed_history_s];
  };
  assert.deepEqual(await create('made-1', 'retries'), ['bury', 3, undefined]);
  assert.deepEqual(await create('made-2', 'tube'), ['bury', null, undefined]);
});

// Contains every kind of character that is valid in a tube name.
const TUBE = 'old/tube+1;2.$_(x)-y';

browserTest('every node shows the same queues, plain tubes too, and each of their pages opens', async () => {
  await sendCommands(beanstalkd, `use ${TUBE}\r\n${put('a job')}`, 2);
  await callApi('PUT', '/queues/new-queue', {});
  await send('new-queue', 3, (i) => ({ body: i, key: 'ann' }));
  for (const node of nodes) {
    await visit('queues', node);
    const row = page.getByRole('row', { name: TUBE });
    await row.getByText('tube', { exact: true }).waitFor();
    await page.getByRole('row', { name: 'new-queue' }).getByRole('link', { name: '3', exact: true }).click();
    await page.getByRole('link', { name: /^msg_/ }).first().waitFor();
  }
  await link('Overview').last().click();
  await page.locator('.uplot canvas').first().waitFor();
  await link('Keys').click();
  await page.getByRole('row', { name: 'ann' }).waitFor();
  await link('Settings').click();
  await page.getByLabel('Maximum retries').waitFor();
  await link('Cluster').click();
  await shows('Can tolerate one node failure.');
  await visit(`queues/${encodeURIComponent(TUBE)}/messages`);
  await page.getByRole('link', { name: /^msg_/ }).click();
  await shows('a job');
});

browserTest('JSON of any shape is shown as it was written', async () => {
  await visit('queues');
  const wrong = await page.evaluate(async (url) => {
    const { exact, read } = await import(url);
    let seed = 7;
    const draw = (/** @type {number} */ n) => (seed = (seed * 48_271) % 2_147_483_647) % n;
    const texts = ['"body"', '"a\\"b"', '"\\\\"', '"{[:,"', '""', '"é\\u0000"'];
    const space = () => ['', ' ', '\n\t'][draw(3)];
    const words = ['1e400', '-0', '123456789012345678901234567890', '1.10', 'true', 'null'];
    /** @type {(depth: number) => string} */
    const make = (depth) => {
      const kind = draw(depth > 4 ? 2 : 4);
      if (kind === 0) return texts[draw(texts.length)];
      if (kind === 1) return words[draw(words.length)];
      const parts = Array.from(
        { length: draw(4) },
        () => (kind === 2 ? '' : `${texts[draw(texts.length)]}${space()}:`) + space() + make(depth + 1) + space(),
      );
      return kind === 2 ? `[${parts.join(',')}]` : `{${parts.join(',')}}`;
    };
    for (let i = 0; i < 3_000; i++) {
      const json = make(0);
      const [message] = JSON.parse(
        exact(`{"messages":[{"id":"body","body": ${json},"labels":{"body":"x"}}]}`, 3),
      ).messages;
      const isSame = message.body === json && message.labels.body === 'x' && read(json);
      if (!isSame) return json;
    }
    return undefined;
  }, `${nodes[0]}/dashboard/json.js`);
  assert.equal(wrong, undefined);
});

browserTest('user input is rendered as text', async () => {
  const nasty = '<img src=x onerror=alert(1)><script>alert(2)</script>';
  await callApi('PUT', '/queues/markup', { max_retries: 0, exhausted: 'bury' });
  await send('markup', 1, () => ({ body: { [nasty]: nasty }, key: nasty, labels: { '<b>': '<i onclick=alert(3)>' } }));
  await visit('queues/markup/messages');
  await shows('<i onclick=alert(3)>');
  await link('Keys').click();
  await link(nasty).waitFor();
  const [{ lease_id: lease }] = (await callApi('POST', '/queues/markup/pull', {})).messages;
  await visit('busy');
  await link(nasty).waitFor();
  await callApi('POST', '/queues/markup/settle', { fail: [{ lease_id: lease, error: nasty }] });
  await visit('queues/markup/messages?state=dead');
  await page.locator('.error', { hasText: nasty }).waitFor();
  await page.getByRole('link', { name: /^msg_/ }).click();
  await page.locator('.json', { hasText: nasty }).waitFor();
  await visit(
    `queues/${encodeURIComponent(nasty)}/messages/${encodeURIComponent(nasty)}?state=${encodeURIComponent(nasty)}`,
  );
  await page.locator('h1', { hasText: nasty }).waitFor();
  assert.equal(await page.locator('img[src=x], main script, main b, main i').count(), 0);
});

browserTest('the list of queues first shows the queues that need attention, and leads to the reason', async () => {
  await callApi('PUT', '/queues/ledger', {
    per_key: { ordered: true },
    retry_delay_s: 3_600,
    retry_delay_max_s: 3_600,
  });
  await send('ledger', 2, (i) => ({ body: i, key: '<b>ann</b>' }));
  await fail('ledger', 'deadlock');
  await visit('queues?prefix=ledger');
  const attention = page.getByRole('region', { name: 'Needs attention' });
  await attention.getByText(/blocked by key 1 waiting/).waitFor();
  await page.getByRole('row', { name: 'ledger' }).getByText('blocked by key').waitFor();
  await attention.getByRole('link', { name: 'ledger' }).click();
  await page.getByRole('heading', { name: 'ledger' }).waitFor();
  await shows(/Key "<b>ann<.b>" is blocked behind msg_\d+, which failed .deadlock./);
});

browserTest('dead letters count for their source, and one cause is retried in three clicks', async () => {
  await callApi('PUT', '/queues/billing-failed', {});
  await callApi('PUT', '/queues/billing', { max_retries: 0, dead_letter_queue: 'billing-failed' });
  for (const error of ['card 1 declined', 'card 2 declined', 'no account']) {
    await send('billing', 7, (i) => ({ body: i }));
    await fail('billing', error);
  }
  await visit('queues?prefix=billing');
  const host = page.getByRole('row', { name: 'billing-failed' });
  await host.getByText('holds dead letters').waitFor();
  assert.equal(await host.locator('[data-label=ready]').textContent(), '0');
  await page.locator('[data-label=dead]').getByRole('link', { name: '21' }).first().click();
  const causes = page.getByRole('region', { name: 'Causes' }).getByRole('listitem');
  await causes.filter({ hasText: 'card # declined' }).getByRole('button', { name: 'Retry these' }).click();
  await button('Retry 14 jobs').click();
  await button('Close').click();
  await causes.filter({ hasText: 'card # declined' }).waitFor({ state: 'detached' });
  await link('no account').click();
  await link('no account ✕').waitFor();
  const { ready, dead } = await callApi('GET', '/queues/billing');
  assert.deepEqual({ ready, dead }, { ready: 14, dead: 7 });
});

browserTest('in-flight messages are listed with the longest-running first', async () => {
  for (const queue of ['slow', 'quick']) {
    await callApi('PUT', `/queues/${queue}`, {});
    await send(queue, 1, () => ({ body: queue, key: 'ann' }));
    await callApi('POST', `/queues/${queue}/pull`, { timeout_s: 600 });
  }
  await visit('queues', nodes[2]);
  await link('Running').click();
  // The list of queues also has rows, until the new page replaces it.
  const rows = page.locator('table.busy tbody tr');
  await rows.nth(1).waitFor();
  assert.match((await rows.allTextContents()).join(), /slow.*127\.0\.0\.1.*quick/);
  await rows.first().getByRole('link', { name: /^msg_/ }).click();
  await shows('"slow"');
  await shows(/^127\.0\.0\.1, for/);
});

browserTest('a schedule is previewed, created, run, paused, edited and deleted', async () => {
  await visit('schedules');
  await shows('No schedules yet');
  await button('New schedule').click();
  await page.getByLabel('Name').fill('report');
  await page.getByLabel('When').fill('0 9 * * MO');
  await shows(/invalid cron expression/i);
  await page.getByLabel('When').fill('0 9 * * MON');
  await page.getByLabel('Time zone').fill('Asia/Tokyo');
  await page.locator('small', { hasText: /^On Monday at 09:00$/ }).waitFor();
  await page.locator('.preview', { hasText: /Next: Mon.* 09:00 .in \d/ }).waitFor();
  await page.getByLabel('Queue', { exact: true }).fill('reports');
  await page.getByLabel('Job body').fill('{"kind": 12345678901234567890}');
  await button('Create').click();
  await button('Create queue reports').click();
  await shows(/^Created reports/);
  assert.equal((await callApi('GET', '/queues/reports')).settings.exhausted, 'bury');
  await button('Create').click();
  await shows(/^On Monday at 09:00, Asia.Tokyo/);
  await button('Run now report').click();
  await shows(/^Sent msg_\d+ to reports/);
  await button('Pause report').click();
  await shows('none while paused');
  await button('Edit… report').click();
  await page.getByLabel('When').fill('*/15 * * * *');
  await button('Save').click();
  // The form previews the same text, but only the row's version allows the next change.
  await page.locator('tbody', { hasText: 'Every 15 minutes' }).waitFor();
  await button('Resume report').click();
  await page.locator('tbody', { hasText: 'in 1' }).waitFor();
  const { schedules } = await callApi('GET', '/schedules');
  assert.deepEqual(
    schedules.map((/** @type {any} */ its) => [its.name, its.queue, its.cron, its.paused]),
    [['report', 'reports', '*/15 * * * *', false]],
  );
  await link('reports').click();
  await link('Jobs').click();
  await shows('{"kind": 12345678901234567890}');
  await link('Schedules').click();
  await button('Remove… report').click();
  await button('Remove').click();
  await shows('No schedules yet');
});

browserTest('a cron expression is described in words where possible', async () => {
  const script = readFileSync('crates/http/dashboard/cron.js', 'utf8');
  const { inWords } = await import(`data:text/javascript,${encodeURIComponent(script)}`);
  const all = [
    '30 9 * * MON-FRI',
    '@daily',
    '*/5 8-17 * * *',
    '0 0 1 * MON',
    '0 12 * * 0,6',
    '0 6 3 jan,jul *',
    '0 */6 * * *',
    '7 * * * *',
  ];
  const none = ['0 0 L * *', '0 0 * * MON#1', '*/7 * * * *', '0 0 1-31 * MON', '60 * * * *', '* * * *', ''];
  const words = [
    'Monday to Friday at 09:30',
    'Every day at 00:00',
    'Every 5 minutes from 08:00 to 17:59',
    'On the 1st of each month and also on Monday at 00:00',
    'On Saturday and Sunday at 12:00',
    'On the 3rd of January and July at 06:00',
    'Every day at 00:00, 06:00, 12:00 and 18:00',
    'Every hour at :07',
  ];
  assert.deepEqual([all.map(inWords), none.filter(inWords)], [words, []]);
});

browserTest('webhooks are signed with a secret that is shown once', async () => {
  /** @type {{id: string, at: string, signature: string, body: string}[]} */
  const received = [];
  let status = 204;
  const receiver = createServer((request, response) => {
    let body = '';
    request.on('data', (part) => (body += part));
    request.on('end', () => {
      const [id, at, signature] = ['id', 'timestamp', 'signature'].map((name) =>
        String(request.headers[`webhook-${name}`]),
      );
      received.push({ id, at, signature, body });
      response.writeHead(status, { connection: 'close' }).end();
    });
  });
  await new Promise((resolve) => receiver.listen(0, '127.0.0.1', () => resolve(undefined)));
  try {
    const { port } = /** @type {import('node:net').AddressInfo} */ (receiver.address());
    await callApi('PUT', '/queues/hooks', {});
    await send('hooks', 1, () => ({ body: { order: 17 } }));
    await visit('queues/hooks/settings');
    await expandSettings(page);
    await button('Add webhook…').click();
    await page.getByRole('textbox', { name: /^URL/ }).fill('http://10.1.1.1/');
    await button('Save webhook').click();
    await shows(/network.* push_allow/);
    await page.getByRole('textbox', { name: /^URL/ }).fill(`http://127.0.0.1:${port}/<b>in</b>`);
    await button('Save webhook').click();
    const secret = (await page.locator('.secret').textContent()) ?? '';
    await button('Done').click();
    await until(() => received.length === 1);
    const [{ id, at, signature, body }] = received;
    const key = Buffer.from(secret.replace('whsec_', ''), 'base64');
    const own = createHmac('sha256', key).update(`${id}.${at}.${body}`).digest('base64');
    assert.deepEqual([body, signature], ['{"order":17}', `v1,${own}`]);
    status = 410;
    await send('hooks', 1, () => ({ body: 2 }));
    await shows(/the receiver responded with 410 Gone/);
    await link('Overview').last().click();
    await shows(/Delivery has stopped/);
    await link('Change consumer').click();
    status = 204;
    await button('Resume delivery').click();
    await button('Resume delivery').waitFor({ state: 'detached' });
    await until(() => received.length === 3);
    await button('Edit webhook…').click();
    await button('Save webhook').click();
    await shows(/The secret is unchanged; use “Rotate secret…”/);
    await button('Rotate secret…').click();
    await button('Rotate secret').click();
    await page.locator('.secret', { hasText: 'whsec_' }).waitFor();
    assert.notEqual(await page.locator('.secret').textContent(), secret);
    await button('Done').click();
    await button('Remove consumer…').click();
    await button('Remove consumer').click();
    await shows(/^Workers pull jobs/);
    assert.equal((await callApi('GET', '/queues/hooks')).consumer, undefined);
  } finally {
    receiver.close();
  }
});

browserTest('a webhook moves to another origin only without its headers', async () => {
  await callApi('PUT', '/queues/moving', {});
  await callApi('PUT', '/queues/moving/consumer', { kind: 'url', url: 'http://127.0.0.1:1/', headers: { key: 'a' } });
  await visit('queues/moving/settings');
  await button('Edit webhook…').click();
  await page.getByRole('textbox', { name: /^URL/ }).fill('http://127.0.0.1:2/');
  await button('Save webhook').click();
  await shows(/would be sent to/);
  await page.getByLabel('Remove the custom headers (key)').check();
  await button('Save webhook').click();
  await page.getByRole('dialog').waitFor({ state: 'detached' });
  const { consumer } = await callApi('GET', '/queues/moving');
  assert.deepEqual([consumer.url, consumer.headers], ['http://127.0.0.1:2/', undefined]);
  await callApi('DELETE', '/queues/moving');
});

browserTest('every page shows when webhooks and schedules are paused, and can resume them', async () => {
  await callApi('POST', '/outgoing/pause');
  await visit('queues');
  await shows('Webhooks and schedules are paused.');
  await button('Resume webhooks and schedules').click();
  await button('Resume webhooks and schedules').waitFor({ state: 'detached' });
  assert.deepEqual(await callApi('GET', '/outgoing'), { state: 'on' });
});

browserTest('every page is accessible in dark and light mode, on a phone, and with a screen reader', async () => {
  const axe = readFileSync(require.resolve('axe-core/axe.min.js'), 'utf8');
  await callApi('PUT', '/queues/fit', { max_retries: 0, exhausted: 'bury', history_s: 3_600 });
  await send('fit', 3, () => ({ body: { order: 7 }, key: 'ann', labels: { kind: 'welcome' } }));
  await fail('fit', 'no such order');
  await send('fit', 1, () => ({ body: { task: 'ship' } }));
  const [job] = (await callApi('POST', '/queues/fit/pull', {})).messages;
  await callApi('POST', '/queues/fit/settle', { ack: [job.lease_id] });
  await callApi('POST', `/queues/fit/messages/${job.id}/report`, { error: 'no carrier' });
  await send('fit', 1, () => ({ body: 1 }));
  await callApi('POST', '/queues/fit/pull', { timeout_s: 600 });
  await callApi('PUT', '/schedules/fit', { cron: '0 9 * * MON-FRI', queue: 'fit' });
  const { messages } = await callApi('GET', '/queues/fit/dead-letters');
  const of = [
    '',
    '/messages?state=failed',
    '/messages?state=dead',
    '/messages?state=in_flight',
    `/messages/${messages[0].id}`,
    '/search',
    '/keys',
    '/settings',
  ];
  const pages = [
    '',
    'failed',
    'find?q=fit',
    'queues',
    'busy',
    'busy/workers',
    'schedules',
    'cluster',
    ...of.map((its) => `queues/fit${its}`),
  ];
  /** @type {string[]} */
  const found = [];
  const check = async (/** @type {string} */ what, /** @type {object} */ rules) => {
    const options = { resultTypes: ['violations'], ...rules };
    const { violations } = await page.evaluate((its) => /** @type {any} */ (window).axe.run(its), options);
    for (const { id, nodes: places } of violations) {
      found.push(`${what}: ${id} at ${places[0].html}`);
    }
    const width = await page.evaluate(() => document.documentElement.scrollWidth - innerWidth);
    if (width > 0) found.push(`${what}: ${width} pixels too wide`);
  };
  await visit('queues');
  await page.evaluate(axe);
  await page.emulateMedia({ colorScheme: 'dark' });
  await page.setViewportSize({ width: 360, height: 740 });
  for (const path of pages) {
    await visit(path);
    await page.locator('tbody tr, .uplot canvas, .settings, .json, .causes').first().waitFor();
    if (path.endsWith('settings')) await expandSettings(page);
    await check(`${path}, dark`, {});
    const labels = await page.locator('h1, h2, a, button, th, label, summary, .tile').allInnerTexts();
    assert.doesNotMatch(labels.join('\n'), /\bmessages?\b/i, `${path} must say "job"`);
  }
  await page.emulateMedia({ colorScheme: 'light' });
  await page.setViewportSize({ width: 1180, height: 740 });
  for (const path of ['', 'queues/fit/messages?state=dead', 'queues/fit/settings', 'schedules']) {
    await visit(path);
    await page.locator('tbody tr, .settings').first().waitFor();
    await check(`${path}, light`, { runOnly: ['color-contrast'] });
  }
  await button('New schedule').click();
  await check('new schedule', {});
  await callApi('POST', '/queues/fit/failed-jobs/dismiss', { all: true });
  assert.deepEqual(found, []);
  await callApi('DELETE', '/schedules/fit');
});

browserTest('a dead letter is found, read and retried with the keyboard alone', async () => {
  await callApi('PUT', '/queues/letters', { max_retries: 0, exhausted: 'bury' });
  await send('letters', 1, () => ({ body: { order: 7 } }));
  await fail('letters', 'no such order');
  await visit('queues/letters');
  await link('Jobs').waitFor();
  /** @param {string} name */
  const press = async (name) => {
    for (let i = 0; i < 60; i++) {
      await page.keyboard.press('Tab');
      const focused = await page.evaluate(() => document.activeElement?.textContent?.trim());
      if (focused === name) return page.keyboard.press('Enter');
    }
    throw new Error(`Tab does not reach ${name}`);
  };
  await press('Jobs');
  await shows('no such order');
  await press('Retry…');
  await page.getByRole('heading', { name: 'Retry 1 job in letters' }).waitFor();
  await press('Retry 1 job');
  await page.getByRole('heading', { name: 'Retried 1 job' }).waitFor();
  await page.keyboard.press('Enter');
  await shows('No dead letters');
  assert.equal((await callApi('GET', '/queues/letters')).ready, 1);
});

browserTest('a user can find the failing queue, its error, and the result of a retry', async () => {
  await callApi('PUT', '/queues/patients-dead', {});
  await callApi('PUT', '/queues/patients', { max_retries: 0, dead_letter_queue: 'patients-dead' });
  await send('patients', 80, (i) => ({ body: i }));
  await fail('patients', 'no such doctor');
  await visit('queues');
  await page.getByLabel('Sort').selectOption('most failures first');
  await page
    .getByRole('row')
    .nth(1)
    .locator('[data-label="failed attempts"]')
    .getByRole('link', { name: '80' })
    .click();
  await shows('no such doctor');
  await button('Retry…').click();
  await button('Retry 80 jobs').click();
  await shows('Remaining: 80.');
  const { messages } = await callApi('POST', '/queues/patients/pull', { max: 80 });
  await callApi('POST', '/queues/patients/settle', {
    ack: messages.map((/** @type {any} */ message) => message.lease_id),
  });
  await shows(/patients has finished 80 jobs with 0 failed attempts. Remaining: 0/);
});

browserTest('dead letters move from a dead-letter queue back to their source', async () => {
  await callApi('PUT', '/queues/morgue', {});
  await callApi('PUT', '/queues/ward', { max_retries: 0, dead_letter_queue: 'morgue' });
  await send('ward', 30, (i) => ({ body: i }));
  await fail('ward', 'too late');
  await send('morgue', 1, () => ({ body: 'born here' }));
  await visit('queues/morgue/messages?state=ready');
  await button('Redrive…').click();
  await button('Redrive 31 jobs').click();
  await page.getByRole('heading', { name: 'Redrove 30 jobs' }).waitFor();
  await shows('Skipped 1 job');
  await button('Close').click();
  assert.deepEqual(
    [(await callApi('GET', '/queues/ward')).ready, (await callApi('GET', '/queues/morgue')).ready],
    [30, 1],
  );
});

browserTest('only what was counted is deleted, and only what matches the filter', async () => {
  await callApi('PUT', '/queues/bulk', {});
  await send('bulk', 700, (i) => ({ body: i, labels: { kind: i % 2 ? 'odd' : 'even' } }));
  await visit('queues/bulk/messages?state=ready');
  await page.getByLabel('Label').fill('kind=odd');
  await page.keyboard.press('Enter');
  await link('kind=odd ✕').waitFor();
  await page.getByRole('link', { name: /^msg_/ }).first().click();
  await page.getByRole('heading', { name: /^msg_/ }).waitFor();
  await page.goBack();
  await link('kind=odd ✕').waitFor();
  await button('Delete…').click();
  await page.getByRole('heading', { name: 'Delete 350 jobs in bulk' }).waitFor();
  await send('bulk', 1, () => ({ body: 'late', labels: { kind: 'odd' } }));
  assert.equal(await button('Delete 350 jobs').isDisabled(), true, 'the name is not typed yet');
  await page.getByLabel('Type bulk to confirm').fill('bulk');
  await button('Delete 350 jobs').click();
  await page.getByRole('heading', { name: 'Deleted 350 jobs' }).waitFor();
  await button('Close').click();
  await shows('"late"');
  assert.equal((await callApi('GET', '/queues/bulk')).ready, 351);
});

browserTest('long numbers and long bodies stay exact, also in an edited copy', async () => {
  await callApi('PUT', '/queues/exact', {});
  await send('exact', 1, () => ({ body: 'x'.repeat(131_000) }));
  await visit('queues/exact');
  await button('Send a job').click();
  await page.getByLabel('Body').fill('{"id": 12345678901234567890123, "price": 1.10}');
  await button('Send').click();
  await link('Jobs').click();
  await shows('131 KB; open the job to view it');
  await page.getByRole('link', { name: /^msg_/ }).nth(1).click();
  await shows('12345678901234567890123');
  await button('Edit and send…').click();
  await page.getByLabel('Labels').fill('copy=yes');
  await button('Send').click();
  await visit('queues/exact/messages?state=ready&label.copy=yes');
  await shows('"id": 12345678901234567890123');
  await shows('1.10');
  await visit('queues/exact/messages');
  await page.getByRole('link', { name: /^msg_/ }).first().click();
  await button('Bytes').click();
  await shows('000000  22 78 78');
});

browserTest('a tube becomes a queue, and a stale form does not overwrite its settings', async () => {
  await sendCommands(beanstalkd, `use tube\r\n${put('one')}${put('two')}`, 3);
  await visit('queues/tube');
  await link('Settings').click();
  await button('Convert with retries').click();
  await page.getByLabel('Maximum retries').fill('7');
  await page.getByLabel('Dead-letter queue').fill('tube-dead');
  await button('Save 2 changes').click();
  await button('Create queue tube-dead').click();
  await button('Save 2 changes').click();
  await button('No changes').waitFor();
  const { settings, ready } = await callApi('GET', '/queues/tube');
  assert.deepEqual([settings.max_retries, settings.dead_letter_queue, ready], [7, 'tube-dead', 2]);
  assert.equal((await callApi('GET', '/queues/tube-dead')).settings.exhausted, 'bury');
  await page.getByLabel('Initial backoff').fill('1 min');
  await callApi('PATCH', '/queues/tube', { retry_delay_s: 9 });
  await button('Save 1 change').click();
  await shows(/The settings have changed since/);
  assert.equal((await callApi('GET', '/queues/tube')).settings.retry_delay_s, 9);
  await button('Reload and discard my changes').click();
  await page.waitForFunction(
    () => /** @type {HTMLInputElement} */ (document.querySelector('[name=retry_delay_s]')).value === '9 s',
  );
});

browserTest('a retention that discards messages is saved only after a confirmation', async () => {
  await callApi('PUT', '/queues/backlog', {});
  await send('backlog', 5, (i) => ({ body: i }));
  await visit('queues/backlog/settings');
  await expandSettings(page);
  await page.getByLabel('Retention').fill('50 s');
  await button('Save 1 change').click();
  await shows(/discards 5 jobs/);
  await button('Cancel').click();
  assert.equal((await callApi('GET', '/queues/backlog')).settings.retention_s, null);
  await button('Save 1 change').click();
  await button('Save and discard').click();
  await button('No changes').waitFor();
  assert.equal((await callApi('GET', '/queues/backlog')).settings.retention_s, 50);
});

browserTest('keys from the body and limits per key are editable, and the keys say why they wait', async () => {
  await callApi('PUT', '/queues/tenants', {});
  await visit('queues/tenants/settings');
  await expandSettings(page);
  await page.locator('[name="from_body.key"]').fill('/tenant');
  await page.locator('[name="from_body.labels"]').fill('job=/a=b');
  await page.locator('[name="from_body.dedup.id"]').fill('*');
  await page.getByLabel('Deliveries per key and period').fill('1');
  await page.getByLabel('Period per key').fill('1 h');
  await button('Save 5 changes').click();
  await button('No changes').waitFor();
  const { settings } = await callApi('GET', '/queues/tenants');
  assert.deepEqual(settings.from_body, {
    key: ['/tenant'],
    labels: { job: '/a=b' },
    dedup: { id: [''], mode: 'latest' },
  });
  await send('tenants', 3, (i) => ({ body: { tenant: 'ann', i } }));
  await callApi('POST', '/queues/tenants/pull', {});
  await visit('queues/tenants/keys');
  await link('Sort by backlog').click();
  await link('Sort by name').waitFor();
  await shows(/at its rate limit/);
});

browserTest('the outage grace period is editable, and a schedule without its queue shows an error', async () => {
  await callApi('PUT', '/queues/graceful', {});
  await callApi('PUT', '/queues/graceful/consumer', { kind: 'url', url: 'http://127.0.0.1:1/unused' });
  await visit('queues/graceful/settings');
  await button('Edit webhook…').click();
  await page.getByLabel('Outage grace period').fill('10 min');
  await button('Save webhook').click();
  await page.getByRole('dialog').waitFor({ state: 'detached' });
  assert.equal((await callApi('GET', '/queues/graceful')).consumer.outage_grace_s, 600);
  await callApi('PUT', '/schedules/orphan', { cron: '0 0 29 2 *', queue: 'graceful' });
  await callApi('DELETE', '/queues/graceful');
  await visit('schedules');
  await shows(/^failing$/);
  await callApi('DELETE', '/schedules/orphan');
});

browserTest('a queue is paused, resumed, and deleted with its messages only after its name is typed', async () => {
  await callApi('PUT', '/queues/short', {});
  await send('short', 20, (i) => ({ body: i }));
  await visit('queues/short');
  await button('Pause').click();
  await page.getByLabel('Duration').fill('5 min');
  await page.getByRole('dialog').getByRole('button', { name: 'Pause' }).click();
  await shows(/^paused for [45] min/);
  await button('Resume').click();
  await button('Pause').waitFor();
  await link('Settings').click();
  await button('Delete queue…').click();
  await shows('20 jobs');
  await page.getByLabel('Type short to confirm').fill('shor');
  assert.equal(await button('Delete').isDisabled(), true);
  await page.getByLabel('Type short to confirm').fill('short');
  await button('Delete').click();
  await page.getByRole('heading', { name: 'Queues' }).waitFor();
  await assert.rejects(callApi('GET', '/queues/short'), /queue_not_found/);
});

browserTest('a long queue is deleted in as many requests as it takes', async () => {
  await callApi('PUT', '/queues/long', {});
  await send('long', 2, (i) => ({ body: i }));
  // Simulates a large queue, of which each request deletes only a part.
  /** @type {(string | null)[]} */
  const selections = [];
  let first = '';
  await page.route('**/v1/queues/long?selection=*', async (route) => {
    const url = new URL(route.request().url());
    const selection = url.searchParams.get('selection');
    first ||= selection ?? '';
    selections.push(selection);
    const rest = selections.length < 12 ? `rest-${selections.length}` : first;
    if (selections.length < 13) {
      const json = {
        status: 409,
        code: 'not_empty',
        title: 'Queue is not empty',
        detail: 'some are left',
        selection: rest,
      };
      return route.fulfill({ status: 409, contentType: 'application/problem+json', json });
    }
    return route.continue();
  });
  await visit('queues/long');
  await link('Settings').click();
  await button('Delete queue…').click();
  await page.getByLabel('Type long to confirm').fill('long');
  await button('Delete').click();
  await page.getByRole('heading', { name: 'Queues' }).waitFor();
  const rests = Array.from({ length: 11 }, (_, i) => `rest-${i + 1}`);
  assert.deepEqual(selections, [first, ...rests, first]);
  await assert.rejects(callApi('GET', '/queues/long'), /queue_not_found/);
});

onCallTests(browserTest, nodes, beanstalkd);
triageTests(browserTest, nodes);
nameTests(browserTest, nodes, beanstalkd);
failedJobTests(browserTest, nodes, beanstalkd);
overviewTests(browserTest, nodes, beanstalkd);
sessionTests(browserTest, nodes);
failedPageTests(browserTest, nodes, beanstalkd);
oddInputTests(browserTest, nodes, beanstalkd);

browserTest('a token is requested, survives a reload, and determines which buttons are shown', async () => {
  await callApi('PUT', '/queues/guarded', {});
  await send('guarded', 1, () => ({ body: 1 }));
  // The node requires no token, so the test mocks authentication.
  await page.route('**/v1/**', async (route) => {
    const request = route.request();
    const problem = (/** @type {number} */ status, /** @type {string} */ code) =>
      route.fulfill({
        status,
        contentType: 'application/problem+json',
        json: { status, code, title: code, detail: 'says the test' },
      });
    if (request.headers().authorization !== 'Bearer trl_1_viewer') return problem(401, 'no_token');
    return request.method() === 'GET' ? route.continue() : problem(403, 'not_allowed');
  });
  await visit('queues/guarded');
  await page.getByLabel('API token').fill('trl_1_viewer');
  await button('Sign in').click();
  // A denied move may concern the destination queue, so it must not hide this queue's buttons.
  await link('Jobs').click();
  await page.getByLabel(/^Select msg_/).check();
  await button('Move…').click();
  await page.getByLabel('Destination queue').fill('elsewhere');
  await button('Move 1 job').click();
  await shows('says the test');
  await button('Cancel').click();
  await button('Move…').waitFor();
  await button('Pause').click();
  await page.getByRole('dialog').getByRole('button', { name: 'Pause' }).click();
  await shows('says the test');
  await button('Cancel').click();
  await button('Pause').waitFor({ state: 'detached' });
  await page.reload();
  await page.getByRole('heading', { name: 'guarded' }).waitFor();
});

browserTest('10,000 tubes cost no more than 50', async () => {
  const tubes = Array.from({ length: 10_000 }, (_, i) => `use many-${i}\r\n${put('x')}`);
  await sendCommands(beanstalkd, tubes.join(''), 20_000);
  await visit('queues');
  await shows(/^10,\d{3} in all/);
  const begin = Date.now();
  await page.reload();
  await page.locator('tbody tr').nth(49).waitFor();
  console.log(`the list of 10,000 tubes is there after ${Date.now() - begin} ms`);
  await link('Next page').click();
  await link('First page').waitFor();
  await page.getByLabel('Name contains').fill('many-9999');
  await page.keyboard.press('Enter');
  await page.waitForFunction(() => document.querySelectorAll('tbody tr').length === 1);
});

browserTest('when its node dies, the page reports it and links to the other nodes', async () => {
  await callApi('PUT', '/queues/steady', {});
  await visit('queues/steady', nodes[2]);
  await page.getByRole('heading', { name: 'steady' }).waitFor();
  await shows('trellis-2');
  process.kill(pids[2], 'SIGKILL');
  await shows('trellis-2 is not responding.');
  await button(/Offline/).waitFor();
  await page.getByRole('alert').getByRole('link', { name: 'trellis-0' }).click();
  await page.waitForURL(`${nodes[0]}/#/queues/steady`);
  await page.getByRole('heading', { name: 'steady' }).waitFor();
  await button('Pause').waitFor();
  await page.locator('.marked', { hasText: 'Cluster' }).waitFor();
  await visit('');
  await page.locator('.attention li', { hasText: /trellis-2.*unreachable/ }).waitFor();
});
