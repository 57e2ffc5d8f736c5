// The workload in the screenshots: a shop with steady traffic, some failures and one queue whose workers are gone.

const { createServer } = require('node:http');
const { connect } = require('node:net');
const { setTimeout: sleep } = require('node:timers/promises');
const { CONVERTED, api, laravelJob, put, sendCommands } = require('./clients.js');

const CUSTOMERS = ['acme', 'globex', 'initech', 'umbrella'];

const QUEUES = {
  'emails-failed': {},
  emails: {
    max_retries: 1,
    retry_delay_s: 2,
    dead_letter_queue: 'emails-failed',
    per_key: { fair: true },
    history_s: 86_400,
  },
  invoices: { concurrency: 8, max_retries: 5, history_s: 604_800 },
  'order-webhooks': { max_retries: 8, retry_delay_s: 4, history_s: 86_400 },
  thumbnails: { retention_s: 86_400 },
  laravel: CONVERTED,
};

/** The classes of a Laravel application, with their usual run times. @type {[string, number][]} */
const CLASSES = [
  ['ChargeCard', 180],
  ['SendReceipt', 60],
  ['SyncInventory', 25],
  ['RenderInvoicePdf', 900],
  ['UpdateSearchIndex', 15],
];

/** Runs one job as Laravel does, which reports a last failure after the deletion. @param {string} url @param {string} address @param {number} order */
async function runLaravelJob(url, address, order) {
  const [name, ms] = CLASSES[order % CLASSES.length];
  const id = (
    await sendCommands(address, `use laravel\r\n${put(laravelJob(`App\\Jobs\\${name}`, String(order)))}`, 2)
  )[1].split(' ')[1];
  const { messages } = await api(url, 'artisan')('POST', '/queues/laravel/pull', {});
  await sleep(ms * (0.5 + Math.random()));
  await api(url)('POST', '/queues/laravel/settle', { ack: [messages[0].lease_id] });
  const error = laravelError(order);
  if (error) await api(url)('POST', `/queues/laravel/messages/${id}/report`, { error });
}

/** The remainder by 5 determines the class. @param {number} order */
function laravelError(order) {
  if (order % 35 === 0) return 'CardException: Your card was declined.';
  if (order % 85 === 0) return 'ApiConnectionException: Could not connect to the payment gateway.';
  return order % 215 === 3 ? `ViewException: Order ${order} has no billing address.` : undefined;
}

/** @param {number} order */
const paid = (order) => ({
  body: { event: 'order.paid', order },
  key: CUSTOMERS[order % 4],
  labels: { order: String(order) },
});

/** @param {number} order */
const email = (order) => ({
  body: { to: `customer-${order % 997}@example.com`, template: order % 3 ? 'receipt' : 'shipped', order },
  key: CUSTOMERS[order % 4],
  labels: { kind: order % 3 ? 'receipt' : 'shipped' },
});

/** @param {{order: number}} body */
function emailError({ order }) {
  if (order % 23 === 0) return 'smtp: 550 mailbox unavailable';
  return order % 59 === 0 ? `template: order ${order} has no address` : undefined;
}

/** A webhook receiver that fails twice for order 4711. */
async function startReceiver() {
  const failures = /** @type {[number, string][]} */ ([
    [503, 'upstream is restarting'],
    [500, 'deadlock detected'],
  ]);
  const receiver = createServer(async (request, response) => {
    const body = Buffer.concat(await request.toArray()).toString();
    const [status, text] = (body.includes('4711') && failures.shift()) || [200, 'ok'];
    await sleep(40 + Math.random() * 200);
    response.writeHead(status, { connection: 'close' }).end(text);
  });
  await new Promise((resolve) => receiver.listen(0, '127.0.0.1', () => resolve(undefined)));
  return receiver;
}

/** A beanstalkd worker on a plain tube. @param {string} address */
function startExporter(address) {
  const [host, port] = address.split(':');
  const socket = connect(Number(port), host);
  socket.write('watch exports\r\nignore default\r\nreserve\r\n');
  socket.on('data', async (data) => {
    const id = /RESERVED (\d+)/.exec(String(data))?.[1];
    if (!id) return;
    await sleep(2_000);
    if (!socket.destroyed) socket.write(`delete ${id}\r\nreserve\r\n`);
  });
  return socket;
}

/**
 * Runs producers and workers until `stop` is called.
 * @param {string} url
 * @param {string} beanstalkd
 */
async function startTraffic(url, beanstalkd) {
  const callApi = api(url);
  for (const [name, settings] of Object.entries(QUEUES)) await callApi('PUT', `/queues/${name}`, settings);
  const receiver = await startReceiver();
  const { port } = /** @type {import('node:net').AddressInfo} */ (receiver.address());
  await callApi('PUT', '/queues/order-webhooks/consumer', { kind: 'url', url: `http://127.0.0.1:${port}/orders` });
  const retried = (await callApi('POST', '/queues/order-webhooks/messages', paid(4_711))).messages[0].id;
  const exporter = startExporter(beanstalkd);

  let [isRunning, order] = [true, 9_000];
  const repeat = async (/** @type {() => Promise<void>} */ step) => {
    while (isRunning) await step();
  };
  /** @type {(queue: string, perSecond: number, make: (n: number) => object) => Promise<void>} */
  const produce = (queue, perSecond, make) => {
    let next = 4_712;
    return repeat(async () => {
      const messages = Array.from({ length: Math.ceil(Math.random() * 2 * perSecond) }, () => make(next++));
      await Promise.all([callApi('POST', `/queues/${queue}/messages`, { messages }), sleep(1_000)]);
    });
  };
  /** @type {(queue: string, name: string, max: number, ms: number, errorOf?: (body: any) => string | undefined) => Promise<void>} */
  const work = (queue, name, max, ms, errorOf = () => undefined) =>
    repeat(async () => {
      const { messages } = await api(url, name)('POST', `/queues/${queue}/pull`, { max, wait_s: 2 });
      if (messages.length === 0) return;
      await sleep(ms * (0.5 + Math.random()));
      const [ack, fail] = /** @type {unknown[][]} */ ([[], []]);
      for (const { lease_id: lease, body } of messages) {
        const error = errorOf(body);
        if (error) fail.push({ lease_id: lease, error });
        else ack.push(lease);
      }
      await callApi('POST', `/queues/${queue}/settle`, { ack, fail });
    });
  const all = Promise.all([
    repeat(() => runLaravelJob(url, beanstalkd, order++)),
    produce('emails', 8, email),
    produce('invoices', 1.5, (n) => ({ body: { invoice: n }, ...(n % 9 === 0 && { delay_s: 3_600 }) })),
    produce('order-webhooks', 3, paid),
    produce('thumbnails', 6, (n) => ({ body: { image: `uploads/${n}.jpg`, width: 320 } })),
    ...[1, 2, 3, 4].map((n) => work('emails', `mailer-${n}`, 5, 700, emailError)),
    ...[1, 2, 3].map((n) => work('thumbnails', `resizer-${n}`, 4, 1_300)),
    repeat(
      async () =>
        void (await Promise.all([sendCommands(beanstalkd, `use exports\r\n${put('orders.csv')}`, 2), sleep(3_000)])),
    ),
  ]);
  const stop = async () => {
    isRunning = false;
    exporter.destroy();
    await all.finally(() => receiver.close());
  };
  // `stop` reports a failure; until then it must not end the process, which would leave the cluster running.
  all.catch(() => {});
  return { retried, stop };
}

module.exports = { startTraffic };
