// A message body as JSON, text or bytes.

import { read, readable } from '../json.js';
import { Copy } from '../parts.js';
import { useShowMore } from '../some.js';
import { bytes, cut } from '../text.js';
import { html, useState } from '../ui.js';

/** @typedef {import('../types.js').Message} Message */
/** @typedef {import('../json.js').Value} Value */

/**
 * Returns a job's arguments, or else the first 200 characters of the body. Undefined if it is binary or absent.
 * @param {Message} message
 */
export function preview(message) {
  if (message.arguments_summary !== undefined) return message.arguments_summary;
  const text = exactText(message);
  return text === undefined ? undefined : cut(message.body === undefined ? text : readable(text), 200);
}

/** @typedef {Pick<Message, 'body' | 'body_base64'>} HasBody A message or a schedule. */

/**
 * Returns the body as it was sent. Undefined if it is binary or absent. If both fields are present, `body`
 * is only a substitute: it has `\ufffd` for half a surrogate pair, or is `null` for very deep JSON.
 * @param {HasBody} source
 */
export const exactText = ({ body, body_base64: base64 }) => (base64 === undefined ? body : asText(decode(base64)));

/** @param {string} base64 */
const decode = (base64) => Uint8Array.from(atob(base64), (char) => char.charCodeAt(0));

/**
 * Decodes UTF-8. Returns undefined if the bytes are invalid.
 * @param {Uint8Array} raw
 */
function asText(raw) {
  try {
    return new TextDecoder('utf-8', { fatal: true, ignoreBOM: true }).decode(raw);
  } catch {
    return undefined;
  }
}

/** @param {{message: Message}} props */
export function Body({ message }) {
  const { body, body_base64: base64 } = message;
  const raw = base64 === undefined ? new TextEncoder().encode(body) : decode(base64);
  const text = exactText(message);
  const views = [...(body === undefined ? [] : ['JSON']), ...(text === undefined ? [] : ['Text']), 'Bytes'];
  const [wanted, setWanted] = useState(views[0]);
  const view = views.includes(wanted) ? wanted : views[0];
  return html`<section class="content">
    <div class="title">
      <h3>Body</h3>
      <span>${bytes(message.body_bytes)}</span>
      <span class="buttons">
        ${views.map((its) => html`<button type="button" class="small" aria-pressed=${its === view} onClick=${() => setWanted(its)}>${its}</button>`)}
        ${text !== undefined && html`<${Copy} text=${text} />`}
      </span>
    </div>
    ${view === 'JSON' && html`<${Json} text=${text} />`}
    ${view === 'Text' && html`<pre class="body">${text}</pre>`}
    ${view === 'Bytes' && html`<${Bytes} raw=${raw} />`}
  </section>`;
}

/** @param {{text: string, omit?: (member: {name?: string, value: Value}) => boolean}} props `omit` hides top-level members. */
export function Json({ text, omit }) {
  let value;
  try {
    value = read(text);
    if (omit) value.members = value.members?.filter((member) => !omit(member));
  } catch {
    // Deeply nested JSON overflows the parser's stack.
    return html`<pre class="body">${text}</pre>`;
  }
  return html`<div class="json"><${Part} value=${value} depth=${0} /></div>`;
}

/** @param {{value: Value, name?: string, depth: number}} props */
function Part({ value, name, depth }) {
  const [isOpen, setOpen] = useState(depth < 2);
  const [members, more] = useShowMore(value.members ?? [], 100);
  const label = name !== undefined && html`<span class="name">${name}</span>: `;
  if (!value.members) {
    const kind = value.text.startsWith('"') ? 'string' : 'word';
    return html`<div>${label}<span class=${kind}>${readable(value.text)}</span></div>`;
  }
  const what = value.text === '{' ? `{ ${value.members.length} }` : `[ ${value.members.length} ]`;
  return html`<details open=${isOpen} onToggle=${(/** @type {any} */ event) => setOpen(event.currentTarget.open)}>
    <summary>${label}<span class="count">${what}</span></summary>
    ${isOpen && members.map((member, i) => html`<${Part} key=${i} value=${member.value} name=${member.name} depth=${depth + 1} />`)}
    ${isOpen && more}
  </details>`;
}

/** @param {{raw: Uint8Array}} props */
function Bytes({ raw }) {
  const starts = Array.from({ length: Math.ceil(raw.length / 16) }, (_, line) => line * 16);
  const [shown, more] = useShowMore(starts, 256);
  const lines = shown.map((start) => {
    const part = [...raw.subarray(start, start + 16)];
    const hex = part.map((byte) => byte.toString(16).padStart(2, '0')).join(' ');
    const text = part.map((byte) => (byte > 31 && byte < 127 ? String.fromCharCode(byte) : '.')).join('');
    return `${start.toString(16).padStart(6, '0')}  ${hex.padEnd(47)}  ${text}`;
  });
  return html`<pre class="hex">${lines.join('\n')}</pre>${more}`;
}
