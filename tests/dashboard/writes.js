// Takes every writing action of the dashboard through double clicks, a lost response and someone else's change.

const assert = require('node:assert/strict');
const { expandSettings } = require('./browser.js');
const { CONVERTED, api, laravelJob } = require('./clients.js');
const { browserTest, nodes, sharePage } = require('./harness.js');

/** @typedef {import('playwright-core').Page} Page */

sharePage();

const callApi = api(nodes[0]);
const [CRON, HOOK, OTHER_HOOK] = ['0 0 29 2 *', 'http://127.0.0.1:1/a', 'http://127.0.0.1:1/b'];
const CHANGED = /Version conflict|The settings have changed/;
const TAKEN = /Nothing was changed/;

/** @typedef {(name: string) => Promise<any>} Step It gets the name of the test's queue and schedule. */

/** @type {(method: string, path: string, json?: object) => Step} `NAME` stands for that name. */
const call = (method, path, json) => (name) =>
  callApi(method, path.replace('NAME', name), json && JSON.parse(JSON.stringify(json).replaceAll('NAME', name)));
/** @type {(path: string, pick: (found: any) => unknown) => Step} */
const look = (path, pick) => (name) =>
  call('GET', path)(name).then(pick, (error) => (/_not_found/.test(error.message) ? 'gone' : Promise.reject(error)));

const queue = (settings = {}) => call('PUT', '/queues/NAME', settings);
const job = call('POST', '/queues/NAME/messages', { body: 'ann' });
const tubeJob = call('POST', '/queues/NAME/put', { body_base64: btoa('ann') });
const webhook = (url = HOOK) => call('PUT', '/queues/NAME/consumer', { kind: 'url', url });
const schedule = (more = {}) => call('PUT', '/schedules/NAME', { cron: CRON, queue: 'NAME', body: 1, ...more });
const pauseQueue = call('POST', '/queues/NAME/pause');
const ready = look('/queues/NAME', (found) => found.ready);
const readyAndDead = look('/queues/NAME', (found) => [found.ready, found.dead]);
const readyAndFailed = look('/queues/NAME', (found) => [found.ready, found.failed_jobs]);
const retries = look('/queues/NAME', (found) => found.settings.max_retries);
const isPaused = look('/queues/NAME', (found) => found.pause_left_s > 0);
const hookUrl = look('/queues/NAME', (found) => found.consumer?.url);
const scheduleState = look('/schedules/NAME', (found) => [found.body, found.paused]);

/** Sends a job and ends its delivery. Returns its ID. @param {'ack' | 'dead' | 'fail'} verdict @returns {Step} */
const finished = (verdict) => async (name) => {
  await callApi('POST', `/queues/${name}/messages`, { body: JSON.parse(laravelJob('Ship', '1')) });
  const [{ id, lease_id: lease }] = (await callApi('POST', `/queues/${name}/pull`, {})).messages;
  await callApi('POST', `/queues/${name}/settle`, { [verdict]: [verdict === 'ack' ? lease : { lease_id: lease }] });
  return id;
};
/** @type {Step} */
const failedJob = async (name) =>
  callApi('POST', `/queues/${name}/messages/${await finished('ack')(name)}/report`, { error: 'broken' });

/**
 * @typedef {object} Case
 * @property {Step[]} given
 * @property {string} at The page. `ID` stands for the result of the last step of `given`.
 * @property {(string | [string, string])[]} [steps] Buttons to click, and fields to fill or check.
 * @property {string} confirm The button that writes.
 * @property {Step} state
 * @property {{repeat?: string | false, says?: RegExp, state: unknown}} lost The result after a lost response and a repeat.
 * @property {{does: Step, says: RegExp, state: unknown}} other The result after someone else's change.
 */

/** @type {(verb: string, past: string, state: unknown) => Pick<Case, 'confirm' | 'lost'>} */
const bulk = (verb, past, state) => ({
  confirm: `${verb} 1 job`,
  lost: { repeat: 'Continue', says: new RegExp(`${past} an unknown number of jobs`), state },
});

