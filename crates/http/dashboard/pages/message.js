// One message: what it says, and what became of it so far.

import { ask, at } from '../api.js';
import { read } from '../json.js';
import { useLive } from '../live.js';
import { Act, Copy, Fault, Moment, asText, decode, useSome } from '../parts.js';
import { go, to } from '../route.js';
import { bytes, count } from '../text.js';
import { html, useState } from '../ui.js';
import { Change } from './change.js';
import { Fate, LABELS, Tags, verbs } from './messages.js';
import { Send } from './send.js';

/** @typedef {import('../types.js').Message} Message */
/** @typedef {import('../json.js').Value} Value */

const STATES = { ready: 'ready', delayed: 'delayed', in_flight: 'in flight', dead: 'dead' };

/** @type {Record<import('./change.js').Verb, string>} */
const KINDS = { retry: 'first', redrive: 'first', move: '', delete: 'danger' };

/** @param {{name: string, id: string, cluster?: import('../types.js').Cluster, managed?: boolean}} props */
export function MessagePage({ name, id, cluster, managed }) {
  const [change, setChange] = useState(/** @type {import('./change.js').Plan | undefined} */ (undefined));
  const [isSending, setSending] = useState(false);
  const { data, problem, again } = useLive(
    (stop) => /** @type {Promise<Message>} */ (ask('GET', at`/queues/${name}/messages/${id}`, { signal: stop, bodies: 1 })),
    `${name}/${id}`,
  );
  const isGone = problem?.code === 'message_not_found';
  if (!data) return html`<${Fault} problem=${problem} again=${again} />`;
  const { state } = data;
  const plan = (/** @type {import('./change.js').Verb} */ verb) =>
    setChange({ queue: name, verb, state, chosen: [data], filter: new URLSearchParams() });
  const close = () => {
    setChange(undefined);
    if (change?.verb === 'retry') again();
    else go(to(['queues', name, 'messages'], { state }));
  };
  return html`<p class="way"><a href=${to(['queues', name, 'messages'], { state })}>${state === 'dead' ? 'Dead letters' : 'Messages'}</a></p>
    <div class="title">
      <h2>${data.id}</h2>
      <span class=${state === 'dead' ? 'tag warn' : 'tag'}>${isGone ? 'no longer in this queue' : STATES[state]}</span>
      ${!isGone &&
      html`<span class="buttons">
        ${managed && data.body !== undefined && html`<${Act} needs="produce" does=${() => setSending(true)}>Edit and send…<//>`}
        ${verbs(state, [data]).map((verb) => html`<${Act} kind=${KINDS[verb]} does=${() => plan(verb)}>${LABELS[verb]}<//>`)}
      </span>`}
    </div>
    ${isGone ? html`<p>This message was completed, deleted or moved. Its last known state is shown.</p>` : html`<${Fault} problem=${problem} again=${again} />`}
    <dl>
      <dt>Status</dt><dd><${Fate} message=${data} cluster=${cluster} /></dd>
      <dt>Sent</dt><dd><${Moment} at=${data.sent_at} /></dd>
      <dt>Deliveries</dt><dd>${count(data.attempt)}</dd>
      <dt>Failures</dt>
      <dd>${count(state === 'dead' && data.died ? data.died.failures : data.failures)}${data.failures_left !== undefined && state !== 'dead' && ` (retries left: ${count(data.failures_left)})`}</dd>
      <dt>Priority</dt><dd>${count(data.priority)}</dd>
      ${(data.key || data.labels) && html`<dt>Key and labels</dt><dd><${Tags} name=${name} state=${state} message=${data} /></dd>`}
      ${data.died && html`<dt>Source queue</dt><dd><a href=${to(['queues', data.died.queue])}>${data.died.queue}</a>, <${Moment} at=${data.died.at} /></dd>`}
    </dl>
    <${Body} message=${data} />
    ${change && html`<${Change} plan=${change} close=${close} />`}
    ${isSending && html`<${Send} name=${name} like=${data} close=${() => setSending(false)} />`}`;
}

/** @param {{message: Message}} props */
function Body({ message }) {
  const { body, body_base64: base64 } = message;
  const raw = base64 === undefined ? new TextEncoder().encode(body) : decode(base64);
  const text = body ?? asText(raw);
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
    ${view === 'JSON' && body !== undefined && html`<${Json} text=${body} />`}
    ${view === 'Text' && html`<pre class="body">${text}</pre>`}
    ${view === 'Bytes' && html`<${Bytes} raw=${raw} />`}
  </section>`;
}

/** @param {{text: string}} props */
function Json({ text }) {
  let value;
  try {
    value = read(text);
  } catch {
    // Thousands of brackets in each other.
    return html`<pre class="body">${text}</pre>`;
  }
  return html`<div class="json"><${Part} value=${value} depth=${0} /></div>`;
}

/** @param {{value: Value, name?: string, depth: number}} props */
function Part({ value, name, depth }) {
  const [isOpen, setOpen] = useState(depth < 2);
  const [members, more] = useSome(value.members ?? [], 100);
  const label = name !== undefined && html`<span class="name">${name}</span>: `;
  if (!value.members) {
    const kind = value.text.startsWith('"') ? 'string' : 'word';
    return html`<div>${label}<span class=${kind}>${value.text}</span></div>`;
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
  const [shown, more] = useSome(starts, 256);
  const lines = shown.map((start) => {
    const part = [...raw.subarray(start, start + 16)];
    const hex = part.map((byte) => byte.toString(16).padStart(2, '0')).join(' ');
    const text = part.map((byte) => (byte > 31 && byte < 127 ? String.fromCharCode(byte) : '.')).join('');
    return `${start.toString(16).padStart(6, '0')}  ${hex.padEnd(47)}  ${text}`;
  });
  return html`<pre class="hex">${lines.join('\n')}</pre>${more}`;
}
