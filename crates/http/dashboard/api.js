// The client for the `/v1` API of the node that served the page.

import { exact } from './json.js';
import { signal } from './vendor/signals.js';

/** Exceeds the 10 s that one bulk delete request can take. */
const TIMEOUT_MS = 30_000;

const TOKEN = 'trellis-token';

/** The browser may deny access to session storage. */
function store() {
  try {
    return window.sessionStorage;
  } catch {
    return null;
  }
}

/** The API token, kept until the tab closes. */
export const token = signal(store()?.getItem(TOKEN) ?? '');

/** Set by a 401 response. */
export const needsToken = signal(false);

/** When the node stopped responding; 0 while it responds. */
export const downSince = signal(0);

/** The denied permissions, as `permissionFor` formats them. */
const forbidden = signal(/** @type {ReadonlySet<string>} */ (new Set()));

/**
 * True unless the node has denied this permission.
 * @param {'read' | 'produce' | 'admin'} right
 * @param {string} queue
 */
export const may = (right, queue) => !forbidden.value.has(`${right} ${encodeURIComponent(queue)}`);

/** The node's clock minus the browser's. */
let aheadMs = 0;

export const now = () => Date.now() + aheadMs;

/** @param {string} text */
export function setToken(text) {
  token.value = text;
  needsToken.value = false;
  forbidden.value = new Set();
  if (text) store()?.setItem(TOKEN, text);
  else store()?.removeItem(TOKEN);
}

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
}

/** @param {unknown} error */
export function problemOf(error) {
  if (error instanceof Problem) return error;
  const title = 'Internal dashboard error';
  return new Problem({ code: 'page', title, detail: error instanceof Error ? `${error.name}: ${error.message}` : '' });
}

/**
 * Builds an API path, URL-encoding each interpolated value.
 * @param {TemplateStringsArray} texts
 * @param {...string} parts
 */
export function at(texts, ...parts) {
  return texts.reduce((path, text, i) => {
    const part = parts[i - 1] ?? '';
    if (part === '.' || part === '..') {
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
  if (method === 'PATCH' || path.endsWith('/actions') || path.endsWith('/preview')) return undefined;
  const right = method === 'GET' ? 'read' : path.endsWith('/messages') ? 'produce' : 'admin';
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
 * @property {number} [patience] A timeout in ms, after which the node counts as down.
 */

/**
 * @param {string} method
 * @param {string} path Relative to `/v1`.
 * @param {Options} [options]
 * @returns {Promise<any>}
 */
export async function request(method, path, { json, text, headers = {}, signal: stop, bodies = 0, patience } = {}) {
  const body = text ?? (json === undefined ? undefined : JSON.stringify(json));
  if (body !== undefined) headers = { ...headers, 'content-type': 'application/json' };
  if (token.value) headers = { ...headers, authorization: `Bearer ${token.value}` };
  const timeout = AbortSignal.timeout(patience ?? TIMEOUT_MS);
  const either = stop ? AbortSignal.any([stop, timeout]) : timeout;
  let response, data;
  try {
    // A relative URL also works under a proxy's path prefix.
    response = await fetch(`v1${path}`, { method, body, headers, signal: either, cache: 'no-store' });
    data = await response.text();
  } catch {
    if (!stop?.aborted && (!timeout.aborted || patience)) downSince.value ||= Date.now();
    throw unanswered(method);
  }
  const isApi = response.headers.get('content-type')?.includes('json') || response.status === 204;
  if (!isApi) {
    // A proxy responded in place of an unreachable node.
    downSince.value ||= Date.now();
    throw unanswered(method);
  }
  downSince.value = 0;
  const date = Date.parse(response.headers.get('date') ?? '');
  // The header has only one-second resolution.
  aheadMs = Math.abs(date - Date.now()) > 2_000 ? date - Date.now() : 0;
  if (response.ok) return data ? JSON.parse(exact(data, bodies)) : null;
  const problem = new Problem(JSON.parse(data));
  if (problem.status === 401) needsToken.value = true;
  const right = permissionFor(method, path);
  if (problem.status === 403 && token.value && right) forbidden.value = new Set([...forbidden.value, right]);
  throw problem;
}

/**
 * A GET that needs read permission on all queues. It is not repeated after a 403.
 * @param {string} path
 * @param {Options} options
 */
export const getGlobal = async (path, options) => (may('read', '*') ? request('GET', path, options) : undefined);

/** @param {string} method */
function unanswered(method) {
  const detail = method === 'GET' ? '' : 'The request may have taken effect. Check before you retry.';
  return new Problem({ code: 'unanswered', title: 'This node is not responding', detail });
}

export function idempotencyKey() {
  // `randomUUID` requires HTTPS.
  return Array.from(crypto.getRandomValues(new Uint32Array(4)), (word) => word.toString(36)).join('-');
}