/** @type {Record<string, Case>} */
const CASES = {
  'create a queue': {
    given: [],
    at: 'queues',
    steps: ['New queue', ['Name', 'NAME']],
    confirm: 'Create',
    state: retries,
    lost: { says: /earlier attempt, whose response was lost/, state: null },
    other: { does: queue({ max_retries: 9 }), says: TAKEN, state: 9 },
  },
  'convert a tube': {
    given: [tubeJob],
    at: 'queues/NAME/settings',
    confirm: 'Convert with retries',
    state: retries,
    lost: { repeat: false, says: /Maximum retries/, state: 3 },
    other: { does: queue({ max_retries: 9 }), says: TAKEN, state: 9 },
  },
  'save settings': {
    given: [queue()],
    at: 'queues/NAME/settings',
    steps: [['Maximum retries', '5']],
    confirm: 'Save 1 change',
    state: retries,
    lost: { repeat: false, says: /No changes/, state: 5 },
    other: { does: queue({ max_retries: 9 }), says: CHANGED, state: 9 },
  },
  'create a missing queue': {
    given: [call('PUT', '/queues/NAME-source', {})],
    at: 'queues/NAME-source/settings',
    steps: [['Dead-letter queue', 'NAME'], 'Save 1 change'],
    confirm: 'Create queue NAME',
    state: retries,
    lost: { says: /earlier attempt, whose response was lost/, state: null },
    other: { does: queue({ max_retries: 9 }), says: TAKEN, state: 9 },
  },
  'delete a queue': {
    given: [queue(), job],
    at: 'queues/NAME/settings',
    steps: ['Delete queue…', ['Type NAME to confirm', 'NAME']],
    confirm: 'Delete',
    state: ready,
    lost: { says: /^Deleted w-/, state: 'gone' },
    other: { does: job, says: /Jobs have arrived/, state: 2 },
  },
  'pause a queue for a time': {
    given: [queue()],
    at: 'queues/NAME',
    steps: ['Pause', ['Duration', '5 min']],
    confirm: 'Pause',
    state: look('/queues/NAME', (found) => Math.min(Math.ceil(found.pause_left_s / 300), 2)),
    lost: { says: /^Paused w-/, state: 1 },
    other: { does: pauseQueue, says: /has been paused since/, state: 2 },
  },
  'resume a queue in the list': {
    given: [queue(), pauseQueue],
    at: 'queues?prefix=NAME',
    steps: ['Resume NAME'],
    confirm: 'Resume',
    state: isPaused,
    lost: { says: /^Resumed w-/, state: false },
    other: { does: call('POST', '/queues/NAME/resume'), says: /^Resumed w-/, state: false },
  },
  'resume a queue': {
    given: [queue(), pauseQueue],
    at: 'queues/NAME',
    confirm: 'Resume',
    state: isPaused,
    lost: { repeat: false, says: /^Pause$/, state: false },
    other: { does: call('DELETE', '/queues/NAME'), says: /Queue not found/, state: 'gone' },
  },
  'send a job': {
    given: [queue({ from_body: { dedup: { id: [''], mode: 'until_started' } } })],
    at: 'queues/NAME',
    steps: ['Send a job', ['Body', '"ann"']],
    confirm: 'Send',
    state: ready,
    lost: { says: /msg_\d+/, state: 1 },
    other: { does: job, says: /No new job was stored/, state: 1 },
  },
  'send a job to a plain tube': {
    given: [tubeJob],
    at: 'queues/NAME',
    steps: ['Send a job', ['Body', 'bob']],
    confirm: 'Send',
    state: ready,
    lost: { repeat: false, says: /Send a possible duplicate/, state: 2 },
    other: { does: queue({ closed: true }), says: /closed/, state: 1 },
  },
  'send an edited copy': {
    given: [queue(), async (name) => (await job(name)).messages[0].id],
    at: 'queues/NAME/messages/ID',
    steps: ['Edit and send…', ['Body', '"bob"']],
    confirm: 'Send',
    state: ready,
    lost: { says: /^Sent msg_\d+ to/, state: 2 },
    other: { does: queue({ closed: true }), says: /Queue is closed/, state: 1 },
  },
  'send a finished job again': {
    given: [queue(CONVERTED), finished('ack')],
    at: 'queues/NAME/messages/ID',
    steps: ['Send again…'],
    confirm: 'Send again',
    state: ready,
    lost: { says: /again as msg_/, state: 1 },
    other: { does: queue({ ...CONVERTED, closed: true }), says: /Queue is closed/, state: 0 },
  },
  'send dropped jobs again': {
    given: [queue({ max_retries: 0, exhausted: 'drop', history_s: 3_600 }), finished('fail')],
    at: 'queues/NAME/search?state=dropped',
    steps: ['Send the dropped matches again…'],
    ...bulk('Resend', 'Resent', 1),
    state: ready,
    other: { does: call('PATCH', '/queues/NAME', { closed: true }), says: /Queue is closed/, state: 0 },
  },
  'retry dead letters': {
    given: [queue(), finished('dead')],
    at: 'queues/NAME/messages?state=dead',
    steps: ['Retry…'],
    ...bulk('Retry', 'Retried', [1, 0]),
    state: readyAndDead,
    other: { does: finished('dead'), says: /Retried 1 job/, state: [1, 1] },
  },
  'delete selected dead letters': {
    given: [queue(), finished('dead')],
    at: 'queues/NAME/messages?state=dead',
    steps: [['Select ID', ''], 'Delete…'],
    ...bulk('Delete', 'Deleted', [0, 0]),
    state: readyAndDead,
    other: {
      does: call('POST', '/queues/NAME/actions', { action: 'retry', all: true }),
      says: /Skipped 1 job: no longer in the state/,
      state: [1, 0],
    },
  },
  'move jobs': {
    given: [queue(), call('PUT', '/queues/NAME-to', {}), job],
    at: 'queues/NAME/messages?state=ready',
    steps: ['Move…', ['Destination queue', 'NAME-to']],
    ...bulk('Move', 'Moved', 0),
    state: ready,
    other: { does: job, says: /Moved 1 job/, state: 1 },
  },
  'redrive dead letters': {
    given: [call('PUT', '/queues/NAME-dlq', {}), queue({ dead_letter_queue: 'NAME-dlq' }), finished('dead')],
    at: 'queues/NAME-dlq/messages?state=ready',
    steps: ['Redrive…'],
    ...bulk('Redrive', 'Redrove', [1, 0]),
    state: readyAndDead,
    other: { does: call('PATCH', '/queues/NAME', { closed: true }), says: /source queue .* is closed/, state: [0, 1] },
  },
  'retry failed jobs': {
    given: [queue(CONVERTED), failedJob],
    at: 'queues/NAME/messages?state=failed',
    steps: ['Retry…'],
    ...bulk('Retry', 'Retried', [1, 0]),
    state: readyAndFailed,
    other: { does: failedJob, says: /Retried 1 job/, state: [1, 1] },
  },
  'dismiss failed jobs': {
    given: [queue(CONVERTED), failedJob],
    at: 'queues/NAME/messages?state=failed',
    steps: ['Dismiss…'],
    ...bulk('Dismiss', 'Dismissed', [0, 0]),
    state: readyAndFailed,
    other: { does: failedJob, says: /Dismissed 1 job/, state: [0, 1] },
  },
  'add a webhook': {
    given: [queue()],
    at: 'queues/NAME/settings',
    steps: ['Add webhook…', ['URL', HOOK]],
    confirm: 'Save webhook',
    state: hookUrl,
    lost: { says: /^whsec_/, state: HOOK },
    other: { does: webhook(OTHER_HOOK), says: TAKEN, state: OTHER_HOOK },
  },
  'edit a webhook': {
    given: [queue(), webhook()],
    at: 'queues/NAME/settings',
    steps: ['Edit webhook…', ['URL', `${HOOK}2`]],
    confirm: 'Save webhook',
    state: hookUrl,
    lost: { says: /earlier attempt, whose response was lost/, state: `${HOOK}2` },
    other: { does: webhook(OTHER_HOOK), says: CHANGED, state: OTHER_HOOK },
  },
  'resume a webhook': {
    given: [queue(), webhook()],
    at: 'queues/NAME/settings?stopped',
    confirm: 'Resume delivery',
    state: hookUrl,
    lost: { repeat: false, state: HOOK },
    other: { does: webhook(OTHER_HOOK), says: CHANGED, state: OTHER_HOOK },
  },
  'rotate a secret': {
    given: [queue(), webhook()],
    at: 'queues/NAME/settings',
    steps: ['Rotate secret…'],
    confirm: 'Rotate secret',
    state: hookUrl,
    lost: { says: /^whsec_/, state: HOOK },
    other: { does: webhook(OTHER_HOOK), says: CHANGED, state: OTHER_HOOK },
  },
  'remove a consumer': {
    given: [queue(), webhook()],
    at: 'queues/NAME/settings',
    steps: ['Remove consumer…'],
    confirm: 'Remove consumer',
    state: hookUrl,
    lost: { says: /earlier attempt, whose response was lost|^Removed the consumer/, state: undefined },
    other: { does: webhook(OTHER_HOOK), says: CHANGED, state: OTHER_HOOK },
  },
  'create a schedule': {
    given: [queue()],
    at: 'schedules',
    steps: ['New schedule', ['Name', 'NAME'], ['When', CRON], ['Queue', 'NAME'], ['Job body', '2']],
    confirm: 'Create',
    state: scheduleState,
    lost: { says: /earlier attempt, whose response was lost/, state: [2, false] },
    other: { does: schedule(), says: TAKEN, state: [1, false] },
  },
  'edit a schedule': {
    given: [queue(), schedule()],
    at: 'schedules',
    steps: ['Edit… NAME', ['Job body', '2']],
    confirm: 'Save',
    state: scheduleState,
    lost: { says: /^Updated w-/, state: [2, false] },
    other: { does: schedule({ body: 3 }), says: CHANGED, state: [3, false] },
  },
  'run a schedule': {
    given: [queue(), schedule()],
    at: 'schedules',
    confirm: 'Run now NAME',
    state: ready,
    lost: { says: /^Sent msg_/, state: 1 },
    other: { does: schedule({ body: 3 }), says: CHANGED, state: 0 },
  },
  'pause a schedule': {
    given: [queue(), schedule()],
    at: 'schedules',
    confirm: 'Pause NAME',
    state: scheduleState,
    lost: { repeat: false, says: /none while paused/, state: [1, true] },
    other: { does: schedule({ body: 3 }), says: CHANGED, state: [3, false] },
  },
  'resume a schedule': {
    given: [queue(), schedule({ paused: true })],
    at: 'schedules',
    confirm: 'Resume NAME',
    state: scheduleState,
    lost: { repeat: false, state: [1, false] },
    other: { does: schedule({ body: 3 }), says: CHANGED, state: [3, true] },
  },
  'remove a schedule': {
    given: [queue(), schedule()],
    at: 'schedules',
    steps: ['Remove… NAME'],
    confirm: 'Remove',
    state: scheduleState,
    lost: { says: /^Removed w-/, state: 'gone' },
    other: { does: schedule({ body: 3 }), says: CHANGED, state: [3, false] },
  },
  'resume all webhooks and schedules': {
    given: [call('POST', '/outgoing/pause')],
    at: 'cluster',
    confirm: 'Resume webhooks and schedules',
    state: look('/outgoing', (found) => found.state),
    lost: { repeat: false, state: 'on' },
    other: { does: call('POST', '/outgoing/resume'), says: /^Resumed webhooks/, state: 'on' },
  },
};

