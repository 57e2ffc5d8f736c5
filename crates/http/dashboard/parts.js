// Shared components.

import { hasSignInEnded, now } from './api.js';
import { route } from './route.js';
import { DASH, span } from './text.js';
import { html, signal, useLayoutEffect, useMemo, useRef } from './ui.js';

/** @typedef {any} Content Anything that Preact can render. */

/** The status notice, which screen readers also announce. */
export const notice = signal('');

/** The open dialog; see `dialog.js`. */
export const dialog = signal(
  /** @type {{View: (props: any) => Content, props: any, key: number} | undefined} */ (undefined),
);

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

const ticks = signal(0);
setInterval(() => document.hidden || ticks.value++, 1_000);

/** The seconds since `moment`. A component that calls this is rendered again every second. @param {number} moment */
export function secondsSince(moment) {
  void ticks.value;
  return (now() - moment) / 1_000;
}

/** The rest of a time that was `ms` long when `of` was read. @param {{ms?: number, of: object}} props */
export function Countdown({ ms = 0, of }) {
  const end = useMemo(() => now() + ms, [of]);
  return span(-secondsSince(end));
}

/**
 * A relative time, with the exact time on hover.
 * @param {{at?: string | number}} props
 */
export function Moment({ at }) {
  if (at === undefined) return DASH;
  const moment = new Date(at);
  const seconds = secondsSince(moment.getTime());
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

/** Renders the `quoted` parts of a server's sentence as code. @param {string} text */
export const withCode = (text) =>
  text.split(/`([^`\s](?:[^`]*[^`\s])?)`/).map((part, i) => (i % 2 ? html`<code>${part}</code>` : part));

/** @param {{problem?: import('./api.js').Problem, again?: () => void}} props */
export function Fault({ problem, again }) {
  // A request that loads a page can be repeated, and the banner already explains this failure.
  if (!problem || (again && problem.code === 'sign_in_ended' && hasSignInEnded.value)) return null;
  return html`<div class="fault" role="alert">
    <strong>${problem.title}${problem.detail ? ':' : '.'}</strong> ${withCode(problem.detail)}
    ${problem.status > 0 && html`<${ManualLink} page="docs/errors/api.md" anchor=${problem.code}>(about this error)<//>`}
    ${again && html` <button type="button" onClick=${again}>Try again</button>`}
  </div>`;
}

/**
 * A link to the manual's site, or nothing if this build does not know its address.
 * @param {{page?: string, anchor?: string, children?: Content}} props `page` is a path in the repository.
 */
export function ManualLink({ page = '', anchor, children }) {
  const site = document.body.dataset.manual;
  if (!site) return null;
  const path = page.replace(/^docs\/(.*)\.md$/, '$1.html') + (anchor ? `#${anchor}` : '');
  return html` <a href=${site + path} target="_blank">${children}</a>`;
}

/** Warns about unreachable shards. @param {{shards?: number[]}} props */
export function Missing({ shards = [] }) {
  if (shards.length === 0) return null;
  const who = shards.length === 1 ? `Shard ${shards[0]} is` : `Shards ${shards.join(', ')} are`;
  return html`<p class="health warn" role="status">${who} unreachable, so this page is incomplete.</p>`;
}

/**
 * A form whose fields default to the query of the URL. A new query resets it, because remounting would lose the focus.
 * @param {{submit: (fields: Record<string, string>) => void, children?: Content}} props
 */
export function QueryForm({ submit, children }) {
  const form = useRef(/** @type {HTMLFormElement | null} */ (null));
  useLayoutEffect(() => form.current?.reset(), [route.value.query.toString()]);
  const onSubmit = (/** @type {any} */ event) => {
    event.preventDefault();
    submit(Object.fromEntries([...new FormData(event.target)].map(([field, value]) => [field, String(value).trim()])));
  };
  return html`<form class="filter" role="search" ref=${form} onSubmit=${onSubmit}>${children}</form>`;
}

/** A select of a `QueryForm`. @param {{label: string, name: string, options: Record<string, string>, submits?: boolean}} props */
export function QuerySelect({ label, name, options, submits }) {
  const current = route.value.query.get(name) ?? '';
  return html`<label>${label}
    <select name=${name} onChange=${(/** @type {any} */ event) => submits && event.target.form.requestSubmit()}>
      ${Object.entries(options).map(([value, text]) => html`<option value=${value} defaultSelected=${value === current}>${text}</option>`)}
    </select>
  </label>`;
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

/** @param {{children?: Content}} props */
export const Empty = ({ children }) => html`<div class="empty">${children}</div>`;
