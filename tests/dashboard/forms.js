// A form changes one thing, reports what the server has stored, and shows a refusal in its own words.

const assert = require('node:assert/strict');
const { isDeepStrictEqual } = require('node:util');
const { expandSettings } = require('./browser.js');
const { CONVERTED, put, sendCommands } = require('./clients.js');
const { browserTest } = require('./harness.js');
const { button, callApi, click, readQueue, send, settle, shows, visit } = require('./steps.js');

/** @typedef {import('playwright-core').Page} Page */

const beanstalkd = process.env.BEANSTALKD ?? '';
const HOOK = 'http://127.0.0.1:1/a';

/** The text to enter in the fields for which neither a number nor a duration will do. @type {Record<string, string>} */
const ENTRIES = {
  history_bytes: '2 GiB',
  max_bytes: '7 MB',
  dead_letter_queue: 'f-dlq',
  'from_body.key': '/b',
  'from_body.labels': 'b=/b',
  'from_body.dedup.id': '/b',
};

/** Settings in which every field has an effect. */
const COMBINED = {
  history_s: 60,
  failed_history_s: 120,
  rate: { starts: 5 },
  per_key: { rate: { starts: 5 } },
  from_body: { dedup: { id: ['/a'] } },
};

/** @param {import('playwright-core').Locator} field @param {string} path */
async function change(field, path) {
  const type = await field.evaluate((/** @type {HTMLInputElement} */ input) => input.type);
  if (type === 'checkbox') await field.check();
  else if (type === 'select-one') await field.selectOption({ index: 1 });
  else await field.fill(ENTRIES[path] ?? (type === 'number' ? '7' : '7 min'));
}

/** The value at a dotted path, or null if it is not set. @param {any} settings @param {string} path */
const valueAt = (settings, path) => path.split('.').reduce((parent, part) => parent?.[part], settings) || null;

for (const [title, settings] of Object.entries({ default: {}, combined: COMBINED })) {
  browserTest(`the notice for each field alone names what was stored, with ${title} settings`, async (page) => {
    await callApi('PUT', '/queues/f-dlq', {});
    await visit(page, 'queues/f-dlq/settings');
    await expandSettings(page);
    const labels = await page
      .locator('.settings label')
      .evaluateAll((all) =>
        all.map((label) => [
          label.querySelector('[name]')?.getAttribute('name') ?? '',
          (label.querySelector('span') ?? label).textContent.trim(),
        ]),
      );
    assert.ok(labels.length > 25);
    const refused = [];
    for (const [i, [path]] of labels.entries()) {
      const name = `f-${title}-${i}`;
      const before = (await callApi('PUT', `/queues/${name}`, settings)).settings;
      await visit(page, `queues/${name}/settings`);
      await page.getByRole('heading', { name, exact: true }).waitFor();
      await expandSettings(page);
      await change(page.locator(`[name="${path}"]`), path);
      await click(page, 'Save 1 change');
      if (path === 'exhausted') await click(page, 'Save and discard');
      const said = await page.locator(`.bar .fault, .said:has-text("of ${name}:")`).innerText();
      const after = (await readQueue(name)).settings;
      const stored = labels.filter(([other]) => !isDeepStrictEqual(valueAt(before, other), valueAt(after, other)));
      if (stored.length === 0) {
        assert.match(said, /^Nothing was changed: “.+” applies only together with “.+”/);
        refused.push(path);
        continue;
      }
      // The form shows the default mode even without deduplication.
      const shown = stored.filter(([other]) => other !== 'from_body.dedup.mode' || other === path);
      const names = shown.map(([, label]) => `“${label}”`).join(', ');
      assert.equal(said, `Updated ${shown.length} setting${shown.length > 1 ? 's' : ''} of ${name}: ${names}`);
      if (title === 'combined') assert.deepEqual(stored, [labels[i]]);
    }
    assert.equal(refused.length, title === 'default' ? 6 : 0, refused.join());
  });
}

/** Waits for a refusal, which must be on the screen. @param {Page} page @param {RegExp} hasText */
async function refusal(page, hasText) {
  const box = await page.locator('.fault', { hasText }).boundingBox();
  assert.ok(box && box.y >= 0 && box.y + box.height <= (page.viewportSize()?.height ?? 0), JSON.stringify(box));
}

browserTest('a refusal of settings is on the screen, and names the field by its label', async (page) => {
  for (const [width, height] of [
    [1280, 800],
    [360, 640],
  ]) {
    const name = `f-refused-${width}`;
    await callApi('PUT', `/queues/${name}`, {});
    await page.setViewportSize({ width, height });
    await visit(page, `queues/${name}/settings`);
    await page.getByRole('heading', { name, exact: true }).waitFor();
    await expandSettings(page);
    await page.getByLabel('Maximum backoff').fill('9999 d');
    await click(page, 'Save 1 change');
    await refusal(page, /“Maximum backoff” must be between 0 s and/);
    await click(page, 'Undo');
    await page.getByLabel('Dead-letter queue').fill('f-absent');
    await click(page, 'Save 1 change');
    await refusal(page, /does not exist, or is a plain tube/);
    await callApi('PATCH', `/queues/${name}`, { max_retries: 9 });
    await refusal(page, /The settings have changed/);
  }
});