/** Finds a button in the open dialog, or else on the page. @param {Page} page @param {string} name */
const button = (page, name) =>
  page.locator('dialog, body:not(:has(dialog))').getByRole('button', { name, exact: true });

/** Removes what an earlier action has left on the page. @param {Page} page */
async function reset(page) {
  await page.goto(`${nodes[0]}/#/nowhere`);
  await page.getByText('Page not found').waitFor();
  await page.evaluate(async (url) => {
    const [{ dialog, notice }, { live, refresh }] = [await import(`${url}/parts.js`), await import(`${url}/live.js`)];
    dialog.value = undefined;
    notice.value = '';
    live.value = true;
    refresh();
  }, `${nodes[0]}/dashboard`);
}

/**
 * Takes an action up to its last click, and returns the button for that.
 * @param {Page} page
 * @param {Case} action
 * @param {string} name
 */
async function prepare(page, { given, at, steps = [], confirm }, name) {
  let id = '';
  for (const step of given) id = await step(name);
  await reset(page);
  const expand = (/** @type {string} */ text) => text.replaceAll('NAME', name).replace(/\bID\b/, () => id);
  if (at.endsWith('?stopped')) {
    // Only a receiver that responds with 410 stops a delivery.
    const json = await callApi('GET', `/queues/${name}/stats`);
    json.queue.consumer.stopped = 'says the test';
    await page.route(`**/${name}/stats`, (route) => route.fulfill({ json }));
  }
  await page.goto(`${nodes[0]}/#/${expand(at)}`);
  if (steps[0] === 'Add webhook…') await expandSettings(page);
  for (const step of steps) {
    if (typeof step === 'string') await button(page, expand(step)).click();
    else if (step[1])
      await page
        .locator('dialog, body:not(:has(dialog))')
        .getByLabel(new RegExp(`^${expand(step[0])}`))
        .first()
        .fill(expand(step[1]));
    else await page.getByLabel(expand(step[0]), { exact: true }).check();
  }
  const last = button(page, expand(confirm));
  await last.waitFor();
  return last;
}

