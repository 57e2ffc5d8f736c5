// Whether queues are delivering, and if not, why.

import { get } from '../api.js';
import { brief } from '../errors.js';
import { useLive } from '../live.js';
import { withCode } from '../parts.js';
import { to } from '../route.js';
import { useShowMore } from '../some.js';
import { count, cut, plural, span } from '../text.js';
import { html } from '../ui.js';

/** @typedef {import('../types.js').Status} Status */
/** @typedef {import('../types.js').Summary} Summary */
/** One line under "Needs attention". @typedef {{name: string, href: string, tag: string, tone: string, detail: string, status?: Status}} Concern */
/** A job name that has unresolved failed jobs. @typedef {{queue: string, name: string}} FailedName */

const SHOWN = 5;
const KEY_LENGTH_MAX = 20;

/** The statuses in which a queue delivers or accepts no jobs. */
const STOPPED = [
  'no_workers',
  'workers_inactive',
  'workers_unknown',
  'stalled',
  'receiver_stopped',
  'outgoing_paused',
  'full',
  'paused',
];

/** The statuses in which jobs are failing now. */
const FAILING = ['dropping', 'receiver_failing', 'failing'];

/** The statuses that are listed first, in this order. */
const URGENT = [...STOPPED, ...FAILING, 'failed_jobs', 'unrecorded_failures'];

/** The statuses that are shown in red. A pause is not, because somebody chose it. */
const SEVERE = [...STOPPED, ...FAILING].filter((code) => code !== 'paused');

/**
 * Ready messages, without the dead letters of other queues.
 * @param {{ready: number, ready_dead_letters?: number}} counts
 */
export const backlog = ({ ready, ready_dead_letters: dead = 0 }) => ready - dead;

/** Its own dead letters, wherever they are, and those that it holds for other queues. @param {Summary} queue */
export const deadLetters = ({ dead = 0, buried, ready_dead_letters: held = 0 }) => Math.max(dead, buried) + held;

/** @param {import('../types.js').Totals} totals */
export const totalDeadLetters = ({ buried, ready_dead_letters: held = 0 }) => buried + held;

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

/** The reason for a status, as plain text. @param {Status} status */
const explanation = ({ detail }) => brief(detail, Infinity).replaceAll('`', '');

/** @param {{status: Status}} props */
const Tag = ({ status }) =>
  html`<span class=${`tag ${tone(status)}`} title=${explanation(status)}>${status.code.replaceAll('_', ' ')}</span>`;

/** A pause has a tag of its own. @param {{status?: Status}} props */
export const StatusTag = ({ status }) =>
  status && !['active', 'idle', 'paused'].includes(status.code) ? html` <${Tag} status=${status} />` : null;

/** Busy workers come last, because the cause is in another queue. @param {Summary} queue */
const rank = ({ status }) =>
  URGENT.indexOf(status?.code ?? '') + 1 || URGENT.length + (status?.code === 'workers_busy' ? 2 : 1);

/** @param {{status?: Status}} queue */
const hasStopped = ({ status }) => STOPPED.includes(status?.code ?? '');

/** @param {{status?: Status}} queue */
const isUrgent = ({ status }) => URGENT.includes(status?.code ?? '');

/** @param {{status?: Status}} queue */
const isListedAsFlood = (queue) => queue.status?.flooding_key !== undefined && !isUrgent(queue);

/** Names the class that fails most, without its namespace. @param {FailedName[]} failedNames */
function describeClasses([first, ...rest]) {
  if (!first) return '';
  const name = first.name.replace(/^.*\\(?=.)/, '');
  return rest.length > 0 ? `${name} and ${count(rest.length)} more` : name;
}

/**
 * Returns a few words that fit beside a queue's status on a phone. The queue's page has the reason.
 * @param {Summary} queue
 * @param {FailedName[]} failedNames
 */
function summarize(queue, failedNames) {
  const { name, status, dropped_last_hour: dropped } = queue;
  if (status?.code === 'failed_jobs') return describeClasses(failedNames.filter((job) => job.queue === name));
  if (status?.code === 'unrecorded_failures') return 'convert it to record them';
  if (status?.code === 'dropping' && dropped) return `${plural(dropped, 'job')} lost in the last hour`;
  if (isListedAsFlood(queue)) return `mostly jobs of “${cut(status?.flooding_key ?? '', KEY_LENGTH_MAX)}”`;
  if (!backlog(queue)) return '';
  return `${count(backlog(queue))} waiting, up to ${span(longestWait(queue), 1)}`;
}

