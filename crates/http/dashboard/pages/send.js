// The dialog that sends a message, optionally prefilled from an existing one.

import { request, at, idempotencyKey, problemOf } from '../api.js';
import { isJson } from '../json.js';
import { Dialog, Fault, Field, notify } from '../parts.js';
import { html, useState } from '../ui.js';
import { DURATION_INPUT, parseDuration } from '../units.js';
import { editableText } from './body.js';

/** @param {{name: string, close: () => void, isTube?: boolean, like?: import('../types.js').Message}} props */
export function Send({ name, close, isTube, like }) {
  const [initial] = useState(() => ({
    body: editableText(like),
    labels: Object.entries(like?.labels ?? {})
      .map((label) => label.join('='))
      .join('\n'),
  }));
  const [body, setBody] = useState(initial.body);
  const [delay, setDelay] = useState('');
  const [key, setKey] = useState(like?.key ?? '');
  const [labels, setLabels] = useState(initial.labels);
  const [repeat, setRepeat] = useState({ text: '', key: '' });
  const [problem, setProblem] = useState(/** @type {import('../api.js').Problem | undefined} */ (undefined));
  const send = async (/** @type {Event} */ event) => {
    event.preventDefault();
    const rest = {
      ...(delay && { delay_s: parseDuration(delay) }),
      ...(like && { priority: like.priority }),
      ...(key && { key }),
      ...(labels.trim() && {
        labels: labels === initial.labels ? like?.labels : Object.fromEntries(labels.trim().split('\n').map(named)),
      }),
    };
    // The body is inserted as text, so that large numbers are not rounded. An untouched one keeps its bytes.
    const original = body === initial.body ? like : undefined;
    const field = original?.body_base64
      ? `"body_base64":"${original.body_base64}"`
      : `"body":${original?.body ?? (isJson(body) ? body : JSON.stringify(body))}`;
    const text = `{${[field, JSON.stringify(rest).slice(1, -1)].filter(Boolean).join(',')}}`;
    // An unchanged message reuses its idempotency key, so that a retry after a lost response sends no duplicate.
    const again = repeat.text === text ? repeat : { text, key: idempotencyKey() };
    setRepeat(again);
    try {
      const sent = isTube
        ? await request('POST', at`/queues/${name}/put`, { json: { ...rest, body_base64: toBase64(body) } })
        : (await request('POST', at`/queues/${name}/messages`, { text, headers: { 'idempotency-key': again.key } }))
            .messages[0];
      notify(`Sent ${sent.id} to ${name}`);
      close();
    } catch (error) {
      setProblem(problemOf(error));
    }
  };
  const input = (/** @type {(text: string) => void} */ set) => (/** @type {any} */ event) => set(event.target.value);
  const hint = isTube
    ? 'The text is sent unchanged.'
    : body === '' || isJson(body)
      ? 'JSON'
      : 'Not valid JSON. It will be sent as a JSON string.';
  return html`<${Dialog} title=${`Send a job to ${name}`} close=${close}>
    <form onSubmit=${send}>
      <${Field} label="Body" hint=${hint}>
        <textarea rows="8" required autofocus spellcheck="false" value=${body} onInput=${input(setBody)}></textarea>
      <//>
      <div class="fields">
        <${Field} label="Delay" hint="Such as 30 s or 2 h. Optional."><input ...${DURATION_INPUT} value=${delay} onInput=${input(setDelay)} /><//>
        ${!isTube && html`<${Field} label="Key" hint="Ordering and fairness apply per key."><input maxlength="128" value=${key} onInput=${input(setKey)} /><//>`}
      </div>
      ${!isTube && html`<${Field} label="Labels" hint="One name=value pair per line"><textarea rows="2" spellcheck="false" value=${labels} onInput=${input(setLabels)}></textarea><//>`}
      ${like && !like.finished && html`<p>The original, ${like.id}, is kept. Delete it if this job replaces it.</p>`}
      <${Fault} problem=${problem} />
      <div class="buttons"><button type="button" onClick=${close}>Cancel</button><button class="first">Send</button></div>
    </form>
  <//>`;
}

/** @param {string} line @returns {[string, string]} */
function named(line) {
  const [name, ...value] = line.split('=');
  return [name.trim(), value.join('=').trim()];
}

/** @param {string} text */
const toBase64 = (text) =>
  btoa(Array.from(new TextEncoder().encode(text), (byte) => String.fromCharCode(byte)).join(''));
