// Reads a queue from the API, the CLI, the metrics and the dashboard, in a form that incidents.js can compare.

const { api } = require('./clients.js');
const { run } = require('./laravel_app.js');

/** @typedef {import('playwright-core').Page} Page */

/**
 * @typedef {object} QueueView A count is `null` if it is shown as unknown.
 * @property {number | null} ready
 * @property {number | null} workers
 * @property {number | null} failedJobs
 * @property {string | null} attention The status code, or `null` if the queue needs no attention.
 * @property {string} [detail] The explanation of that status. The metrics have none.
 */

const NODES = [0, 1, 2];

/** @param {number} node */
const apiUrl = (node) => `http://127.0.0.1:113${node}3`;

/** @param {string} cell */
const parseCount = (cell) => (/^[-–—?]$/.test(cell) ? null : Number(cell.replaceAll(',', '') || NaN));

/** @param {number} node @param {string} name @returns {Promise<QueueView>} */
async function fromApi(node, name) {
  const queue = await api(apiUrl(node))('GET', `/queues/${name}`);
  return {
    ready: queue.ready,
    workers: queue.workers,
    // The field is documented to have no meaning for a plain tube.
    failedJobs: queue.managed ? queue.failed_jobs : null,
    attention: queue.status.needs_attention ? queue.status.code : null,
    detail: queue.status.detail,
  };
}

/** @param {string} command A command that lists queues. @param {string} name @returns {Promise<QueueView>} */
async function fromCli(command, name) {
  const table = await run(command);
  const [header, ...rows] = table.split('\n');
  const row = rows.find((line) => line.startsWith(`${name} `));
  if (!row) throw new Error(`no row in:\n${table}`);
  // A number ends where its heading ends.
  const count = (/** @type {string} */ heading) => {
    if (!header.includes(heading)) return NaN;
    return parseCount(row.slice(0, header.indexOf(heading) + heading.length).replace(/.* /, ''));
  };
  // Only a status that needs attention has a colon.
  const detail = row.slice(header.indexOf('status'));
  return {
    ready: count('ready'),
    workers: count('workers'),
    failedJobs: count('failed jobs'),
    attention: detail.includes(':') ? detail.split(':')[0].replaceAll(' ', '_') : null,
    detail,
  };
}

/** @param {number} node @param {string} name @returns {Promise<QueueView>} */
async function fromMetrics(node, name) {
  const response = await fetch(`http://127.0.0.1:113${node}2/metrics`);
  const lines = (await response.text()).split('\n');
  const find = (/** @type {string} */ start) => lines.find((line) => line.startsWith(`trellis_${start}`));
  const value = (/** @type {string} */ series) => parseCount(find(series)?.split(' ')[1] ?? '?');
  return {
    ready: value(`tube_jobs{tube="${name}",state="ready"}`),
    workers: value(`queue_workers{queue="${name}"}`),
    failedJobs: value(`queue_failed_jobs{queue="${name}"}`),
    attention: find(`queue_status{queue="${name}"`)?.match(/status="(\w+)"\} 1/)?.[1] ?? null,
  };
}

/** @param {Page} page It must show the overview. @param {string} name @returns {Promise<QueueView>} */
async function fromDashboard(page, name) {
  const has = page.getByRole('link', { name, exact: true });
  const row = page.locator('table.queues tr').filter({ has });
  const concern = page.getByRole('region', { name: 'Needs attention' }).getByRole('listitem').filter({ has });
  const text = async (/** @type {import('playwright-core').Locator} */ part) =>
    (await part.allInnerTexts()).join(' ').trim();
  const count = async (/** @type {string} */ label) => parseCount(await text(row.locator(`[data-label="${label}"]`)));
  const tag = await text(concern.locator('.tag'));
  return {
    ready: await count('ready'),
    workers: await count('workers'),
    failedJobs: await count('failed jobs'),
    attention: tag.replace(/^[\d,]+ failed jobs?$/, 'failed jobs').replaceAll(' ', '_') || null,
    detail: await concern.evaluateAll((items) => items.map((item) => item.getAttribute('title')).join(' ')),
  };
}

module.exports = { NODES, apiUrl, fromApi, fromCli, fromDashboard, fromMetrics };
