// The last hour across all queues: throughput, failures and lost messages.

import { at, get } from '../api.js';
import { failedAttemptsLastHour } from '../outcomes.js';
import { to } from '../route.js';
import { count } from '../text.js';
import { html } from '../ui.js';
import { totalDeadLetters } from './status.js';

/** @typedef {import('../types.js').Queues} Queues */
/** @typedef {import('../types.js').Series} Series */
/** @typedef {import('../types.js').Summary} Summary */
/** @typedef {{name: string, dropped: number, expired: number}} Loss */
/** @typedef {{trend: Queues, failing: Summary[], losses: Loss[], dropped: number}} Activity */

/** The most queues whose own series are read to find their losses. */
const INSPECTED_MAX = 10;
const NAMED_MAX = 3;

/**
 * Lists queues with the series of all of them.
 * @param {string} range
 * @param {AbortSignal} signal
 * @returns {Promise<Queues>}
 */
export const loadTrend = (range, signal) => get(`/queues?range=${range}&sort=last_failure&limit=20`, { signal });

/**
 * Lists the queues that have failed jobs, most first.
 * @param {import('../types.js').Totals} totals
 * @param {AbortSignal} signal
 */
async function listByFailedJobs(totals, signal) {
  if (!totals.failed_jobs) return [];
  const { queues } = /** @type {Queues} */ (await get('/queues?sort=failed_jobs&limit=20', { signal }));
  return queues.filter((queue) => queue.failed_jobs);
}

/**
 * Whether the Failed page has jobs to retry. The totals omit dead letters that are delayed or running.
 * @param {Queues} [list]
 */
export const hasFailures = (list) =>
  Boolean(list && (list.totals.failed_jobs || totalDeadLetters(list.totals) || list.queues.some(({ dead }) => dead)));

/** @param {Series | undefined} series @param {'sent' | 'dropped' | 'expired'} part */
export const sum = (series, part) => (series?.steps ?? []).reduce((total, step) => total + step[part], 0);

/** @param {AbortSignal} signal @returns {Promise<Activity>} */
export async function loadActivity(signal) {
  /** @type {(query: string) => Promise<Summary[]>} */
  const list = async (query) => (await get(`/queues?${query}`, { signal })).queues;
  // The second list also has the queues with many failures whose latest one is not among the most recent.
  const [trend, byFailures] = await Promise.all([loadTrend('1h', signal), list('sort=failures&limit=20')]);
  const byFailedJobs = await listByFailedJobs(trend.totals, signal);
  const failing = [
    ...new Map([...byFailures, ...byFailedJobs, ...trend.queues].map((queue) => [queue.name, queue])).values(),
  ]
    .filter(
      (queue) =>
        queue.failed_jobs ||
        failedAttemptsLastHour(queue) ||
        queue.dropped_last_hour ||
        (queue.last_failure && queue.last_failure.age_s < 3_600),
    )
    .sort((a, b) => (a.last_failure?.age_s ?? 3_600) - (b.last_failure?.age_s ?? 3_600));
  const losses = new Map(
    failing.map(({ name, dropped_last_hour: dropped = 0 }) => [name, { name, dropped, expired: 0 }]),
  );
  // Lists do not count expired messages. Expiry needs attention, except where it cleans up a dead-letter queue.
  const expiring = sum(trend.series, 'expired') > 0 ? await list('needs_attention=true&sort=oldest') : [];
  expiring.sort((a, b) => Number(b.status?.code === 'dropping') - Number(a.status?.code === 'dropping'));
  const unknown = [
    ...failing.filter((queue) => queue.dropped_last_hour === undefined),
    ...expiring.filter((queue) => queue.managed),
  ];
  const inspect = async (/** @type {Summary} */ { name }) => {
    const series = await get(at`/queues/${name}/observability`, { signal });
    losses.set(name, { name, dropped: sum(series, 'dropped'), expired: sum(series, 'expired') });
  };
  // A queue may have been deleted meanwhile.
  await Promise.allSettled(unknown.slice(0, INSPECTED_MAX).map(inspect));
  const size = (/** @type {Loss} */ loss) => loss.dropped + loss.expired;
  return {
    trend,
    failing,
    losses: [...losses.values()].filter(size).sort((a, b) => size(b) - size(a)),
    dropped: sum(trend.series, 'dropped'),
  };
}

/** The banner of every page while messages are being lost. @param {{activity?: Pick<Activity, 'losses' | 'dropped'>}} props */
export function Losses({ activity: { losses, dropped } = { losses: [], dropped: 0 } }) {
  if (losses.length === 0 && dropped === 0) return null;
  const named = losses.slice(0, NAMED_MAX);
  const hasMore = losses.length > named.length;
  const item = (/** @type {Loss} */ loss, /** @type {number} */ i) => {
    const parts = [loss.dropped && `${count(loss.dropped)} dropped`, loss.expired && `${count(loss.expired)} expired`];
    return html`${i > 0 && '; '}${parts.filter(Boolean).join(' and ')} in <a href=${to(['queues', loss.name])}>${loss.name}</a>`;
  };
  return html`<section class="trouble bad" aria-label="Lost jobs">
    <strong>Jobs lost in the last hour:</strong> ${named.length > 0 ? named.map(item) : `${count(dropped)} dropped`}${hasMore && '; and more in other queues'}.
  </section>`;
}
