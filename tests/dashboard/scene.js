// A cluster in which something goes on: what the screenshots show.

const net = require('node:net');

/**
 * @param {string} url Of a node's API, without `/v1`.
 * @returns {(method: string, path: string, json?: unknown) => Promise<any>}
 */
function api(url) {
  return async (method, path, json) => {
    const body = json === undefined ? undefined : JSON.stringify(json);
    let response, said;
    for (let left = 20; ; left--) {
      response = await fetch(`${url}/v1${path}`, { method, body, headers: { 'content-type': 'application/json' } });
      said = await response.text();
      // Nothing was done then: the nodes are choosing a leader, or this machine is busy.
      if (left === 0 || !said.includes('"no_majority"')) break;
      await new Promise((resolve) => setTimeout(resolve, 500));
    }
    if (!response.ok) throw new Error(`${method} ${path}: ${response.status} ${said}`);
    return said && JSON.parse(said);
  };
}

/**
 * Says something to a beanstalkd port, and hears out `replies` lines.
 * @param {string} address
 * @param {string} text
 * @param {number} replies
 * @returns {Promise<string[]>}
 */
function talk(address, text, replies) {
  const [host, port] = address.split(':');
  return new Promise((resolve, reject) => {
    let heard = '';
    const socket = net.connect(Number(port), host, () => socket.write(text));
    socket.setTimeout(20_000, () => socket.destroy(new Error(`${address} said only ${JSON.stringify(heard)}`)));
    socket.on('error', reject);
    socket.on('data', (data) => {
      heard += data;
      const lines = heard.split('\r\n').slice(0, -1);
      if (lines.length >= replies) {
        socket.end();
        resolve(lines);
      }
    });
  });
}

/** @param {string} body */
const put = (body) => `put 1024 0 60 ${Buffer.byteLength(body)}\r\n${body}\r\n`;

/**
 * @param {string} url
 * @param {string} beanstalkd
 */
async function play(url, beanstalkd) {
  const ask = api(url);
  await ask('PUT', '/queues/emails-failed', {});
  await ask('PUT', '/queues/emails', { max_retries: 0, dead_letter_queue: 'emails-failed', per_key: { fair: true } });
  await ask('PUT', '/queues/invoices', { concurrency: 8, max_retries: 5 });
  await ask('PUT', '/queues/thumbnails', { retention_s: 86_400 });
  const send = (/** @type {string} */ queue, /** @type {number} */ count, /** @type {(i: number) => object} */ make) =>
    ask('POST', `/queues/${queue}/messages`, { messages: Array.from({ length: count }, (_, i) => make(i)) });
  const customers = ['acme', 'globex', 'initech', 'umbrella'];
  const email = (/** @type {number} */ i) => ({
    body: { to: `customer-${i}@example.com`, template: i % 3 ? 'receipt' : 'welcome', order: 4_711 + i },
    key: customers[i % 4],
    labels: { kind: i % 3 ? 'receipt' : 'welcome' },
  });
  await send('emails', 60, email);
  const { messages } = await ask('POST', '/queues/emails/pull', { max: 30, timeout_s: 600 });
  const leases = messages.map((/** @type {any} */ message) => message.lease_id);
  const errors = ['smtp: 550 mailbox unavailable', 'smtp: 421 try again later', 'template: no such order'];
  await ask('POST', '/queues/emails/settle', {
    ack: leases.slice(0, 14),
    fail: leases.slice(14, 26).map((/** @type {string} */ lease, /** @type {number} */ i) => ({ lease_id: lease, error: errors[i % 3] })),
  });
  await send('invoices', 23, (i) => ({ body: { invoice: 4_100 + i, pages: (i % 4) + 1 } }));
  await send('invoices', 5, (i) => ({ body: { invoice: 5_000 + i }, delay_s: 3_600 }));
  await send('thumbnails', 100, (i) => ({ body: { image: `uploads/${i}.jpg`, width: 320 } }));
  const exports = Array.from({ length: 12 }, (_, i) => put(`export ${i}`)).join('');
  const [, inserted] = await talk(beanstalkd, `use exports\r\n${exports}`, 13);
  const id = inserted.split(' ')[1];
  await talk(beanstalkd, `reserve-job ${id}\r\nbury ${id} 0\r\n`, 3);
  await ask('POST', '/queues/thumbnails/pause', { for_s: 900 });
}

module.exports = { api, play, put, talk };
