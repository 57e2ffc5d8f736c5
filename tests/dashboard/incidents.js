// Causes incidents in a Laravel application, and checks that the CLI, the API, the metrics and the dashboard show what
// happened, for `tests/run recipes`. It prints every mismatch, and fails at the end.
// Usage: run.sh incidents.js DIRECTORY, where the directory has the application of docs/recipes/laravel.md.

const { setTimeout: sleep } = require('node:timers/promises');
const { inspect, isDeepStrictEqual } = require('node:util');
const { open } = require('./browser.js');
const { api } = require('./clients.js');
const views = require('./incident_views.js');
const app = require('./laravel_app.js');

/** @typedef {import('playwright-core').Page} Page */
/** @typedef {ReturnType<typeof app.startWorker>} Worker */

/** Once the test has failed, it waits only this long for each later view. */
const SHORT_TIMEOUT_MS = 6_000;
const VIEW_TIMEOUT_MS = 40_000;
const POLL_MS = 500;
const ERROR = 'the supplier is down';
const PRIORITIES = ['high', 'default', 'low'];

const call = api(views.apiUrl(0));
const trellis = (/** @type {string} */ words) => app.run(`trellis ${words}`);
const retry = (/** @type {string} */ queue) => trellis(`queues retry ${queue} --state failed --yes`);

let mismatches = 0;

/**
 * An expected object lists only the fields that matter, and a regular expression stands for any text that it matches.
 * @param {any} shown
 * @param {any} expected
 * @returns {boolean}
 */
function agrees(shown, expected) {
  if (shown instanceof Error) return false;
  if (expected instanceof RegExp) return expected.test(shown);
  if (expected?.constructor !== Object) return isDeepStrictEqual(shown, expected);
  return Object.entries(expected).every(([field, value]) => agrees(shown?.[field], value));
}

/** @param {string} what @param {unknown} shown @param {unknown} expected */
function check(what, shown, expected) {
  if (agrees(shown, expected)) return;
  mismatches++;
  const format = (/** @type {unknown} */ value) => inspect(value, { breakLength: Infinity, maxStringLength: 1_500 });
  console.log(`  MISMATCH in ${what}\n    expected ${format(expected)}\n    found    ${format(shown)}`);
}

/** As `check`, but first waits for agreement. @param {string} what @param {() => unknown} read @param {unknown} expected */
async function waitFor(what, read, expected, timeoutMs = mismatches ? SHORT_TIMEOUT_MS : VIEW_TIMEOUT_MS) {
  const deadline = performance.now() + timeoutMs;
  for (;;) {
    const shown = await Promise.resolve()
      .then(read)
      .catch((error) => error);
    if (agrees(shown, expected) || performance.now() > deadline) return check(what, shown, expected);
    await sleep(POLL_MS);
  }
}

/** Loads a page anew, so that nothing of the previous one remains. @param {Page} page @param {string} path */
async function visit(page, path) {
  await page.goto('about:blank');
  await page.goto(`${views.apiUrl(0)}/#${path}`);
}

/**
 * Checks queues in every view, and on every node.
 * @param {Page} page
 * @param {Record<string, Partial<Omit<views.QueueView, 'detail'>> & {detail?: RegExp}>} queues
 */
async function checkQueues(page, queues) {
  await visit(page, '/');
  // Until this list has loaded, every queue would look healthy.
  await page.getByRole('region', { name: 'Needs attention' }).getByRole('link', { name: 'emails' }).waitFor();
  const checks = Object.entries(queues).flatMap(([name, expected]) => {
    const brief = { ...expected };
    delete brief.detail;
    // The series of failed jobs exists only if the queue has some.
    const series = brief.failedJobs === 0 ? { ...brief, failedJobs: null } : brief;
    return [
      waitFor(`${name}: dashboard`, () => views.fromDashboard(page, name), expected),
      waitFor(`${name}: queues list`, () => views.fromCli('trellis queues list', name), expected),
      waitFor(`${name}: tubes list`, () => views.fromCli('trellis tubes list', name), brief),
      ...views.NODES.flatMap((node) => [
        waitFor(`${name}: API of node ${node}`, () => views.fromApi(node, name), expected),
        waitFor(`${name}: metrics of node ${node}`, () => views.fromMetrics(node, name), series),
      ]),
    ];
  });
  await Promise.all(checks);
}

/**
 * Checks that Laravel and every list have the same failed jobs. It leaves the dashboard at its list.
 * @param {Page} page
 * @param {string} queue
 * @param {number} count
 * @param {string} name The jobs' class.
 */
