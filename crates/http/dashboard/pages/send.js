// The dialogs that send a new message, or an edited copy of an existing one.

import { ActionDialog, outdated, preview, useAction, useFields } from '../action.js';
import { Problem, at, get } from '../api.js';
import { isJson } from '../json.js';
import { isUnresolved } from '../outcomes.js';
import { Field } from '../parts.js';
import { html } from '../ui.js';
import { DURATION_INPUT, parseDuration } from '../units.js';
import { exactText } from './body.js';

/** @typedef {import('../types.js').Message} Message */
/** @typedef {{body: string, delay: string, key: string, labels: string}} Values */

/**
 * Says what a queue has done with a message.
 * @param {import('../types.js').Sent} sent
 * @param {string} stored The notice for a message that the queue has stored.
 */
export function describeSent({ id, status, replaced, code = '', detail }, stored) {
  if (status === 'refused') throw new Problem({ code, title: 'The job was refused', detail });
  if (status === 'duplicate') return `No new job was stored, because the queue has already received it as ${id}`;
  return replaced ? `${stored}. It has replaced ${replaced}` : stored;
}

/** A plain tube cannot recognize a repeated request. @param {{wasLost: boolean}} action @param {boolean} [isManaged] */
const sendLabel = ({ wasLost }, isManaged) => (wasLost && !isManaged ? 'Send a possible duplicate' : 'Send');

/** @param {{name: string}} props */
export function Send({ name }) {
  const [values, field] = useFields({ body: '', delay: '', key: '', labels: '' });
  const { body, delay, key, labels } = values;
  const action = useAction({
    read: (signal) => /** @type {Promise<import('../types.js').Queue>} */ (get(at`/queues/${name}`, { signal })),
    submit: async ({ write }, { managed }) => {
      const json = {
        body_base64: toBase64(managed ? (isJson(body) ? body.trim() : JSON.stringify(body)) : body),
        ...(delay && { delay_s: parseDuration(delay) }),
        ...(key && { key }),
        ...(labels.trim() && { labels: parseLabels(labels) }),
      };
      const sent = managed
        ? (await write('POST', at`/queues/${name}/messages`, { json })).messages[0]
        : await write('POST', at`/queues/${name}/put`, { json, withoutKey: true });
      return { notice: describeSent(sent, `Sent ${sent.id} to ${name}`) };
    },
  });
  const isManaged = action.subject?.managed;
  const jsonHint = body === '' || isJson(body) ? 'JSON' : 'Not valid JSON. It will be sent as a JSON string.';
  return html`<${ActionDialog} action=${action} title=${`Send a job to ${name}`} label=${sendLabel(action, isManaged)}>
    <${Field} label="Body" hint=${isManaged ? jsonHint : 'The text is sent unchanged.'}>
      <textarea rows="8" required autofocus spellcheck="false" ...${field('body')}></textarea>
    <//>
    <${Options} field=${field} isManaged=${isManaged} />
  <//>`;
}

/**
 * Returns a body as a text area holds it, and the line break that restores its bytes. A text area
 * turns every kind of line break into `\n`, so it cannot hold a body that has several kinds.
 * @param {Message} message
 * @returns {{text: string, lineBreak: string, obstacle?: string}}
 */
function editable(message) {
  const text = exactText(message);
  if (text === undefined) return { text: '', lineBreak: '', obstacle: 'it is not UTF-8 text' };
  const [lineBreak = '\n', other] = new Set(text.match(/\r\n|\r|\n/g));
  return { text: text.replaceAll(lineBreak, '\n'), lineBreak, obstacle: other && 'it mixes kinds of line breaks' };
}