browserTest(
  'a name that is taken, a pause of 0 and the deletion of a queue in use are refused plainly',
  async (page) => {
    await callApi('PUT', '/queues/f-used', {});
    await callApi('PUT', '/queues/f-user', { dead_letter_queue: 'f-used' });
    await visit(page, 'queues');
    await click(page, 'New queue');
    await page.getByRole('dialog').getByRole('textbox').fill('f-used');
    await click(page, 'Create');
    await refusal(page, /^Nothing was changed: A queue named f-used already exists/);
    await visit(page, 'queues/f-used/settings');
    await click(page, 'Delete queue…');
    await refusal(page, /f-used is the dead-letter queue of f-user/);
    await click(page, 'Cancel', 'Pause');
    await page.getByLabel('Duration').fill('0');
    await click(page, 'Pause');
    await refusal(page, /“Duration” must be between 1 s and/);
  },
);

browserTest('jobs are moved to a new name after the form has created it', async (page) => {
  await callApi('PUT', '/queues/f-mails', {});
  await send('f-mails');
  await visit(page, 'queues/f-mails/messages');
  await click(page, 'Move…');
  await page.getByLabel('Destination queue').fill('f-mail');
  await click(page, 'Move 1 job');
  await refusal(page, /f-mail is neither a queue nor a tube in use. Did you mean f-mails/);
  await click(page, 'Create queue f-mail');
  await shows(page, 'Created f-mail');
  await page.keyboard.press('Enter');
  await click(page, 'Close');
  assert.equal((await readQueue('f-mail')).ready, 1);
});

browserTest('a form converts a tube as the API does', async (page) => {
  await sendCommands(beanstalkd, `use f-tube\r\n${put('x')}use f-model\r\n${put('x')}`, 4);
  await callApi('POST', '/queues/f-model/convert');
  await visit(page, 'schedules');
  await click(page, 'New schedule');
  for (const [name, text] of Object.entries({ name: 'f-tube', cron: '0 0 29 2 *', queue: 'f-tube' }))
    await page.locator(`dialog [name=${name}]`).fill(text);
  await click(page, 'Create', 'Create queue f-tube');
  await shows(page, 'Created f-tube');
  assert.deepEqual((await readQueue('f-tube')).settings, (await readQueue('f-model')).settings);
});

browserTest('a webhook announces its limit, and sets it only once', async (page) => {
  await callApi('PUT', '/queues/f-hook', {});
  await visit(page, 'queues/f-hook/settings');
  await expandSettings(page);
  await click(page, 'Add webhook…');
  const announced = await page.getByText('This also sets “Maximum running jobs”').innerText();
  await page.getByLabel('URL').fill(HOOK);
  await click(page, 'Save webhook');
  await shows(page, /^whsec_/);
  assert.equal(await page.locator('dialog :focus').innerText(), 'Copy', 'Enter would dismiss the secret');
  await click(page, 'Done');
  assert.ok(announced.endsWith(` to ${(await readQueue('f-hook')).settings.concurrency}.`));
  await callApi('PATCH', '/queues/f-hook', { concurrency: null });
  await click(page, 'Edit webhook…');
  await page.getByLabel('Outage grace period').fill('1 h');
  await click(page, 'Save webhook');
  await shows(page, 'The secret is unchanged');
  assert.equal((await readQueue('f-hook')).settings.concurrency, null);
});

browserTest('a schedule whose webhook is removed says that nothing is delivered', async (page) => {
  await callApi('PUT', '/schedules/f-report', { cron: '0 0 29 2 *', url: HOOK, body: 1 });
  await visit(page, 'queues/schedule%2Ff-report/settings');
  await click(page, 'Remove consumer…');
  await shows(page, 'none would be delivered');
  await click(page, 'Remove consumer');
  await shows(page, 'Removed the consumer');
  await visit(page, 'schedules');
  await page.getByRole('row', { name: /f-report.*failing.*no run is delivered/ }).waitFor();
});

browserTest('a label from the body follows an edit, even if another label is added', async (page) => {
  await callApi('PUT', '/queues/f-copy', { ...CONVERTED, from_body: { labels: { user: '/user' } } });
  const id = await send('f-copy', { user: 'ann' });
  await settle('f-copy', 'ack');
  await visit(page, `queues/f-copy/messages/${id}`);
  await click(page, 'Edit and send…');
  await page.locator('dialog [name=body]').fill('{"user": "bob"}');
  await page.locator('dialog [name=labels]').fill('user=ann\nreason=typo');
  await click(page, 'Send');
  await shows(page, /^Sent msg_/);
  const [{ labels }] = (await callApi('GET', '/queues/f-copy/messages')).messages;
  assert.deepEqual(labels, { user: 'bob', reason: 'typo', resent_from: id });
});

browserTest('unsaved settings survive a look at another tab of the queue', async (page) => {
  await callApi('PUT', '/queues/f-draft', {});
  await visit(page, 'queues/f-draft/settings');
  await page.getByLabel('Maximum retries').fill('8');
  await page.getByRole('link', { name: 'Workers' }).click();
  await button(page, 'Save 1 change').waitFor({ state: 'detached' });
  await page.getByRole('link', { name: 'Settings' }).click();
  await click(page, 'Save 1 change');
  await shows(page, 'Updated 1 setting');
  assert.equal((await readQueue('f-draft')).settings.max_retries, 8);
});
