// Shared components.

import { may, now } from './api.js';
import { route } from './route.js';
import { DASH, span } from './text.js';
import { html, signal, useEffect, useId, useRef } from './ui.js';

/** @typedef {any} Content Anything that Preact can render. */

/** The status notice, which screen readers also announce. */
export const notice = signal('');

let timer = 0;

/** @param {string} text */
export function notify(text) {
  notice.value = text;
  clearTimeout(timer);
  timer = window.setTimeout(() => {
    notice.value = '';
  }, 8_000);
}

const exact = new Intl.DateTimeFormat('en-GB', { dateStyle: 'medium', timeStyle: 'long' });

/** Formats in the browser's time zone. @param {string | number | Date} at */
export const dateTime = (at) => exact.format(new Date(at));

/**
 * A relative time, with the exact time on hover.
 * @param {{at?: string | number}} props
 */
export function Moment({ at }) {
  if (at === undefined) return DASH;
  const moment = new Date(at);
  const seconds = (now() - moment.getTime()) / 1_000;
  const text = seconds < -0.5 ? `in ${span(-seconds, 1)}` : seconds < 1 ? 'just now' : `${span(seconds, 1)} ago`;
  return html`<time datetime=${moment.toISOString()} title=${dateTime(moment)}>${text}</time>`;
}

/**
 * A labeled number.
 * @param {{label: string, value: string, href?: string, hint?: string, tone?: string}} props
 */
export function Tile({ label, value, href, hint, tone = '' }) {
  const inner = html`<span class="value">${value}</span><span class="label">${label}</span>`;
  return html`<li class=${`tile ${tone}`} title=${hint}>${href ? html`<a href=${href}>${inner}</a>` : inner}</li>`;
}

/** @param {{problem?: import('./api.js').Problem, again?: () => void}} props */
export function Fault({ problem, again }) {
  if (!problem) return null;
  return html`<div class="fault" role="alert">
    <strong>${problem.title}.</strong> ${problem.detail}
    ${again && html` <button type="button" onClick=${again}>Retry</button>`}
  </div>`;
}

/** Warns about unreachable groups. @param {{groups?: number[]}} props */
export function Missing({ groups = [] }) {
  if (groups.length === 0) return null;
  const who = groups.length === 1 ? `Group ${groups[0]} is` : `Groups ${groups.join(', ')} are`;
  return html`<p class="health warn" role="status">${who} unreachable, so this page is incomplete.</p>`;
}

/**
 * A button that is hidden once the node has denied `needs` on `queue`.
 * @param {{does: () => void, needs?: 'produce' | 'admin', queue?: string, kind?: string, disabled?: boolean, hint?: string, children?: Content}} props
 */
export function Act({ does, needs = 'admin', queue = route.value.path[1] ?? '', kind = '', disabled = false, hint, children }) {
  if (!may(needs, queue)) return null;
  return html`<button type="button" class=${kind} disabled=${disabled} title=${hint} onClick=${does}>${children}</button>`;
}

/**
 * A modal dialog. Closing it restores the focus.
 * @param {{title: string, close: () => void, busy?: boolean, children?: Content}} props
 */
export function Dialog({ title, close, busy = false, children }) {
  const box = useRef(/** @type {HTMLDialogElement | null} */ (null));
  const id = useId();
  useEffect(() => {
    const dialog = box.current;
    dialog?.showModal();
    return () => dialog?.close();
  }, []);
  const cancel = (/** @type {Event} */ event) => {
    event.preventDefault();
    if (!busy) close();
  };
  return html`<dialog ref=${box} aria-labelledby=${id} onCancel=${cancel}>
    <h2 id=${id}>${title}</h2>
    ${children}
  </dialog>`;
}

/**
 * @param {{label: string, hint?: Content, children?: Content}} props `children` is the input.
 */
export function Field({ label, hint, children }) {
  return html`<label class="field"><span>${label}</span>${children}${hint && html`<small>${hint}</small>`}</label>`;
}

/** @param {string} text */
async function copy(text) {
  try {
    await navigator.clipboard.writeText(text);
  } catch {
    // The Clipboard API requires HTTPS.
    const area = document.createElement('textarea');
    area.value = text;
    (document.querySelector('dialog[open]') ?? document.body).append(area);
    area.select();
    document.execCommand('copy');
    area.remove();
  }
  notify('Copied');
}

/** @param {{text: string, what?: string}} props */
export function Copy({ text, what = 'Copy' }) {
  return html`<button type="button" class="small" onClick=${() => copy(text)}>${what}</button>`;
}

/** @param {{text: string}} props */
export function Command({ text }) {
  return html`<div class="command"><pre>${text}</pre><${Copy} text=${text} /></div>`;
}

/**
 * A sparkline.
 * @param {{values: number[], label: string}} props
 */
export function Trend({ values, label }) {
  if (values.length < 2) return html`<span class="trend"></span>`;
  const most = Math.max(...values, 1);
  const step = 100 / (values.length - 1);
  const points = values.map((value, i) => `${(i * step).toFixed(1)},${(22 - (20 * value) / most).toFixed(1)}`);
  return html`<svg class="trend" viewBox="0 0 100 24" preserveAspectRatio="none" role="img" aria-label=${label}>
    <title>${label}</title>
    <polyline points=${points.join(' ')} />
  </svg>`;
}

/** @param {{children?: Content}} props */
export const Empty = ({ children }) => html`<div class="empty">${children}</div>`;
