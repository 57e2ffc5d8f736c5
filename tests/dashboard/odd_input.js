// Tests of bodies that the API cannot embed exactly, and of names that browsers or shells misread.

const assert = require('node:assert/strict');
const { execFileSync } = require('node:child_process');
const { readFileSync } = require('node:fs');
const { showOnlyQueues } = require('./browser.js');
const { api, laravelJob, put, sendCommands } = require('./clients.js');

/** @typedef {import('playwright-core').Page} Page */

const HALF_PAIR = '{"text":"Thanks \\ud83d", "n":12345678901234567890}';
const REPLACED = { text: 'Thanks \ufffd' };

/**
 * @param {(name: string, run: (page: Page) => Promise<void>) => unknown} browserTest
 * @param {string[]} nodes
 * @param {string} beanstalkd
 */
function oddInputTests(browserTest, nodes, beanstalkd) {
  const callApi = api(nodes[1]);
  const button = (/** @type {Page} */ page, /** @type {string} */ name) =>
    page.getByRole('button', { name, exact: true });
  /** @type {(tube: string, body: string) => Promise<string>} */
  const putJob = async (tube, body) =>
    (await sendCommands(beanstalkd, `use ${tube}\r\n${put(body)}`, 2))[1].split(' ')[1];

  /** Answers GET requests with the node's present response, changed by `edit`. @param {Page} page @param {string} path @param {(json: any) => void} edit */
  async function mock(page, path, edit) {
    const json = await callApi('GET', path);
    edit(json);
    await page.route(`**/v1${path}`, (route) => route.fulfill({ json }));
  }

  browserTest('a body with half a surrogate pair is copied, downloaded and sent again exactly', async (page) => {
    const both = { body: REPLACED, body_base64: btoa(HALF_PAIR) };
    const labels = { note: ' padded ' };
    await callApi('PUT', '/queues/o-half', {});
    const [{ id }] = (await callApi('POST', '/queues/o-half/messages', { body_base64: both.body_base64, labels }))
      .messages;
    await mock(page, '/queues/o-half/messages?state=ready&limit=50', (json) => Object.assign(json.messages[0], both));
    await mock(page, `/messages/${id}`, (json) => Object.assign(json.message, both));
    await page.context().grantPermissions(['clipboard-read', 'clipboard-write']);
    await page.goto(`${nodes[0]}/#/queues/o-half/messages`);
    await page.getByLabel(`Select ${id}`).check();
    const [file] = await Promise.all([page.waitForEvent('download'), button(page, 'Download').click()]);
    const [saved] = JSON.parse(readFileSync(await file.path(), 'utf8')).messages;
    assert.deepEqual([saved.body, atob(saved.body_base64)], [undefined, HALF_PAIR]);

    await page.getByRole('link', { name: id, exact: true }).click();
    await page.locator('.json').getByText('Thanks \\ud83d').waitFor();
    await button(page, 'Copy').click();
    await page.getByText('Copied').waitFor();
    assert.equal(await page.evaluate(() => navigator.clipboard.readText()), HALF_PAIR);

    const edited = HALF_PAIR.replace('Thanks', 'Bye');
    for (const isEdited of [false, true]) {
      await button(page, 'Edit and send…').click();
      const field = page.getByRole('dialog').getByLabel(/^Body/);
      if (isEdited) await field.fill((await field.inputValue()).replace('Thanks', 'Bye'));
      await button(page, 'Send').click();
      await page.getByRole('dialog').waitFor({ state: 'detached' });
    }
    const { messages } = await callApi('GET', '/queues/o-half/messages?state=ready&encoding=base64');
    assert.deepEqual(
      messages.map((/** @type {any} */ message) => [atob(message.body_base64), message.labels]),
      [HALF_PAIR, HALF_PAIR, edited].map((body) => [body, labels]),
    );
  });

  browserTest('an edited copy keeps its line breaks, and a body that cannot be edited is explained', async (page) => {
    for (const [tube, original, copy, reason] of [
      ['o-crlf', '{"to":"ann",\r\n"n":1.10}\r\n', '{"to":"bob",\r\n"n":1.10}\r\n'],
      ['o-mixed', 'ann\r\n\n', 'ann\r\n\n', 'it mixes kinds of line breaks'],
      ['o-binary', 'ann\xff', 'ann\xff', 'it is not UTF-8 text'],
    ]) {
      const { id } = await callApi('POST', `/queues/${tube}/put`, { body_base64: btoa(original) });
      await page.goto(`${nodes[0]}/#/messages/${id}`);
      await page.getByRole('heading', { name: id }).waitFor();
      await button(page, 'Edit and send…').click();
      const field = page.getByRole('dialog').getByLabel(/^Body/);
      if (reason) await page.getByText(reason).waitFor();
      else await field.fill((await field.inputValue()).replace('ann', 'bob'));
      await button(page, 'Send').click();
      await page.getByRole('dialog').waitFor({ state: 'detached' });
      const { messages } = await callApi('GET', `/queues/${tube}/messages?state=ready&encoding=base64`);
      assert.deepEqual(
        messages.map((/** @type {any} */ job) => atob(job.body_base64)),
        [original, copy],
      );
    }
  });

  browserTest('a download says which jobs it lacks', async (page) => {
    const [kept, gone] = [await putJob('o-saved', '1\n'), await putJob('o-saved', '2')];
    await page.goto(`${nodes[0]}/#/queues/o-saved/messages`);
    await page.getByLabel('Select all on this page').check();
    await sendCommands(beanstalkd, `delete ${gone}\r\n`, 1);
    const [file] = await Promise.all([page.waitForEvent('download'), button(page, 'Download').click()]);
    const { messages } = JSON.parse(readFileSync(await file.path(), 'utf8'));
    assert.deepEqual(
      messages.map((/** @type {any} */ job) => [job.id, atob(job.body_base64)]),
      [[`msg_${kept}`, '1\n']],
    );
    await page.getByRole('dialog', { name: 'The file is incomplete' }).getByText(`msg_${gone}`).waitFor();
  });

  browserTest('removing a schedule deletes its runs, unless another schedule shares their queue', async (page) => {
    for (const name of ['o-shared', 'o-alone']) {
      await callApi('PUT', `/schedules/${name}`, { cron: '0 0 29 2 *', url: 'http://127.0.0.1:1/' });
      await callApi('POST', `/queues/schedule%2F${name}/pause`);
      await callApi('POST', `/schedules/${name}/run`);
    }
    await callApi('PUT', '/schedules/o-other', { cron: '0 0 29 2 *', queue: 'schedule/o-shared' });
    await page.goto(`${nodes[0]}/#/schedules`);
    for (const [name, result] of [
      ['o-shared', ', but not its runs: another schedule sends to their queue'],
      ['o-alone', ''],
    ]) {
      await button(page, `Remove… ${name}`).click();
      const dialog = page.getByRole('dialog', { name: `Remove ${name}` });
      await dialog.getByLabel('Also delete these runs').check();
      await dialog.getByRole('button', { name: 'Remove', exact: true }).click();
      await page.getByText(`Removed ${name}${result}`, { exact: true }).waitFor();
    }
    const { queues } = await callApi('GET', '/queues?prefix=schedule/o-');
    assert.deepEqual(
      queues.map((/** @type {any} */ queue) => [queue.name, queue.ready]),
      [['schedule/o-shared', 1]],
    );
    await callApi('DELETE', '/schedules/o-other');
  });

  browserTest('editing a schedule keeps its exact body and time', async (page) => {
    const at = '2099-01-01T09:00:30Z';
    const deep = '['.repeat(18_000) + ']'.repeat(18_000);
    const common = { at, queue: 'o-any', priority: 1, missed: 'once', paused: false, next: [at] };
    const schedules = [
      { ...common, name: 'o-half', body: REPLACED, body_base64: btoa(HALF_PAIR) },
      { ...common, name: 'o-deep', body: null, body_base64: btoa(deep) },
      { ...common, name: 'o-compact', body: { a: [1] } },
    ];
    await page.route('**/v1/schedules?*', (route) => route.fulfill({ json: { schedules } }));
    for (const json of schedules) await page.route(`**/v1/schedules/${json.name}`, (route) => route.fulfill({ json }));
    await page.goto(`${nodes[0]}/#/schedules`);
    for (const [name, body, suffix] of [
      ['o-half', HALF_PAIR],
      ['o-half', HALF_PAIR, ' '],
      ['o-deep', deep],
      ['o-compact', '{"a":[1]}'],
    ]) {
      await button(page, `Edit… ${name}`).click();
      const dialog = page.getByRole('dialog', { name: `Edit ${name}` });
      await dialog.getByLabel('Missed runs').selectOption('skip');
      const field = dialog.getByLabel('Job body');
      if (suffix) await field.fill((await field.inputValue()) + suffix);
      const [request] = await Promise.all([
        page.waitForRequest((its) => its.method() === 'PUT' && its.url().endsWith(name)),
        button(page, 'Save').click(),
      ]);
      const expected = `{"body":${body}${suffix ?? ''},"at":"${at}",`;
      assert.equal(request.postData()?.slice(0, expected.length), expected);
      await dialog.waitFor({ state: 'detached' });
    }
  });

  browserTest('tubes named . and .. are skipped with a notice, and hide no other queue', async (page) => {
    const ids = [];
    for (const tube of ['.', '..', '.other']) {
      const id = await putJob(tube, laravelJob('BesideDots', '1'));
      await sendCommands(beanstalkd, `reserve-job ${id}\r\nbury ${id} 0\r\n`, 3);
      ids.push(id);
    }
    await showOnlyQueues(page, '.');
    const main = page.getByRole('main');
    const found = { name: `msg_${ids[2]}`, exact: true };
    /** @type {[string, import('playwright-core').Locator, {name: string, exact?: boolean}][]} */
    const pages = [
      ['search?text=BesideDots', main, found],
      ['find?q=BesideDots', page.getByRole('region', { name: 'Body contains' }), found],
      ['', page.getByRole('region', { name: 'Jobs by name' }), { name: 'BesideDots' }],
      ['failed', main, { name: '1 buried job' }],
    ];
    for (const [path, scope, link] of pages) {
      // The pages have the same notice, so each starts from a blank one.
      await page.goto('about:blank');
      await page.goto(`${nodes[0]}/#/${path}`);
      await scope.getByRole('link', link).waitFor();
      await scope.getByText('Skipped any jobs in “.” and “..”').waitFor();
      assert.deepEqual(await page.locator('.fault').allInnerTexts(), []);
    }
    await page.goto(`${nodes[0]}/#/queues/./messages?state=dead`);
    await page.locator('.fault', { hasText: 'Browsers cannot request the name “.”' }).waitFor();
    await sendCommands(beanstalkd, ids.map((id) => `delete ${id}\r\n`).join(''), ids.length);
  });

  browserTest('a suggested command names the same tube in a shell', async (page) => {
    const tube = 'o-$eu;(x)';
    const id = await putJob(tube, 'x');
    await assert.rejects(
      callApi('POST', `/queues/${encodeURIComponent(tube)}/messages/${id}/report`, { error: 'broken' }),
    );
    await showOnlyQueues(page, 'o-');
    await page.goto(`${nodes[0]}/#/failed`);
    const command = await page.locator('.health code', { hasText: 'tubes convert' }).innerText();
    const words = execFileSync('sh', ['-c', `trellis() { printf '%s\\n' "$@"; }; ${command}`]).toString();
    assert.equal(words, `tubes\nconvert\n${tube}\n`);
  });
}

module.exports = { oddInputTests };
