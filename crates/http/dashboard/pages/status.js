// Whether queues are delivering, and if not, why.

import { request } from '../api.js';
import { brief } from '../errors.js';
import { useLive } from '../live.js';
import { withCode } from '../parts.js';
import { to } from '../route.js';
import { useShowMore } from '../some.js';
import { count } from '../text.js';
import { html } from '../ui.js';

/** @typedef {import('../types.js').Status} Status */
/** @typedef {import('../types.js').Summary} Summary */
/** One line under "Needs attention". @typedef {{name: string, href: string, tag: string, tone: string, detail: string}} Concern */
/** A job name that has unresolved failed jobs. @typedef {{queue: string, name: string}} FailedName */

const SHOWN = 5;
const NAMES_SHOWN = 2;

/** The statuses in which work is being lost or is not getting done, the worst first. */
const SEVERE = [
  'dropping',
  'receiver_stopped',
  'receiver_failing',
  'failed_jobs',
  'unrecorded_failures',
  'failing',
  'stalled',
  'full',
];

/**
 * Ready messages, without the dead letters of other queues.
 * @param {{ready: number, ready_dead_letters?: number}} counts
 */
export const backlog = ({ ready, ready_dead_letters: dead = 0 }) => ready - dead;

/** Its own dead letters, wherever they are, and those that it holds for other queues. @param {Summary} queue */
export const deadLetters = ({ dead = 0, buried, ready_dead_letters: held = 0 }) => Math.max(dead, buried) + held;

/** An empty queue has no wait, which differs from an unknown one. @param {Summary} queue */
export const longestWait = (queue) => (backlog(queue) ? queue.oldest_age_s : 0);

/** Without history, failed jobs are not counted. @param {import('../types.js').Queue} queue */
export const showsFailedJobs = (queue) => Boolean(queue.settings?.history_s || queue.failed_jobs);

/** A converted tube has dead letters only if a worker buries a job. @param {import('../types.js').Queue} queue */
export const showsDeadLetters = ({ settings, ...queue }) =>
  deadLetters(queue) > 0 ||
  Boolean(settings?.dead_letter_queue) ||
  (settings?.exhausted === 'bury' && settings.max_retries !== null);

/** If the number is unknown, the workers that were found are a lower bound. @param {Summary} queue */
export const workerCount = ({ workers, workers_found: found }) =>
  typeof workers !== 'number' && found ? `${count(found)}+` : count(workers);

/**
 * Whether a queue needs no action from an operator, even if it has had errors.
 * @param {Summary} queue
 */
export const isSettled = (queue) =>
  !queue.failed_jobs && !deadLetters(queue) && !queue.dropped_last_hour && !queue.status?.needs_attention;

/** @param {string} name */
export const failedJobsLink = (name) => to(['queues', name, 'messages'], { state: 'failed' });

/** The page that shows why a queue's deliveries fail. @param {Summary} queue */
export function failuresLink(queue) {
  if (queue.failed_jobs) return failedJobsLink(queue.name);
  const state = queue.dropped_last_hour ? '' : deadLetters(queue) > (queue.ready_dead_letters ?? 0) ? 'dead' : '';
  return to(['queues', queue.name, ...(state ? ['messages'] : [])], { state });
}

/** Matches the queues whose names contain `text`, in any case. @param {string} text */
export const hasName = (text) => (/** @type {Summary} */ queue) =>
  queue.name.toLowerCase().includes(text.toLowerCase());

/** The CSS class of a status. @param {Status} status */
export const tone = ({ code, needs_attention: needsAttention }) =>
  needsAttention ? (SEVERE.includes(code) ? 'bad' : 'warn') : '';

/** @param {{status: Status}} props */
const Tag = ({ status }) =>
  html`<span class=${`tag ${tone(status)}`} title=${status.detail.replaceAll('`', '')}>${status.code.replaceAll('_', ' ')}</span>`;

/** A pause has a tag of its own. @param {{status?: Status}} props */
export const StatusTag = ({ status }) =>
  status && !['active', 'idle', 'paused'].includes(status.code) ? html` <${Tag} status=${status} />` : null;

/** Busy workers come last, because the cause is in another queue. @param {Summary} queue */
const rank = ({ status }) =>
  SEVERE.indexOf(status?.code ?? '') + 1 || SEVERE.length + (status?.code === 'workers_busy' ? 2 : 1);

