// The steps that the tests of `edges.js` share.

const { api } = require('./clients.js');
const { nodes } = require('./harness.js');

/** @typedef {import('playwright-core').Page} Page */

const callApi = api(nodes[0]);

/** @param {Page} page @param {string} path */
const visit = (page, path) => page.goto(`${nodes[0]}/#/${path}`);

/** Finds a button in the open dialog, or else on the page. @param {Page} page @param {string | RegExp} name */
const button = (page, name) =>
  page.locator('dialog, body:not(:has(dialog))').getByRole('button', { name, exact: true });

/** @param {Page} page @param {...string} names */
async function click(page, ...names) {
  for (const name of names) await button(page, name).click();
}

/** @param {Page} page @param {string | RegExp} text */
const shows = (page, text) => page.getByText(text).first().waitFor();

/** @param {string} name */
const readQueue = (name) => callApi('GET', `/queues/${encodeURIComponent(name)}`);

/** @param {string} queue @param {unknown} [body] @returns {Promise<string>} */
const send = async (queue, body = 1) => (await callApi('POST', `/queues/${queue}/messages`, { body })).messages[0].id;

/** Ends the delivery of up to 100 ready jobs, and returns their IDs. @param {string} queue @param {'ack' | 'dead'} verdict @param {string} [error] */
async function settle(queue, verdict, error) {
  /** @type {{messages: {id: string, lease_id: string}[]}} */
  const { messages } = await callApi('POST', `/queues/${queue}/pull`, { max: 100 });
  const leases = messages.map(({ lease_id: lease }) => (verdict === 'ack' ? lease : { lease_id: lease, error }));
  await callApi('POST', `/queues/${queue}/settle`, { [verdict]: leases });
  return messages.map(({ id }) => id);
}

/** Turns a new job into a failed job, and returns its ID. @param {string} queue @param {string} [error] */
async function failJob(queue, error = 'broken') {
  await send(queue);
  const [id] = await settle(queue, 'ack');
  await callApi('POST', `/queues/${queue}/messages/${id}/report`, { error });
  return id;
}

/** @param {() => Promise<boolean>} condition */
async function until(condition) {
  while (!(await condition())) await new Promise((resolve) => setTimeout(resolve, 100));
}

module.exports = { button, callApi, click, failJob, readQueue, send, settle, shows, until, visit };
