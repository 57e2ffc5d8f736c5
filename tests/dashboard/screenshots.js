// Starts a cluster, runs a workload on it, and takes the screenshots for the documentation.
//
//   node screenshots.js TRELLIS FOLDER [BASE_PORT]

const { spawn } = require('node:child_process');
const { mkdtempSync, rmSync } = require('node:fs');
const { tmpdir } = require('node:os');
const { join } = require('node:path');
const { setTimeout: sleep } = require('node:timers/promises');
const { open } = require('./browser.js');
const { startTraffic } = require('./traffic.js');

/** The chart has one step per minute. */
const WARM_UP_MS = 5 * 60_000;

/** @param {string} url @param {string} directory @param {string} retried The ID of a webhook message with several attempts. */
async function takeScreenshots(url, directory, retried) {
  await sleep(WARM_UP_MS);
  const browser = await open();
  try {
    const page = await browser.newPage({ viewport: { width: 1180, height: 955 }, deviceScaleFactor: 1 });
    const save = (/** @type {string} */ name) => page.screenshot({ path: join(directory, `${name}.png`) });
    await page.goto(url);
    await page.locator('.uplot canvas').first().waitFor();
    await page.getByText('Median wait').waitFor();
    await page.locator('.names .error').first().waitFor();
    await save('dashboard');
    await page.goto(`${url}/#/queues/laravel/messages?state=failed`);
    await page.locator('.causes li').first().waitFor();
    await page.locator('.messages tbody tr').first().waitFor();
    await save('dashboard-failed-jobs');
    await page.goto(`${url}/#/queues/order-webhooks/messages/${retried}`);
    await page.getByRole('row', { name: /^Done/ }).waitFor();
    await save('dashboard-timeline');
  } finally {
    await browser.close();
  }
}

/** @param {string} trellis @param {string} directory @param {number} port */
async function main(trellis, directory, port) {
  const data = mkdtempSync(join(tmpdir(), 'trellis-'));
  const args = [
    'local',
    '--data-dir',
    data,
    '--base-port',
    String(port),
    '--set',
    'push_allow=127.0.0.0/8',
    '--set',
    'cluster_name=shop',
  ];
  const cluster = spawn(trellis, args, { stdio: ['ignore', 'pipe', 'pipe'] });
  const ended = new Promise((resolve) => cluster.on('exit', resolve));
  try {
    await new Promise((resolve, reject) => {
      let output = '';
      const hear = (/** @type {Buffer} */ text) => {
        output += text;
        if (output.includes('cluster ready')) resolve(undefined);
      };
      cluster.stdout.on('data', hear);
      cluster.stderr.on('data', hear);
      void ended.then(() => reject(new Error(`the cluster did not start:\n${output}`)));
    });
    const url = `http://127.0.0.1:${port + 3}`;
    const traffic = await startTraffic(url, `127.0.0.1:${port}`);
    try {
      await takeScreenshots(url, directory, traffic.retried);
    } finally {
      await traffic.stop();
    }
  } finally {
    cluster.kill('SIGINT');
    await ended;
    rmSync(data, { recursive: true });
  }
}

const [trellis, directory, port = '11300'] = process.argv.slice(2);
main(trellis, directory, Number(port)).catch((error) => {
  console.error(error);
  process.exitCode = 1;
});
