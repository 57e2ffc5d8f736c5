// The HTTP and beanstalkd clients that prepare a cluster for the tests and screenshots.

const net = require('node:net');

/**
 * @param {string} url The URL of a node's API, without `/v1`.
 * @param {string} [worker] The worker name for pulls.
 * @returns {(method: string, path: string, json?: unknown) => Promise<any>}
 */
function api(url, worker) {
  const headers = { 'content-type': 'application/json', ...(worker && { 'trellis-worker': worker }) };
  return async (method, path, json) => {
    const body = json === undefined ? undefined : JSON.stringify(json);
    let response, text;
    for (let left = 20; ; left--) {
      response = await fetch(`${url}/v1${path}`, { method, body, headers });
      text = await response.text();
      // `no_majority` means that the request had no effect, so a retry is safe. It occurs during elections and on a busy machine.
      if (left === 0 || !text.includes('"no_majority"')) break;
      await new Promise((resolve) => setTimeout(resolve, 500));
    }
    if (!response.ok) throw new Error(`${method} ${path}: ${response.status} ${text}`);
    return text && JSON.parse(text);
  };
}

/**
 * Sends `text` to a beanstalkd port and waits for `replies` lines.
 * @param {string} address
 * @param {string} text
 * @param {number} replies
 * @returns {Promise<string[]>}
 */
function sendCommands(address, text, replies) {
  const [host, port] = address.split(':');
  return new Promise((resolve, reject) => {
    let received = '';
    const socket = net.connect(Number(port), host, () => socket.write(text));
    socket.setTimeout(20_000, () =>
      socket.destroy(new Error(`${address} timed out after sending ${JSON.stringify(received)}`)),
    );
    socket.on('error', reject);
    socket.on('data', (data) => {
      received += data;
      const lines = received.split('\r\n').slice(0, -1);
      if (lines.length >= replies) {
        socket.end();
        resolve(lines);
      }
    });
  });
}

/** @param {string} body */
const put = (body) => `put 1024 0 60 ${Buffer.byteLength(body)}\r\n${body}\r\n`;

/** A body in Laravel's format, with one argument. @param {string} name The job's class. @param {string} argument */
function laravelJob(name, argument, uuid = crypto.randomUUID()) {
  const text = (/** @type {string} */ value) => `${Buffer.byteLength(value)}:"${value}"`;
  const command = `O:${text(name)}:2:{s:5:"order";s:${text(argument)};s:10:"chainQueue";N;}`;
  return JSON.stringify({
    uuid,
    displayName: name,
    job: 'Illuminate\\Queue\\CallQueuedHandler@call',
    data: { commandName: name, command },
  });
}

/** The settings of a tube whose framework decides on retries. */
const CONVERTED = { max_retries: null, retry_delay_s: 0, exhausted: 'bury', history_s: 86_400 };

module.exports = { CONVERTED, api, laravelJob, put, sendCommands };
