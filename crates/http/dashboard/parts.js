// What several pages are made of.

import { may, now } from './api.js';
import { route } from './route.js';
import { DASH, span } from './text.js';
import { html, signal, useEffect, useId, useRef } from './ui.js';

/** @typedef {any} Content Anything that can stand on a page. */

/** What was done last, for those who see it and those who hear it. */
export const said = signal('');

let silence = 0;

/** @param {string} text */
export function say(text) {
  said.value = text;
  clearTimeout(silence);
  silence = window.setTimeout(() => {
    said.value = '';
  }, 8_000);
}

const exact = new Intl.DateTimeFormat('en-GB', { dateStyle: 'medium', timeStyle: 'long' });

/** By this browser's clock. @param {string | number | Date} at */
export const exactly = (at) => exact.format(new Date(at));

/**
 * How long ago, and the exact time on hover.
 * @param {{at?: string | number}} props
 */
export function Moment({ at }) {
  if (at === undefined) return DASH;
  const moment = new Date(at);
  const seconds = (now() - moment.getTime()) / 1_000;
  const text = seconds < -0.5 ? `in ${span(-seconds, 1)}` : seconds < 1 ? 'just now' : `${span(seconds, 1)} ago`;
  return html`<time datetime=${moment.toISOString()} title=${exactly(moment)}>${text}</time>`;
}

/**
 * A number with its name.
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

/** That some of what there is can't be shown. @param {{groups?: number[]}} props */
export function Missing({ groups = [] }) {
  if (groups.length === 0) return null;
  const who = groups.length === 1 ? `Group ${groups[0]} is` : `Groups ${groups.join(', ')} are`;
  return html`<p class="health warn" role="status">${who} unreachable, so this page is incomplete.</p>`;
}

/**
 * A button for what changes something. It is gone if the token does not allow that, in the queue that the page is about
 * if no other is named.
 * @param {{does: () => void, needs?: 'produce' | 'admin', queue?: string, kind?: string, disabled?: boolean, hint?: string, children?: Content}} props
 */
export function Act({ does, needs = 'admin', queue = route.value.path[1] ?? '', kind = '', disabled = false, hint, children }) {
  if (!may(needs, queue)) return null;
  return html`<button type="button" class=${kind} disabled=${disabled} title=${hint} onClick=${does}>${children}</button>`;
}

/**
 * Stands above the page until it is closed, which gives the focus back.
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
    // Pages without https have no clipboard.
    const area = document.createElement('textarea');
    area.value = text;
    (document.querySelector('dialog[open]') ?? document.body).append(area);
    area.select();
    document.execCommand('copy');
    area.remove();
  }
  say('Copied');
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
 * A line through some numbers.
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