/** @param {import('playwright-core').Request} request */
const isWrite = (request) =>
  request.method() !== 'GET' && !/\/(selections|preview)|dry_run/.test(request.url() + request.postData());

/**
 * Clicks twice, and also presses Enter, before the node's response arrives. Returns the number of writes.
 * @param {Page} page
 * @param {import('playwright-core').Locator} target
 * @param {'lost' | 'delivered'} fate What happens to the response.
 */
async function clickRepeatedly(page, target, fate) {
  /** @type {import('playwright-core').Route[]} */
  const held = [];
  const hold = (/** @type {import('playwright-core').Route} */ route) =>
    isWrite(route.request()) ? void held.push(route) : route.fallback();
  await page.route('**/v1/**', hold);
  await Promise.all([page.waitForRequest(isWrite), target.dblclick()]);
  await page.keyboard.press('Enter');
  // Requests are intercepted in order, so any second write precedes this one.
  await page.evaluate(() => fetch('v1/outgoing').then(() => {}));
  for (const route of held) {
    const response = await route.fetch();
    await (fate === 'lost' ? route.abort() : route.fulfill({ response }));
  }
  await page.unroute('**/v1/**', hold);
  return held.length;
}

for (const [index, [title, action]] of Object.entries(CASES).entries()) {
  const { lost, other } = action;
  browserTest(`${title}: double clicks, a lost response, and a change from elsewhere`, async (page) => {
    const shows = (/** @type {RegExp} */ text) => page.getByText(text).first().waitFor();
    const [first, second] = [`w-${index}-lost`, `w-${index}-other`];
    const confirm = await prepare(page, action, first);
    assert.equal(await clickRepeatedly(page, confirm, 'lost'), 1);
    // The settings form finds that its values are in force, and then shows no problem.
    if (title !== 'save settings') await shows(/may have taken effect/);
    const repeat = lost.repeat ? button(page, lost.repeat) : confirm;
    if (lost.repeat !== false) assert.equal(await clickRepeatedly(page, repeat, 'delivered'), 1);
    if (lost.says) await shows(lost.says);
    assert.deepEqual(await action.state(first), lost.state);

    const stale = await prepare(page, action, second);
    // Otherwise a refresh could reveal the change before the click.
    await page.locator('button.live').dispatchEvent('click');
    await other.does(second);
    await stale.click();
    await shows(other.says);
    assert.deepEqual(await action.state(second), other.state);
  });
}

