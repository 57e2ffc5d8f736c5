// Whether queues are delivering, and if not, why.

import { request } from '../api.js';
import { useLive } from '../live.js';
import { to } from '../route.js';
import { html } from '../ui.js';

/** @typedef {import('../types.js').Status} Status */
/** @typedef {import('../types.js').Summary} Summary */

const SHOWN = 10;

/**
 * Ready messages, without the dead letters of other queues.
 * @param {{ready: number, ready_dead_letters?: number}} counts
 */
export const backlog = ({ ready, ready_dead_letters: dead = 0 }) => ready - dead;

/** Buried messages, and those in a dead-letter queue. Earlier releases report only the former. @param {Summary} queue */
export const deadLetters = ({ dead = 0, buried }) => Math.max(dead, buried);

/** @param {Status} status */
const label = ({ code }) => code.replaceAll('_', ' ');

/** A pause has a tag of its own. @param {{status?: Status}} props */
export function StatusTag({ status }) {
  if (!status || ['active', 'idle', 'paused'].includes(status.code)) return null;
  return html` <span class=${status.needs_attention ? 'tag warn' : 'tag'} title=${status.detail}>${label(status)}</span>`;
}

/** The queues that need attention, the longest wait first. @param {{prefix: string}} props */
export function Attention({ prefix }) {
  const query = new URLSearchParams({ needs_attention: 'true', sort: 'oldest', limit: String(SHOWN + 1), prefix });
  const { data } = useLive(
    (stop) => /** @type {Promise<import('../types.js').Queues>} */ (request('GET', `/queues?${query}`, { signal: stop })),
    prefix,
  );
  if (!data?.queues.length && !data?.silent_groups) return null;
  return html`<section class="health warn attention" aria-label="Needs attention">
    <h2>Needs attention</h2>
    <ul>
      ${data.queues.slice(0, SHOWN).map(({ name, status }) => html`<li key=${name}><a href=${to(['queues', name])}>${name}</a>: ${status?.detail}</li>`)}
    </ul>
    ${data.queues.length > SHOWN && html`<small>Showing the ${SHOWN} with the longest wait. Filter by name to see others.</small>`}
    ${data.silent_groups?.map((group) => html`<p>Group ${group} did not report the status of its queues.</p>`)}
  </section>`;
}
