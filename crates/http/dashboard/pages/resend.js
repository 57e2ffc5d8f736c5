// Sends copies of finished messages.

import { request, at, idempotencyKey, problemOf } from '../api.js';
import { Dialog, Fault, notify } from '../parts.js';
import { go, to } from '../route.js';
import { count, plural } from '../text.js';
import { html, useEffect, useRef, useState } from '../ui.js';
import { Criteria } from './change.js';
import { Skipped } from './resolve.js';
import { readAll } from './scan.js';

/** @typedef {Pick<import('../types.js').Message, 'id' | 'key' | 'past_deadline'>} Match */
/** @typedef {{done: number, past_deadline: number, full_keys: import('../types.js').FullKey[]}} Tally */

/** @param {{name: string, id: string, close: () => void}} props */
export function Resend({ name, id, close }) {
  // One key per dialog, so that a retry after a lost response sends no second copy.
  const [key] = useState(idempotencyKey);
  const [isBusy, setBusy] = useState(false);
  const [problem, setProblem] = useState(/** @type {import('../api.js').Problem | undefined} */ (undefined));
  const send = async () => {
    setBusy(true);
    try {
      const { messages } = await request('POST', at`/queues/${name}/messages/${id}/resend`, {
        headers: { 'idempotency-key': key },
      });
      notify(`Sent ${id} again as ${messages[0].id}`);
      close();
      go(to(['queues', name, 'messages', messages[0].id]));
    } catch (error) {
      setProblem(problemOf(error));
      setBusy(false);
    }
  };
  return html`<${Dialog} title=${`Send ${id} again`} close=${close} busy=${isBusy}>
    <p>This sends a new job with the same body, key, labels and priority to ${name}. Workers process it even if the original succeeded.</p>
    <${Fault} problem=${problem} />
    <div class="buttons">
      <button type="button" disabled=${isBusy} onClick=${close}>Cancel</button>
      <button type="button" class="first" disabled=${isBusy} onClick=${send}>Send again</button>
    </div>
  <//>`;
}

/**
 * Returns the matches that have a body and have not been sent again, oldest first.
 * @param {string} name
 * @param {URLSearchParams} query
 * @param {AbortSignal} signal
 */
async function findUnsent(name, query, signal) {
  const path = at`/queues/${name}/search`;
  const sent = new Set();
  /** @type {Map<string, Match>} */
  const matches = new Map();
  for await (const copy of readAll(path, new URLSearchParams({ resent: 'true' }), signal))
    sent.add(copy.labels?.resent_from);
  for await (const { id, key, past_deadline, finished } of readAll(path, query, signal))
    if (finished?.has_body && !sent.has(id)) matches.set(id, { id, key, past_deadline });
  return [...matches.values()].sort((a, b) => a.id.localeCompare(b.id, 'en', { numeric: true }));
}

/**
 * Sends a copy, or counts the message as skipped. Returns the new tally.
 * @param {string} name
 * @param {Match} match
 * @param {Tally} tally
 * @returns {Promise<Tally>}
 */
async function sendCopy(name, { id, key }, tally) {
  const withFullKey = () => ({ ...tally, full_keys: [...tally.full_keys, { key, jobs: 1, first_id: id }] });
  // The key may have room by now, but this message must not overtake the refused one.
  if (key && tally.full_keys.some((full) => full.key === key)) return withFullKey();
  try {
    // The idempotency key is the same for everyone, so that two operators send one copy.
    await request('POST', at`/queues/${name}/messages/${id}/resend`, {
      headers: { 'idempotency-key': `resend-${id}` },
    });
    return { ...tally, done: tally.done + 1 };
  } catch (error) {
    const { code, detail, field } = problemOf(error);
    if (field === 'retryUntil') return { ...tally, past_deadline: tally.past_deadline + 1 };
    // A full queue has the same code.
    if (code === 'queue_full' && detail.includes('per_key.max_messages')) return withFullKey();
    throw error;
  }
}

/** Sends all finished messages again that match a search. @param {{name: string, query: URLSearchParams, close: () => void}} props */
export function ResendMatches({ name, query, close }) {
  const [matches, setMatches] = useState(/** @type {Match[] | undefined} */ (undefined));
  const [tally, setTally] = useState(/** @type {Tally} */ ({ done: 0, past_deadline: 0, full_keys: [] }));
  const [isBusy, setBusy] = useState(false);
  const [problem, setProblem] = useState(/** @type {import('../api.js').Problem | undefined} */ (undefined));
  const stop = useRef(new AbortController()).current;
  useEffect(() => {
    findUnsent(name, query, stop.signal).then(setMatches, (error) => setProblem(problemOf(error)));
    return () => stop.abort();
  }, []);
  const wanted = (matches ?? []).filter((match) => !match.past_deadline);
  const handled = tally.done + tally.past_deadline + tally.full_keys.length;
  const skipped = { ...tally, past_deadline: tally.past_deadline + (matches?.length ?? 0) - wanted.length };
  const send = async () => {
    setBusy(true);
    setProblem(undefined);
    try {
      let sum = tally;
      for (const match of wanted.slice(handled)) {
        if (stop.signal.aborted) return;
        sum = await sendCopy(name, match, sum);
        setTally(sum);
      }
    } catch (error) {
      setProblem(problemOf(error));
    }
    setBusy(false);
  };
  if (handled > 0 && handled === wanted.length) {
    return html`<${Dialog} key="finished" title=${`Sent ${plural(tally.done, 'job')} again`} close=${close}>
      <${Skipped} progress=${skipped} />
      <div class="buttons"><button type="button" class="first" autofocus onClick=${close}>Close</button></div>
    <//>`;
  }
  return html`<${Dialog} title=${matches ? `Send ${plural(wanted.length, 'job')} of ${name} again` : 'Counting…'} close=${close}>
    <${Criteria} filter=${query} />
    <p>${matches?.length === 0 ? 'No match is left that has finished in this way and has not been sent again.' : 'Each becomes a new job with the same body. Those that were already sent again are skipped.'}</p>
    <${Skipped} progress=${skipped} />
    ${(isBusy || handled > 0) && html`<p><progress max=${wanted.length} value=${handled} aria-label="Progress"></progress> ${count(handled)} of ${count(wanted.length)}</p>`}
    <${Fault} problem=${problem} />
    <div class="buttons">
      <button type="button" onClick=${close}>${isBusy ? 'Stop' : 'Cancel'}</button>
      <button type="button" class="first" disabled=${isBusy || wanted.length === 0} onClick=${send}>Send again</button>
    </div>
  <//>`;
}
