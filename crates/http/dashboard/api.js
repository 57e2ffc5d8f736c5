// Everything the dashboard knows and does goes through `/v1`, on the node that served the page.

import { exact } from './json.js';
import { signal } from './vendor/signals.js';

/** How long an answer may take. Deleting many messages goes on for 10 s in one request. */
const PATIENCE_MS = 30_000;

const TOKEN = 'trellis-token';

/** The tab's own store; a browser may forbid it. */
function store() {
  try {
    return window.sessionStorage;
  } catch {
    return null;
  }
}

/** The API token. Only this tab has it, for as long as it is open. */
export const token = signal(store()?.getItem(TOKEN) ?? '');

/** Whether the node wants another token. */
export const tokenWanted = signal(false);

/** Since when this node has not answered; 0 if it does. */
export const silentSince = signal(0);

/** What the token turned out not to allow, as `rightFor` names it. */
const forbidden = signal(/** @type {ReadonlySet<string>} */ (new Set()));

/**
 * Whether a button for it is of use, as far as is known.
 * @param {'read' | 'produce' | 'admin'} right
 * @param {string} queue
 */
export const may = (right, queue) => !forbidden.value.has(`${right} ${encodeURIComponent(queue)}`);

/** By how much the node's clock is ahead of this one's. */
let aheadMs = 0;

export const now = () => Date.now() + aheadMs;

/** @param {string} text */
export function setToken(text) {
  token.value = text;
  tokenWanted.value = false;
  forbidden.value = new Set();
  if (text) store()?.setItem(TOKEN, text);
  else store()?.removeItem(TOKEN);
}

/** Why something was not done: what the node said, or that it said nothing. */
export class Problem extends Error {
  /** @param {{status?: number, code: string, title: string, detail?: string, field?: string, selection?: string}} said */
  constructor(said) {
    super(said.title);
    this.status = said.status ?? 0;
    this.code = said.code;
    this.title = said.title;
    this.detail = said.detail ?? '';
    this.field = said.field ?? '';
    /** What is left to be done, if it was done in part. */
    this.selection = said.selection ?? '';
  }
}

/** @param {unknown} error */
export function problemOf(error) {
  if (error instanceof Problem) return error;
  const title = 'Internal dashboard error';
  return new Problem({ code: 'page', title, detail: error instanceof Error ? `${error.name}: ${error.message}` : '' });
}

/**
 * An address of the API; what is put in with `${}` is a part of it, whatever it has in it.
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
 * Which right is missing if a request is refused, and in which queue; `*` if it has to do with all. Nothing if that may be
 * another queue, to which messages would go.
 * @param {string} method
 * @param {string} path
 */
function rightFor(method, path) {
  if (method === 'PATCH' || path.endsWith('/actions') || path.endsWith('/preview')) return undefined;
  const right = method === 'GET' ? 'read' : path.endsWith('/messages') ? 'produce' : 'admin';
  const [, group, queue] = path.split(/[/?]/);
  return `${right} ${group === 'queues' ? (queue ?? '') : '*'}`;
}

/**
 * @typedef {object} Asked
 * @property {unknown} [json] What is sent.
 * @property {string} [text] The same, written already.
 * @property {Record<string, string>} [headers]
 * @property {AbortSignal} [signal]
 * @property {number} [bodies] How deep in the answer messages are, if it has any.
 * @property {number} [patience] Milliseconds. Who sets them asks for something that a sound node answers at once.
 */

/**
 * @param {string} method
 * @param {string} path Behind `/v1`.
 * @param {Asked} [asked]
 * @returns {Promise<any>}
 */
export async function ask(method, path, { json, text, headers = {}, signal: stop, bodies = 0, patience } = {}) {
  const body = text ?? (json === undefined ? undefined : JSON.stringify(json));
  if (body !== undefined) headers = { ...headers, 'content-type': 'application/json' };
  if (token.value) headers = { ...headers, authorization: `Bearer ${token.value}` };
  const late = AbortSignal.timeout(patience ?? PATIENCE_MS);
  const either = stop ? AbortSignal.any([stop, late]) : late;
  let response, said;
  try {
    // Relative to the page, so that it also works behind another server's path.
    response = await fetch(`v1${path}`, { method, body, headers, signal: either, cache: 'no-store' });
    said = await response.text();
  } catch {
    if (!stop?.aborted && (!late.aborted || patience)) silentSince.value ||= Date.now();
    throw unanswered(method);
  }
  const isOurs = response.headers.get('content-type')?.includes('json') || response.status === 204;
  if (!isOurs) {
    // Something in between answers for a node that is gone.
    silentSince.value ||= Date.now();
    throw unanswered(method);
  }
  silentSince.value = 0;
  const date = Date.parse(response.headers.get('date') ?? '');
  // The header has whole seconds.
  aheadMs = Math.abs(date - Date.now()) > 2_000 ? date - Date.now() : 0;
  if (response.ok) return said ? JSON.parse(exact(said, bodies)) : null;
  const problem = new Problem(JSON.parse(said));
  if (problem.status === 401) tokenWanted.value = true;
  const right = rightFor(method, path);
  if (problem.status === 403 && token.value && right) forbidden.value = new Set([...forbidden.value, right]);
  throw problem;
}

/**
 * What only those see who may see all queues. Others are refused once, and not every few seconds.
 * @param {string} path
 * @param {Asked} asked
 */
export const askOfAll = async (path, asked) => (may('read', '*') ? ask('GET', path, asked) : undefined);

/** @param {string} method */
function unanswered(method) {
  const detail =
    method === 'GET' ? '' : 'The request may have taken effect. Check before you retry.';
  return new Problem({ code: 'unanswered', title: 'This node is not responding', detail });
}

/** Names a request, so that it takes effect once however often it is repeated. */
export function idempotencyKey() {
  // `randomUUID` is missing on pages without https.
  return Array.from(crypto.getRandomValues(new Uint32Array(4)), (word) => word.toString(36)).join('-');
}