/** The node makes the copy, and gets only the fields that were edited. @param {{name: string, id: string}} props */
export function SendCopy({ name, id }) {
  const action = useAction({
    read: async (signal) => {
      /** @type {(holder: string) => Promise<{queue: string, managed: boolean, unresolved?: boolean}>} */
      const check = (holder) =>
        preview('POST', at`/queues/${holder}/messages/${id}/copy`, { json: { dry_run: true }, signal });
      const target = await check(name);
      // A dead letter is copied through its source, which recognizes a repeat even if the original has gone.
      // That needs a permission of its own.
      if (target.queue !== name) await check(target.queue);
      /** @type {import('../types.js').Timeline} */
      const { message } = await get(at`/messages/${id}?encoding=base64`, { signal, bodies: 2 });
      if (message?.body_base64 === undefined) throw outdated(`The body of ${id} is no longer stored.`);
      return { ...target, message, body: editable(message) };
    },
    submit: async ({ write }, { queue, managed, unresolved, message, body }) => {
      const isEdited = (/** @type {keyof Values} */ part) => values[part] !== initial[part];
      /** @type {object} */
      const json = {
        ...(isEdited('body') && { body_base64: toBase64(values.body.replaceAll('\n', body.lineBreak)) }),
        ...(isEdited('delay') && { delay_s: parseDuration(values.delay) }),
        ...(isEdited('key') && { key: values.key }),
        ...(isEdited('labels') && { labels: parseLabels(values.labels, message.labels) }),
        // If someone else retries the job meanwhile, this copy would run it twice.
        ...(unresolved && { if_unresolved: true }),
      };
      const copy = await write('POST', at`/queues/${queue}/messages/${id}/copy`, { json, withoutKey: !managed });
      return { notice: `Sent ${copy.id} to ${copy.queue}` };
    },
  });
  const { queue, managed, message, body } = action.subject ?? {};
  const labels = Object.entries(message?.labels ?? {}).map((label) => label.join('='));
  /** @type {Values} */
  const initial = { body: body?.text ?? '', delay: '', key: message?.key ?? '', labels: labels.join('\n') };
  const [values, field] = useFields(initial);
  return html`<${ActionDialog} action=${action} title=${`Send a copy of ${id}${queue ? ` to ${queue}` : ''}`} label=${sendLabel(action, managed)}>
    ${
      body?.obstacle
        ? html`<p class="health warn">The body cannot be edited here, because ${body.obstacle}. The copy has the same bytes.</p>`
        : html`<${Field} label="Body" hint="Everything that you do not edit is copied. A key or label that the queue takes from the body follows your edit.">
          <textarea rows="8" autofocus spellcheck="false" ...${field('body')}></textarea>
        <//>`
    }
    <${Options} field=${field} isManaged=${managed} hasFixedLabels=${labels.some((label) => /[\r\n]/.test(label))} />
    ${!message?.finished && html`<p>The original is kept. Delete it if the copy takes its place.</p>`}
    ${message && isUnresolved(message) && html`<p>The original then counts as retried.</p>`}
  <//>`;
}

/** @param {{field: (name: keyof Values) => object, isManaged?: boolean, hasFixedLabels?: boolean}} props */
function Options({ field, isManaged, hasFixedLabels }) {
  const hint = hasFixedLabels
    ? 'They cannot be edited here, because one has a line break.'
    : 'One name=value pair per line';
  return html`<div class="fields">
      <${Field} label="Delay" hint="Such as 30 s or 2 h. Optional."><input ...${DURATION_INPUT} ...${field('delay')} /><//>
      ${isManaged && html`<${Field} label="Key" hint="Ordering and fairness apply per key."><input maxlength="128" ...${field('key')} /><//>`}
    </div>
    ${isManaged && html`<${Field} label="Labels" hint=${hint}><textarea rows="2" spellcheck="false" readonly=${hasFixedLabels} ...${field('labels')}></textarea><//>`}`;
}

/** A line that shows one of the `original` labels keeps its spaces. @param {string} text @param {Record<string, string>} [original] */
function parseLabels(text, original = {}) {
  const parse = (/** @type {string} */ line) => {
    const [name, ...value] = line.split('=');
    return Object.entries(original).find((label) => label.join('=') === line) ?? [name.trim(), value.join('=').trim()];
  };
  return Object.fromEntries(
    text
      .split('\n')
      .filter((line) => line.trim())
      .map(parse),
  );
}

/** @param {string} text */
const toBase64 = (text) =>
  btoa(Array.from(new TextEncoder().encode(text), (byte) => String.fromCharCode(byte)).join(''));
