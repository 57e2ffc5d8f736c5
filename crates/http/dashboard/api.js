// The client for the `/v1` API of the node that served the page.

import { exact } from './json.js';
import { needsToken, token } from './token.js';
import { signal } from './vendor/signals.js';

/** Exceeds the 10 s that one bulk delete request can take. */
const TIMEOUT_MS = 30_000;
const REPEAT_AFTER_MS = 1_000;

/** Whether a reverse proxy asks the user to sign in again. */
export const hasSignInEnded = signal(false);

/** When the node stopped responding; 0 while it responds. */
export const downSince = signal(0);

/** The denied permissions, as `permissionFor` formats them. */
const forbidden = signal(/** @type {ReadonlySet<string>} */ (new Set()));
token.subscribe(() => (forbidden.value = new Set()));

/**
 * True unless the node has denied this permission.
 * @param {'read' | 'produce' | 'admin'} right
 * @param {string} queue
 */
export const may = (right, queue) => !forbidden.value.has(`${right} ${encodeURIComponent(queue)}`);

/** The node's clock minus the browser's. */
let aheadMs = 0;

export const now = () => Date.now() + aheadMs;

/** An API error, or a request that got no response. */
export class Problem extends Error {
  /** @param {{status?: number, code: string, title: string, detail?: string, field?: string, selection?: string}} data */
  constructor(data) {
    super(data.title);
    this.status = data.status ?? 0;
    this.code = data.code;
    this.title = data.title;
    this.detail = data.detail ?? '';
    this.field = data.field ?? '';
    /** The remaining messages after a partial success. */
    this.selection = data.selection ?? '';
  }

  /** Whether the request would fail again, unlike one that met an outage. */
  get isRefusal() {
    return ['name', 'sign_in_ended'].includes(this.code) || (this.status >= 400 && this.status < 429);
  }
}

/** @param {unknown} error */
export function problemOf(error) {
  if (error instanceof Problem) return error;
  const title = 'Internal dashboard error';
  return new Problem({ code: 'page', title, detail: error instanceof Error ? `${error.name}: ${error.message}` : '' });
}

/** Browsers resolve these names in a URL as directories, even if they are encoded. @param {string} name */
export const isDotName = (name) => name === '.' || name === '..';

/**
 * Builds an API path, URL-encoding each interpolated value.
 * @param {TemplateStringsArray} texts
 * @param {...string} parts
 */
export function at(texts, ...parts) {
  return texts.reduce((path, text, i) => {
    const part = parts[i - 1] ?? '';
    if (isDotName(part)) {
      const title = `Browsers cannot request the name “${part}”`;
      throw new Problem({ code: 'name', title, detail: 'Use the trellis command or a beanstalkd client.' });
    }
    return path + encodeURIComponent(part) + text;
  });
}

/**
 * The permission and queue (`*` for all) that a 403 denies. Undefined if the denial may concern a destination queue.
 * @param {string} method
 * @param {string} path
 */
function permissionFor(method, path) {
  if (method === 'PATCH' || /\/(actions|preview|copy)$/.test(path)) return undefined;
  const right = method === 'GET' ? 'read' : /.\/[^/]+\/(messages|put)$/.test(path) ? 'produce' : 'admin';
  const [, group, queue] = path.split(/[/?]/);
  return `${right} ${group === 'queues' ? (queue ?? '') : '*'}`;
}

/**
 * @typedef {object} Options
 * @property {unknown} [json] The request body.
 * @property {string} [text] A serialized request body.
 * @property {Record<string, string>} [headers]
 * @property {AbortSignal} [signal]
 * @property {number} [bodies] The JSON depth of messages in the response.
 * @property {number} [patience] For a read: a timeout in ms, after which the node counts as down.
 * @property {boolean} [isRead] Whether the request changes nothing.
 */

/**
 * Pages read with `get`, and write through `action.js`.
 * @param {string} method
 * @param {string} path Relative to `/v1`.
 * @param {Options} [options]
 * @returns {Promise<any>}
 */