/** @param {{status?: Status}} queue */
const isListedAsFlood = ({ status }) => status?.flooding_key !== undefined && !SEVERE.includes(status.code);

/**
 * Adds the names of a queue's failed jobs to its status, unless the status already has one.
 * @param {Summary} queue
 * @param {FailedName[]} failedNames
 */
function withFailedNames(queue, failedNames) {
  const { status } = queue;
  const names = failedNames.filter((job) => job.queue === queue.name).map((job) => job.name);
  if (status?.code !== 'failed_jobs' || names.length === 0) return queue;
  if (names.some((name) => status.detail.includes(` ${name} `))) return queue;
  const detail = `Failed jobs include ${names.slice(0, NAMES_SHOWN).join(' and ')}. ${status.detail}`;
  return { ...queue, status: { ...status, detail } };
}

/** @param {Summary} queue @returns {Concern[]} */
function concernsOf({ name, status }) {
  if (!status) return [];
  const page = isListedAsFlood({ status }) ? ['keys'] : [];
  const href = status.code === 'failed_jobs' ? failedJobsLink(name) : to(['queues', name, ...page]);
  return [{ name, href, tag: status.code.replaceAll('_', ' '), tone: tone(status), detail: status.detail }];
}

/** Lists concerns. Those with the same text, as when all workers stop, share a line. @param {Concern[]} concerns */
function lines(concerns) {
  /** @type {Map<string, Concern[]>} */
  const groups = new Map();
  for (const concern of concerns) {
    const text = `${concern.tag} ${concern.detail}`;
    groups.set(text, [...(groups.get(text) ?? []), concern]);
  }
  return [...groups.values()].map((group) => {
    const [first] = group;
    const links = group.map(({ name, href }, i) => html`${i > 0 && ', '}<a href=${href}>${name}</a>`);
    return html`<li key=${`${first.name} ${first.tag}`}>
      ${links} <span class=${`tag ${first.tone}`}>${first.tag}</span> ${withCode(brief(first.detail, Infinity))}
    </li>`;
  });
}

/** Polls the queues that need attention, sorted by severity and then by wait. */
export function useAttention(prefix = '') {
  const query = new URLSearchParams({ needs_attention: 'true', sort: 'oldest', prefix });
  return useLive(async (signal) => {
    const found = /** @type {import('../types.js').Queues} */ (await request('GET', `/queues?${query}`, { signal }));
    found.queues.sort((a, b) => rank(a) - rank(b));
    return found;
  }, prefix);
}

/**
 * Shows what needs attention, or else `children`. Each kind of concern has its own limit, so that
 * many failing queues cannot hide a node or a tenant.
 * @param {{data?: import('../types.js').Queues, name?: string, nodes?: Concern[], others?: Concern[], failedNames?: FailedName[], children?: unknown}} props
 */
export function Attention({ data, name = '', nodes = [], others = [], failedNames = [], children }) {
  const all = (data?.queues ?? []).filter(hasName(name)).map((queue) => withFailedNames(queue, failedNames));
  const floods = all.filter(isListedAsFlood).flatMap(concernsOf);
  const [queues, more] = useShowMore(all.filter((queue) => !isListedAsFlood(queue)).flatMap(concernsOf), SHOWN);
  const [someOthers, moreOthers] = useShowMore([...floods, ...others], SHOWN);
  const isSevere = (/** @type {Concern} */ concern) => concern.tone === 'bad';
  // A flood precedes the milder concerns, because it often causes them.
  const concerns = [...nodes, ...queues.filter(isSevere), ...someOthers, ...queues.filter((its) => !isSevere(its))];
  if (concerns.length === 0 && !data?.silent_groups) return children;
  return html`<section class=${`health attention ${concerns.some(isSevere) ? 'bad' : 'warn'}`} aria-label="Needs attention">
    <h2>Needs attention</h2>
    <ul>${lines(concerns)}</ul>
    ${more || moreOthers || (data?.queues.length === 100 && html`<small>Only the 100 with the longest wait are listed.</small>`)}
    ${data?.silent_groups?.map((shard) => html`<p>Shard ${shard} did not report the status of its queues.</p>`)}
  </section>`;
}
