const { execFileSync } = require('node:child_process');
const { chromium } = require('playwright-core');

/** Returns the path of Chromium: $CHROMIUM, or the first known name on the PATH. */
function installed() {
  if (process.env.CHROMIUM) return process.env.CHROMIUM;
  const names = ['chromium', 'chromium-browser', 'google-chrome'];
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

/** Expands all groups of a queue's settings. @param {import('playwright-core').Page} page */
exports.expandSettings = async (page) => {
  await page.locator('.settings').waitFor();
  await page.locator('.group').evaluateAll((groups) => groups.forEach((group) => group.setAttribute('open', '')));
};
