const { execFileSync } = require('node:child_process');
const { chromium } = require('playwright-core');

/** Returns the path of Chromium: $CHROMIUM, or the first known name on the PATH. */
function installed() {
  if (process.env.CHROMIUM) return process.env.CHROMIUM;
  // The headless shell has no address bar, which the full browser renders anew for every test.
  const names = ['chromium-headless-shell', 'chromium', 'chromium-browser', 'google-chrome'];
  const found = execFileSync('sh', ['-c', `for name in ${names.join(' ')}; do command -v $name && exit; done; true`]);
  const path = found.toString().trim();
  if (!path) throw new Error(`there is no browser: install chromium, or say in CHROMIUM where it is`);
  return path;
}

/** Starts Chromium with its background network traffic disabled. */
exports.open = () =>
  chromium.launch({
    executablePath: installed(),
    args: [
      '--disable-gpu',
      '--disable-quic',
      '--no-first-run',
      '--disable-background-networking',
      '--disable-component-update',
      '--disable-sync',
    ],
  });

/**
 * Hides the queues of other tests, which share the cluster, from all lists and their totals of failures.
 * @param {import('playwright-core').Page} page
 * @param {string} prefix
 */
exports.showOnlyQueues = (page, prefix) =>
  page.route(/\/v1\/queues\?/, async (route) => {
    const url = new URL(route.request().url());
    url.searchParams.set('prefix', prefix);
    try {
      const json = await (await route.fetch({ url: url.href })).json();
      for (const field of ['buried', 'ready_dead_letters', 'failed_jobs', 'expired_failed_jobs'])
        json.totals[field] = json.queues.reduce(
          (/** @type {number} */ sum, /** @type {any} */ queue) => sum + (queue[field] ?? 0),
          0,
        );
      await route.fulfill({ json });
    } catch {
      // The page polls, so a request can outlast its test.
      await route.abort().catch(() => {});
    }
  });

/** Expands all groups of a queue's settings. @param {import('playwright-core').Page} page */
exports.expandSettings = async (page) => {
  await page.locator('.settings').waitFor();
  await page.locator('.group').evaluateAll((groups) => groups.forEach((group) => group.setAttribute('open', '')));
};
