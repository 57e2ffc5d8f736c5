// Sends copies of finished messages.

import { request, at, idempotencyKey, problemOf } from '../api.js';
import { Dialog, Fault, notify } from '../parts.js';
import { go, to } from '../route.js';
import { count, plural } from '../text.js';
import { html, useEffect, useRef, useState } from '../ui.js';
import { Criteria } from './change.js';
import { readAll } from './scan.js';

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
    <p>This sends a new message with the same body, key, labels and priority to ${name}. Workers process it even if the original succeeded.</p>
    <${Fault} problem=${problem} />
    <div class="buttons">
      <button type="button" disabled=${isBusy} onClick=${close}>Cancel</button>
      <button type="button" class="first" disabled=${isBusy} onClick=${send}>Send again</button>
    </div>
  <//>`;
}

/**
 * Returns the IDs of the matches that can be sent again and have not been yet, oldest first.
 * @param {string} name
 * @param {URLSearchParams} query
 * @param {AbortSignal} signal
 */
async function findUnsent(name, query, signal) {
  const path = at`/queues/${name}/search`;
  const [sent, ids] = [new Set(), new Set(/** @type {string[]} */ ([]))];
  for await (const copy of readAll(path, new URLSearchParams({ resent: 'true' }), signal))
    sent.add(copy.labels?.resent_from);
  for await (const { id, finished } of readAll(path, query, signal))
    if (finished?.has_body && !sent.has(id)) ids.add(id);
  return [...ids].sort((a, b) => a.localeCompare(b, 'en', { numeric: true }));
}

/** Sends all finished messages again that match a search. @param {{name: string, query: URLSearchParams, close: () => void}} props */
export function ResendMatches({ name, query, close }) {
  const [ids, setIds] = useState(/** @type {string[] | undefined} */ (undefined));
  const [done, setDone] = useState(0);
  const [isBusy, setBusy] = useState(false);
  const [problem, setProblem] = useState(/** @type {import('../api.js').Problem | undefined} */ (undefined));
  const stop = useRef(new AbortController()).current;
  useEffect(() => {
    findUnsent(name, query, stop.signal).then(setIds, (error) => setProblem(problemOf(error)));
    return () => stop.abort();
  }, []);
  const send = async (/** @type {string[]} */ all) => {
    setBusy(true);
    try {
      for (let sent = done; sent < all.length && !stop.signal.aborted; setDone(++sent)) {
        // The key is the same for everyone, so that two operators send one copy.
        await request('POST', at`/queues/${name}/messages/${all[sent]}/resend`, {
          headers: { 'idempotency-key': `resend-${all[sent]}` },
        });
      }
      if (stop.signal.aborted) return;
      notify(`Sent ${plural(all.length, 'message')} again`);
      close();
    } catch (error) {
      setProblem(problemOf(error));
      setBusy(false);
    }
  };
  return html`<${Dialog} title=${ids ? `Send ${plural(ids.length, 'message')} of ${name} again` : 'Counting…'} close=${close}>
    <${Criteria} filter=${query} />
    <p>${ids?.length === 0 ? 'No match is left that has finished in this way and has not been sent again.' : 'Each becomes a new message with the same body. Those that were already sent again are skipped.'}</p>
    ${ids && (isBusy || done > 0) && html`<p><progress max=${ids.length} value=${done} aria-label="Progress"></progress> ${count(done)} of ${count(ids.length)}</p>`}
    <${Fault} problem=${problem} />
    <div class="buttons">
      <button type="button" onClick=${close}>${isBusy ? 'Stop' : 'Cancel'}</button>
      <button type="button" class="first" disabled=${isBusy || !ids?.length} onClick=${() => ids && send(ids)}>Send again</button>
    </div>
  <//>`;
}