/** The actions whose dialogs destroy something, each with the step that opens its dialog. */
const DESTRUCTIVE = [
  { ...CASES['delete a queue'], steps: ['Delete queue…'] },
  { ...CASES['delete selected dead letters'], steps: ['Delete…'] },
  ...[
    'delete selected dead letters',
    'dismiss failed jobs',
    'remove a consumer',
    'remove a schedule',
    'rotate a secret',
  ].map((title) => CASES[title]),
  ...[
    ['Retention', '1 s'],
    ['Keep history for', '1 s'],
  ].map((field) => ({
    ...CASES['save settings'],
    given: [queue({ ...CONVERTED, retention_s: 3_600 }), job],
    steps: [/** @type {[string, string]} */ (field), 'Save 1 change'],
    confirm: 'Save and discard',
  })),
];

browserTest('a second Enter confirms no dialog that destroys something', async (page) => {
  /** @type {string[]} */
  const writes = [];
  const record = (/** @type {import('playwright-core').Request} */ request) =>
    void (isWrite(request) && writes.push(request.url()));
  page.on('request', record);
  for (const [index, { steps = [], ...action }] of DESTRUCTIVE.entries()) {
    const name = `w-enter-${index}`;
    const opener = await prepare(page, { ...action, steps: steps.slice(0, -1), confirm: String(steps.at(-1)) }, name);
    await opener.press('Enter');
    await page.getByRole('dialog').getByRole('button', { name: action.confirm, exact: true }).waitFor();
    await page.keyboard.press('Enter');
    // A write would precede this request.
    await page.evaluate(() => fetch('v1/outgoing').then(() => {}));
    assert.deepEqual(writes, []);
  }
  page.off('request', record);
});