async function checkFailedJobs(page, queue, count, name) {
  check(`${queue}: Laravel's failed jobs`, await app.failedJobs(queue), { length: count });
  await checkQueues(page, { [queue]: { ready: 0, failedJobs: count } });
  await visit(page, `/queues/${queue}/messages?state=failed`);
  const summarize = (/** @type {string[]} */ rows) => ({
    count: rows.filter((row) => row.includes(name) && row.includes(ERROR)).length,
    rows,
  });
  const fromApi = async () => {
    const { messages } = await call('GET', `/queues/${queue}/search?state=failed&unresolved=true`);
    return summarize(messages.map((/** @type {any} */ job) => `${job.name} ${job.error}`));
  };
  const fromCli = async () => summarize((await trellis(`queues failed ${queue}`)).split('\n'));
  const rows = page.getByRole('row').filter({ has: page.getByRole('checkbox') });
  await Promise.all([
    waitFor(`${queue}: the API's failed jobs`, fromApi, { count }),
    waitFor(`${queue}: queues failed`, fromCli, { count }),
    waitFor(`${queue}: the dashboard's failed jobs`, async () => summarize(await rows.allInnerTexts()), { count }),
  ]);
}

/**
 * Checks that no failed job remains, and that Laravel has run no job too often.
 * @param {Page} page
 * @param {string} queue
 * @param {{started: number, succeeded: number}} attempts
 */
async function checkResolved(page, queue, attempts) {
  const record = {
    started: app.countEvents(`${queue} started`),
    succeeded: app.countEvents(`${queue} succeeded`),
    failed: await app.failedJobs(queue),
  };
  check(`${queue}: Laravel's record`, record, { ...attempts, failed: [] });
  await checkQueues(page, { [queue]: { ready: 0, failedJobs: 0, attention: null } });
}

/** @param {Page} page */
async function forgottenQueue(page) {
  app.setBehavior('exports', 'throw');
  await app.send('exports 10');
  const worker = app.startWorker('exports');
  await waitFor("Laravel's failed jobs", () => app.failedJobs('exports'), { length: 10 }, app.TIMEOUT_MS);
  const unrecorded = { failedJobs: null, attention: 'unrecorded_failures', detail: /tubes convert/ };
  await checkQueues(page, { exports: { ...unrecorded, ready: 0, workers: 1 } });

  const checkChart = async () => {
    await visit(page, '/queues/exports');
    const chart = page.getByRole('region', { name: 'Throughput' });
    await waitFor('the chart', () => chart.innerText(), /\bdone\D+10\b/s);
  };
  await checkChart();
  await waitFor('queues stats', () => trellis('queues stats exports --range 1h'), /total +10 +- +10 +- /s);

  // The conversion must not turn the earlier jobs into successes.
  await trellis('tubes convert exports');
  await checkQueues(page, { exports: { failedJobs: 0, attention: null } });
  await checkChart();
  await worker.stop('SIGKILL');
}

/** @param {Page} page */
async function fullHistory(page) {
  await trellis('tubes convert images');
  await trellis('queues set images --history-bytes 2MiB --yes');
  await app.send('images 3');
  await app.work('images', 'throw', 3);
  // History will lose the success of this job, which must still not run again.
  const [repaired] = await app.failedJobs('images');
  await app.run(`php artisan queue:retry ${repaired}`);
  await app.work('images', 'succeed', 1);
  const findSuccess = () => call('GET', `/queues/images/search?state=done&text=${repaired}`);
  await waitFor('the first success', findSuccess, { messages: { length: 1 } });
  await app.send('images 120 --bytes=50000');
  await app.work('images', 'succeed', 120);
  await waitFor('the eviction of the first success', findSuccess, { messages: [] }, app.TIMEOUT_MS);
  await checkFailedJobs(page, 'images', 2, 'Task');

  check('queues retry', await retry('images'), /retried: 2 jobs/);
  await app.work('images', 'succeed', 2);
  await checkResolved(page, 'images', { started: 126, succeeded: 123 });
}

/** The deadline of two jobs has passed, and that of a third has not. @param {Page} page */
async function passedDeadline(page) {
  await trellis('tubes convert crm');
  const earlier = { HOURS_AGO: '2' };
  await app.send('crm 2 --class=SyncCrm', earlier);
  await app.send('crm 1 --class=SyncCrm');
  await app.work('crm', 'throw', 3, earlier);
  await checkFailedJobs(page, 'crm', 3, 'SyncCrm');

  await page.getByRole('button', { name: 'Retry…', exact: true }).click();
  const dialog = page.getByRole('dialog');
  await waitFor('the retry dialog', () => dialog.innerText(), /2 jobs skipped.*queue:retry.*Retry 1 job/s);
  check('queues retry', await retry('crm'), /retried: 1 job; 2 skipped.*queue:retry/s);
  await app.work('crm', 'succeed', 1);
  const progress = await call('POST', '/queues/crm/failed-jobs/retry', { all: true });
  check("the API's retry", progress, { done: 0, past_deadline: 2 });
  await checkFailedJobs(page, 'crm', 2, 'SyncCrm');

  await app.run('php artisan queue:retry --queue=crm');
  await app.work('crm', 'succeed', 2);
  await checkResolved(page, 'crm', { started: 6, succeeded: 3 });
}