/** @param {Summary} queue @param {FailedName[]} failedNames @returns {Concern[]} */
function concernsOf(queue, failedNames) {
  const { name, status, failed_jobs: failed } = queue;
  if (!status) return [];
  const hasFailedJobs = status.code === 'failed_jobs';
  const page = isListedAsFlood(queue) ? ['keys'] : [];
  const href = hasFailedJobs ? failedJobsLink(name) : to(['queues', name, ...page]);
  const tag = hasFailedJobs && failed ? plural(failed, 'failed job') : status.code.replaceAll('_', ' ');
  return [{ name, href, tag, tone: tone(status), detail: summarize(queue, failedNames), status }];
}

/** Each queue has its own line. Other concerns share one if they have the same text. @param {Concern[]} concerns */
function lines(concerns) {
  /** @type {Map<string, Concern[]>} */
  const groups = new Map();
  for (const concern of concerns) {
    const key = concern.status ? concern.name : `${concern.tag} ${concern.detail}`;
    groups.set(key, [...(groups.get(key) ?? []), concern]);
  }
  return [...groups.values()].map((group) => {
    const [first] = group;
    const links = group.map(({ name, href }, i) => html`${i > 0 && ', '}<a href=${href}>${name}</a>`);
    return html`<li key=${`${first.name} ${first.status?.code ?? first.tag}`} title=${first.status && explanation(first.status)}>
      ${links} <span class=${`tag ${first.tone}`}>${first.tag}</span> ${withCode(brief(first.detail, Infinity))}
    </li>`;
  });
}

/** Polls the queues that need attention, sorted by severity and then by wait. */
export function useAttention(prefix = '') {
  const query = new URLSearchParams({ needs_attention: 'true', sort: 'oldest', prefix });
  return useLive(async (signal) => {
    const found = /** @type {import('../types.js').Queues} */ (await get(`/queues?${query}`, { signal }));
    found.queues.sort((a, b) => rank(a) - rank(b));
    return found;
  }, prefix);
}

/**
 * Shows what needs attention, or else `children`. Each kind of concern has its own limit, so that
 * many queues with one problem cannot hide a different one.
 * @param {{data?: import('../types.js').Queues, name?: string, nodes?: Concern[], others?: Concern[], failedNames?: FailedName[], children?: unknown}} props
 */
export function Attention({ data, name = '', nodes = [], others = [], failedNames = [], children }) {
  const all = (data?.queues ?? []).filter(hasName(name)).flatMap((queue) => concernsOf(queue, failedNames));
  const floods = all.filter(isListedAsFlood);
  const rest = all.filter((concern) => !hasStopped(concern) && !isListedAsFlood(concern));
  const [stopped, moreStopped] = useShowMore(all.filter(hasStopped), SHOWN);
  const [queues, more] = useShowMore(rest, SHOWN);
  const [someOthers, moreOthers] = useShowMore([...floods, ...others], SHOWN);
  const isSevere = (/** @type {Concern} */ concern) => concern.tone === 'bad';
  const concerns = [
    ...stopped,
    ...nodes,
    ...queues.filter(isUrgent),
    // A flood precedes the milder concerns, because it often causes them.
    ...someOthers,
    ...queues.filter((concern) => !isUrgent(concern)),
  ];
  if (concerns.length === 0 && !data?.silent_groups) return children;
  return html`<section class=${`health attention ${concerns.some(isSevere) ? 'bad' : 'warn'}`} aria-label="Needs attention">
    <h2>Needs attention</h2>
    <ul>${lines(concerns)}</ul>
    ${moreStopped || more || moreOthers || (data?.queues.length === 100 && html`<small>Only the 100 with the longest wait are listed.</small>`)}
    ${data?.silent_groups?.map((shard) => html`<p>Shard ${shard} did not report the status of its queues.</p>`)}
  </section>`;
}
