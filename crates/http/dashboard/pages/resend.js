// Sends copies of finished messages.

import { ActionDialog, useAction } from '../action.js';
import { at, problemOf } from '../api.js';
import { to } from '../route.js';
import { plural } from '../text.js';
import { html, useState } from '../ui.js';
import { Criteria, Progress } from './change.js';
import { Skipped } from './resolve.js';
import { readAll } from './scan.js';
import { describeSent } from './send.js';

/** @typedef {Pick<import('../types.js').Message, 'id' | 'key' | 'past_deadline'>} Match */
/** @typedef {{done: number, duplicates: number, past_deadline: number, full_keys: import('../types.js').FullKey[]}} Tally */

/** @param {{name: string, id: string}} props */
export function Resend({ name, id }) {
  const action = useAction({
    submit: async ({ write }) => {
      const [sent] = (await write('POST', at`/queues/${name}/messages/${id}/resend`)).messages;
      return {
        notice: describeSent(sent, `Sent ${id} again as ${sent.id}`),
        next: to(['queues', name, 'messages', sent.id]),
      };
    },
  });
  return html`<${ActionDialog} action=${action} title=${`Send ${id} again`} label="Send again">
    <p>This sends a new job with the same body, key, labels and priority to ${name}. Workers process it even if the original succeeded.</p>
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
 * @param {import('../action.js').Write} write
 * @param {string} name
 * @param {Match} match
 * @param {Tally} tally
 * @returns {Promise<Tally>}
 */
async function sendCopy(write, name, { id, key }, tally) {
  const withFullKey = () => ({ ...tally, full_keys: [...tally.full_keys, { key, jobs: 1, first_id: id }] });
  // The key may have room by now, but this message must not overtake the refused one.
  if (key && tally.full_keys.some((full) => full.key === key)) return withFullKey();
  try {
    // The idempotency key is the same for everyone, so that two operators send one copy.
    const { messages } = await write('POST', at`/queues/${name}/messages/${id}/resend`, { key: `resend-${id}` });
    if (messages[0].status === 'duplicate') return { ...tally, duplicates: tally.duplicates + 1 };
    return { ...tally, done: tally.done + 1 };
  } catch (error) {
    const { code, detail, field } = problemOf(error);
    if (field === 'retryUntil') return { ...tally, past_deadline: tally.past_deadline + 1 };
    // A full queue has the same code.
    if (code === 'queue_full' && detail.includes('per_key.max_messages')) return withFullKey();
    throw error;
  }
}

/** Sends all finished messages again that match a search. @param {{name: string, query: URLSearchParams}} props */
export function ResendMatches({ name, query }) {
  const [tally, setTally] = useState(
    /** @type {Tally} */ ({ done: 0, duplicates: 0, past_deadline: 0, full_keys: [] }),
  );
  const handled = tally.done + tally.duplicates + tally.past_deadline + tally.full_keys.length;
  const action = useAction({
    read: async (signal) => {
      const matches = await findUnsent(name, query, signal);
      const wanted = matches.filter((match) => !match.past_deadline);
      return { wanted, late: matches.length - wanted.length };
    },
    submit: async ({ write, isStopped }, { wanted, late }) => {
      let sum = tally;
      for (const match of wanted.slice(handled)) {
        if (isStopped()) break;
        sum = await sendCopy(write, name, match, sum);
        setTally(sum);
      }
      const content = html`${isStopped() && html`<p>Stopped. Any remaining jobs were not sent.</p>`}
        ${sum.duplicates > 0 && html`<p><strong>${plural(sum.duplicates, 'job')} not stored:</strong> the queue had already received a copy.</p>`}
        <${Skipped} progress=${{ ...sum, past_deadline: sum.past_deadline + late }} />`;
      return { report: { title: `Sent ${plural(sum.done, 'job')} again`, content } };
    },
  });
  const total = action.subject?.wanted.length;
  const title = `Send ${total === undefined ? 'jobs' : plural(total, 'job')} of ${name} again`;
  return html`<${ActionDialog} action=${action} title=${title} label=${Boolean(total) && 'Send again'} canStop>
    <${Criteria} filter=${query} />
    <p>${total ? 'Each becomes a new job with the same body. Those that were already sent again are skipped.' : 'No match is left that can be sent again.'}</p>
    <${Skipped} progress=${{ past_deadline: action.subject?.late }} />
    ${handled > 0 && html`<${Progress} done=${handled} total=${total} />`}
  <//>`;
}