browserTest('a form survives a run of its schedule, but not an edit in a second tab', async (page) => {
  await reset(page);
  for (const step of [queue(), schedule()]) await step('tabs');
  const second = await page.context().newPage();
  for (const [tab, body] of /** @type {const} */ ([
    [page, '2'],
    [second, '3'],
  ])) {
    await tab.goto(`${nodes[0]}/#/schedules`);
    await button(tab, 'Edit… tabs').click();
    await tab.getByLabel('Job body').fill(body);
  }
  await callApi('POST', '/schedules/tabs/run');
  await button(second, 'Save').click();
  await second.getByText('Updated tabs').waitFor();
  await button(page, 'Save').click();
  await button(page, 'Reload and start again').click();
  await page.waitForFunction(() => document.querySelector('textarea')?.value === '3');
  assert.deepEqual(await scheduleState('tabs'), [3, false]);
});

browserTest('a send through a failover stays uncertain until it succeeds, and stores one job', async (page) => {
  const confirm = await prepare(page, { ...CASES['send a job'], given: [queue()] }, 'failover');
  for (const [code, detail, says] of /** @type {const} */ ([
    ['outcome_unknown', 'retry it on any node', /Check before you retry/],
    ['no_majority', 'the request had no effect', /earlier attempt, whose response was lost/],
  ])) {
    const fail = async (/** @type {import('playwright-core').Route} */ route) => {
      if (code === 'outcome_unknown') await route.fetch();
      await route.fulfill({ status: 503, json: { status: 503, code, title: code, detail } });
    };
    await page.route('**/failover/messages', fail, { times: 1 });
    await confirm.click();
    await page.getByRole('dialog').getByText(says).waitFor();
  }
  await confirm.click();
  await page.getByRole('dialog').waitFor({ state: 'detached' });
  assert.equal(await ready('failover'), 1);
});

browserTest('the settings form follows a restore, which lowers the version', async (page) => {
  await reset(page);
  await queue({ max_retries: 7 })('restored');
  const json = await callApi('GET', '/queues/restored/stats');
  await queue({ max_retries: 8 })('restored');
  const showsRetries = (/** @type {string} */ text) =>
    page.waitForFunction(
      (value) => /** @type {HTMLInputElement | null} */ (document.querySelector('[name=max_retries]'))?.value === value,
      text,
    );
  await page.goto(`${nodes[0]}/#/queues/restored/settings`);
  await showsRetries('8');
  await page.route('**/restored/stats', (route) => route.fulfill({ json }));
  await showsRetries('7');
});