export async function request(method, path, { headers = {}, ...options } = {}) {
  const { json, text, signal: stop, bodies = 0, patience, isRead } = options;
  const body = text ?? (json === undefined ? undefined : JSON.stringify(json));
  if (body !== undefined) headers = { ...headers, 'content-type': 'application/json' };
  const sentToken = token.value;
  if (sentToken) headers = { ...headers, authorization: `Bearer ${sentToken}` };
  const timeout = AbortSignal.timeout(patience ?? TIMEOUT_MS);
  const either = stop ? AbortSignal.any([stop, timeout]) : timeout;
  let response, data;
  try {
    const init = { method, body, headers, signal: either };
    ({ response, data } = await (patience ? exchangeUrgently(path, init) : exchange(path, init)));
  } catch {
    if (!stop?.aborted && (!timeout.aborted || patience)) downSince.value ||= Date.now();
    throw unanswered(isRead);
  }
  const isApi = isFromApi(response, data);
  hasSignInEnded.value = !isApi && isChallenge(response);
  if (hasSignInEnded.value) {
    downSince.value = 0;
    throw new Problem({ code: 'sign_in_ended', title: 'Your sign-in has ended', detail: 'Reload the page.' });
  }
  if (!isApi) {
    // A proxy responded in place of an unreachable node.
    downSince.value ||= Date.now();
    throw unanswered(isRead);
  }
  downSince.value = 0;
  const date = Date.parse(response.headers.get('date') ?? '');
  // The header has only one-second resolution.
  aheadMs = Math.abs(date - Date.now()) > 2_000 ? date - Date.now() : 0;
  if (response.ok) return data ? JSON.parse(exact(data, bodies)) : null;
  const problem = new Problem(JSON.parse(data));
  // Another tab may have supplied a token meanwhile, to which this refusal does not apply.
  if (sentToken !== token.value) throw problem;
  if (problem.status === 401) needsToken.value = true;
  const right = permissionFor(method, path);
  if (problem.status === 403 && token.value && right) forbidden.value = new Set([...forbidden.value, right]);
  throw problem;
}

/** @param {string} path @param {RequestInit} init */
async function exchange(path, init) {
  // A relative URL also works under a proxy's path prefix. Following a redirect to a sign-in
  // page would fail in the same way as a request to an unreachable node.
  const response = await fetch(`v1${path}`, { ...init, cache: 'no-store', redirect: 'manual' });
  return { response, data: await response.text() };
}

/**
 * Reads that hang in an outage can take all six connections that a browser's tabs share for one node. Requests without
 * cookies have six of their own, so a late read is repeated as one. A sign-in proxy refuses it, which is ignored.
 * @param {string} path
 * @param {RequestInit & {signal: AbortSignal}} init
 */
function exchangeUrgently(path, init) {
  const answered = new AbortController();
  const both = { ...init, signal: AbortSignal.any([init.signal, answered.signal]) };
  const repeat = async () => {
    await new Promise((resolve) => setTimeout(resolve, REPEAT_AFTER_MS));
    const result = await exchange(path, { ...both, credentials: 'omit' });
    if (!result.response.ok || !isFromApi(result.response, result.data)) throw new Error('refused');
    return result;
  };
  return Promise.any([exchange(path, both), repeat()]).finally(() => answered.abort());
}

/** Some proxies also report errors in JSON. @param {Response} response @param {string} body */
function isFromApi({ ok, status, headers }, body) {
  if (!headers.get('content-type')?.includes('json')) return status === 204;
  if (ok) return true;
  try {
    const { code, title } = JSON.parse(body);
    return Boolean(code && title);
  } catch {
    return false;
  }
}

/** A sign-in proxy redirects a request, refuses it, or serves its form. @param {Response} response */
const isChallenge = ({ type, status }) => type === 'opaqueredirect' || [200, 401, 403].includes(status);

/** @param {string} path @param {Options} [options] */
export const get = (path, options) => request('GET', path, { ...options, isRead: true });

/**
 * A GET that needs read permission on all queues. It is not repeated after a 403.
 * @param {string} path
 * @param {Options} options
 */
export const getGlobal = async (path, options) => (may('read', '*') ? get(path, options) : undefined);

export const MAY_HAVE_ACTED = 'The request may have taken effect. Check before you retry.';

/** @param {boolean} [isRead] */
function unanswered(isRead) {
  const detail = isRead ? '' : MAY_HAVE_ACTED;
  return new Problem({ code: 'unanswered', title: 'This node is not responding', detail });
}