/** Laravel repairs one of two failed jobs, so Trellis must retry only the other. @param {Page} page */
async function largeJob(page) {
  await trellis('tubes convert imports');
  await app.send('imports 2 --class=ImportRows --bytes=500000');
  await app.work('imports', 'throw', 2);
  await checkFailedJobs(page, 'imports', 2, 'ImportRows');

  const [repaired] = await app.failedJobs('imports');
  await app.run(`php artisan queue:retry ${repaired}`);
  await app.work('imports', 'succeed', 1);
  check('queues retry', await retry('imports'), /retried: 1 job\b/);
  await app.work('imports', 'succeed', 1);
  await checkResolved(page, 'imports', { started: 4, succeeded: 2 });
}

/** @param {Page} page @param {Worker[]} workers */
async function startFlood(page, workers) {
  // A node knows all of a worker's queues only when the worker has found them empty and has begun again.
  const haveLooped = () => workers.every(({ pid }) => app.countEvents(`${pid} looped`) >= 3);
  await waitFor("the workers' first rounds", haveLooped, true, app.TIMEOUT_MS);
  const idle = { ready: 0, workers: workers.length, attention: null };
  await checkQueues(page, { high: idle, default: idle, low: idle });

  // The workers finish one job per second, so the flood outlasts the test on any machine.
  await app.send('default 1000 --tenant=umbrella');
  await app.send('default 5');
  await app.send('low 4');
}

/** @param {Page} page @param {Worker[]} workers */
async function checkFlood(page, workers) {
  const hasStarved = async () => (await call('GET', '/queues/low')).oldest_age_s >= 60;
  await waitFor('a wait of a minute in low', hasStarved, true, app.TIMEOUT_MS);
  await checkQueues(page, {
    high: { ready: 0, workers: workers.length, attention: null },
    // The queue is fair and its backlog shrinks, so only `low` suffers.
    default: { workers: workers.length, attention: null },
    low: { ready: 4, workers: workers.length, attention: 'workers_busy', detail: /busy with `?default/ },
  });
  check("Laravel's attempts in low", app.countEvents('low started'), 0);
}

/** @param {Page} page @param {Worker[]} workers */
async function stoppedWorkers(page, [first, ...others]) {
  await first.stop('SIGKILL');
  await checkQueues(page, { low: { workers: others.length, attention: 'workers_busy' } });
  await Promise.all(others.map((worker) => worker.stop('SIGTERM')));
  // A key floods a queue only while other jobs wait, and the fair queue has delivered those.
  await app.send('default 1');
  // This status appears only after a gap in the deliveries, which exceeds the short timeout.
  await waitFor('default', () => views.fromApi(0, 'default'), { attention: 'no_workers' }, VIEW_TIMEOUT_MS);
  await checkQueues(page, {
    high: { ready: 0, workers: 0, attention: null },
    default: { workers: 0, attention: 'no_workers', detail: /umbrella/ },
    low: { ready: 4, workers: 0, attention: 'no_workers' },
  });
}

/** @param {string} directory */
async function main(directory) {
  process.chdir(directory);
  app.install();
  // A failed job in `emails` keeps the CLI's column of failed jobs and the dashboard's "Needs attention" visible.
  // The recipe has left another job in that queue.
  await app.run('php artisan mail:send nobody');
  await app.run('php artisan queue:work --max-jobs=2');
  for (const queue of PRIORITIES) {
    await trellis(`tubes convert ${queue}`);
    app.setBehavior(queue, 'sleep');
  }
  await trellis('queues set default --key-from /tenant_id --per-key-fair');
  // One worker uses the proxy, and the others use different nodes.
  const workers = [11400, 11310, 11320].map((port) => app.startWorker(PRIORITIES.join(), port));

  const browser = await open();
  const page = await browser.newPage();
  page.on('pageerror', (error) => check('the dashboard', error, 'no exception'));
  // The flood begins first, because its jobs must wait for a minute.
  const steps = [startFlood, forgottenQueue, fullHistory, passedDeadline, largeJob, checkFlood, stoppedWorkers];
  for (const step of steps) {
    console.log(`${step.name}, at ${process.uptime().toFixed()} s`);
    await step(page, workers).catch((error) => check(step.name, error, 'no exception'));
  }
  await browser.close();
  console.log(`${mismatches} mismatches after ${process.uptime().toFixed()} s`);
  process.exit(mismatches ? 1 : 0);
}

main(process.argv[2]);
