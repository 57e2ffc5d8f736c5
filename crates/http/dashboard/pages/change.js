// The confirmation dialog for bulk actions. An action never affects messages that arrive after the selection was made.

import { ActionDialog, preview, useAction, useFields } from '../action.js';
import { Problem, at, get, problemOf } from '../api.js';
import { useLive } from '../live.js';
import { failedAttempts, isDeadLetter, succeeded } from '../outcomes.js';
import { Field, dateTime } from '../parts.js';
import { bytes, count, plural, span } from '../text.js';
import { html, useRef, useState } from '../ui.js';
import { preview as excerpt } from './body.js';
import { CreateMissingQueue } from './new_queue.js';
import { nearName } from './related.js';

/** @typedef {'retry' | 'redrive' | 'move' | 'delete'} Verb */
/** @typedef {import('../types.js').Message} Message */
/** @typedef {import('../types.js').Selection} Selection */

/**
 * @typedef {object} Plan
 * @property {string} queue
 * @property {Verb} verb
 * @property {import('../types.js').State} state
 * @property {Message[]} [chosen] The selected messages. The default is all messages in `state` that match `filter`.
 * @property {URLSearchParams} filter
 * @property {number} [held] How many messages in `state` are dead letters of other queues.
 * @property {string} [next] The address of the page to show afterwards.
 */

/** @type {Record<Verb, {title: string, past: string}>} */
const WORDS = {
  retry: { title: 'Retry', past: 'Retried' },
  redrive: { title: 'Redrive', past: 'Redrove' },
  move: { title: 'Move', past: 'Moved' },
  delete: { title: 'Delete', past: 'Deleted' },
};

/** @param {Plan} plan */
function consequence({ verb, state }) {
  if (verb === 'move')
    return 'The jobs are appended to another queue, or to a tube that is in use. There is no automatic undo.';
  if (verb === 'redrive')
    return 'Dead letters return to their source queues with their failure counts reset. Other jobs stay here.';
  if (verb === 'retry') {
    return state === 'dead'
      ? 'The jobs become ready with their failure counts reset, including those in the dead-letter queue.'
      : 'The jobs become ready immediately, with their failure counts reset.';
  }
  if (state === 'in_flight')
    return 'Workers are not interrupted, but jobs that fail will not be retried. This cannot be undone.';
  return 'The jobs will not be delivered. This cannot be undone.';
}

/** Converts the filter of a URL to that of a request body. @param {Record<string, string>} filter */
export const filterJson = ({ older_s: older, ...rest }) =>
  older === undefined ? rest : { ...rest, older_s: Number(older) };

/** @param {Plan} plan @param {AbortSignal} signal @returns {Promise<Selection>} */
async function select({ queue, state, filter, chosen }, signal) {
  if (chosen) return { selection: '', count: chosen.length, sample: chosen.slice(0, 5) };
  const json = filter.size ? { state, filter: filterJson(Object.fromEntries(filter)) } : { state, all: true };
  return preview('POST', at`/queues/${queue}/selections`, { json, bodies: 3, signal });
}

/** @type {Record<string, string>} */
const CRITERIA = {
  name: 'Name',
  text: 'Body contains',
  state: 'State',
  cause: 'Cause',
  error: 'Error contains',
  key: 'Key',
  reason: 'Reason',
  older_s: 'Older than',
  since: 'Since',
  until: 'Until',
};

/** @param {string} field @param {string} value */
function describeCriterion(field, value) {
  if (field === 'older_s') return span(Number(value));
  const isTime = ['since', 'until'].includes(field) && !Number.isNaN(Date.parse(value));
  return isTime ? dateTime(value) : value;
}

/** Names the filter that selects the messages. @param {{filter: URLSearchParams}} props */
export function Criteria({ filter }) {
  if (filter.size === 0) return null;
  const row = (/** @type {[string, string]} */ [field, value]) =>
    html`<dt>${CRITERIA[field] ?? field.replace('label.', 'Label ')}</dt><dd>${describeCriterion(field, value)}</dd>`;
  return html`<dl>${[...filter].map(row)}</dl>`;
}

/** @typedef {import('../types.js').Stats} Stats */

/** @param {string} queue @returns {Promise<Stats>} */
const stats = (queue, /** @type {AbortSignal | undefined} */ stop = undefined) =>
  get(at`/queues/${queue}/stats`, { signal: stop });

/**
 * Shows how many messages have completed or failed since a retry.
 * @param {{queue: string, before: Stats}} props
 */
function Outcome({ queue, before }) {
  const { data } = useLive((stop) => stats(queue, stop), queue);
  if (!data?.totals || !before.totals) return null;
  const done = Math.max(0, succeeded(data.totals) - succeeded(before.totals));
  const failed = Math.max(0, failedAttempts(data.totals) - failedAttempts(before.totals));
  const { ready, delayed, in_flight: held } = data.queue;
  return html`<p>Since the retry, ${queue} has finished ${plural(done, 'job')} with${' '}
    <strong>${plural(failed, 'failed attempt')}</strong>. Remaining: ${count(ready + delayed + held)}.</p>`;
}

const CHANGED = 'no longer in the state that was confirmed';

/** @type {Record<string, (source?: string) => string>} */
const SKIP_REASONS = {
  changed: () => CHANGED,
  other_state: () => CHANGED,
  not_found: () => 'no longer in this queue',
  in_flight: () => 'running',
  in_flight_elsewhere: () => 'running in the dead-letter queue',
  buried: () => 'buried',
  not_dead_letter: () => 'not from another queue',
  source_closed: (source) => `the source queue ${source} is closed. Reopen it in its settings`,
  source_missing: (source) => `the source queue ${source} does not exist. Create it, or use “Move…”`,
  in_target: () => 'already in the destination',
};

/** The reasons for which a repeated request skips what the first one has changed. */
const REASONS_OF_REPEAT = ['changed', 'other_state', 'not_found'];

/** @param {{skipped: import('../types.js').Skipped[]}} props */
function SkippedJobs({ skipped }) {
  const totals = new Map();
  for (const { reason, source, count: jobs } of skipped) {
    const text = SKIP_REASONS[reason]?.(source) ?? reason;
    if (jobs > 0) totals.set(text, (totals.get(text) ?? 0) + jobs);
  }
  return [...totals].map(([text, jobs]) => html`<p><strong>Skipped ${plural(jobs, 'job')}:</strong> ${text}.</p>`);
}

/**
 * The report of a bulk action. The node cannot repeat the count of a response that was lost.
 * @param {import('../action.js').Attempt} attempt
 * @param {string} past The verb.
 * @param {number} done
 * @param {import('../parts.js').Content} details
 */
export function bulkReport({ wasLost, isStopped }, past, done, details) {
  const known = done > 0 ? `at least ${plural(done, 'job')}` : 'an unknown number of jobs';
  return {
    title: `${past} ${wasLost ? known : plural(done, 'job')}`,
    content: html`${wasLost && html`<p>A response was lost, so its jobs are not counted.${!isStopped() && ' The action is complete.'}</p>`}
      ${isStopped() && html`<p>Stopped. Any remaining jobs are unchanged.</p>`}${details}`,
  };
}

/** @param {{done: number, total: number}} props */
export const Progress = ({ done, total }) =>
  html`<p><progress max=${total} value=${done} aria-label="Progress"></progress> ${count(done)} of ${count(total)}</p>`;

/**
 * Leaves out the messages that have run since they were shown. An action whose response was lost may have retried them.
 * @param {Message[]} shown
 */
async function unchanged(shown) {
  const stage = (/** @type {Message} */ message) => `${message.attempt} ${message.died?.at} ${isDeadLetter(message)}`;
  const ifGone = (/** @type {unknown} */ error) => (problemOf(error).status === 404 ? {} : Promise.reject(error));
  const timelines = await Promise.all(shown.map(({ id }) => get(at`/messages/${id}`, { bodies: 2 }).catch(ifGone)));
  return shown.filter((message, i) => timelines[i].message && stage(timelines[i].message) === stage(message));
}

/** @param {Problem} [problem] */
const lacksDestination = (problem) => problem?.code === 'queue_not_found' && problem.field === 'to';

/** Throws `error`, with a similar name if the destination `to` does not exist. @param {unknown} error @param {string} to */
async function suggestName(error, to) {
  const problem = problemOf(error);
  if (!lacksDestination(problem)) throw problem;
  const near = await nearName(to).catch(() => '');
  throw new Problem({
    ...problem,
    detail: `${to} is neither a queue nor a tube in use.${near && ` Did you mean ${near}?`}`,
  });
}

/** @param {Plan} plan */
export function Change(plan) {
  const { queue, verb, state, chosen, filter } = plan;
  const [{ typed, to }, field] = useFields({ typed: '', to: '' });
  const [done, setDone] = useState(0);
  // These outlast an error, so that the user can continue.
  const progress = useRef(
    /** @type {{rest?: string, before?: Stats, skipped: import('../types.js').Skipped[]}} */ ({ skipped: [] }),
  ).current;
  const words = WORDS[verb];
  const action = useAction({
    read: (signal) => select(plan, signal),
    submit: async (attempt, selected) => {
      const remaining = chosen && attempt.wasLost ? await unchanged(chosen) : chosen;
      if (verb === 'retry') progress.before ??= await stats(queue);
      let sum = done;
      let page;
      do {
        const json = {
          action: verb,
          ...(verb === 'move' && { to }),
          ...(verb === 'delete' && state === 'in_flight' && { in_flight: true }),
          ...(remaining
            ? { ids: remaining.map(({ id }) => id), state }
            : { selection: progress.rest ?? selected.selection }),
        };
        page = await attempt
          .write('POST', at`/queues/${queue}/actions`, { json })
          .catch((error) => suggestName(error, to));
        progress.rest = page.selection;
        progress.skipped.push(...(page.skipped ?? []));
        sum += page.done;
        setDone(sum);
      } while (page.left > 0 && !attempt.isStopped());
      // The node does not report the messages that have left the selection.
      const unreported = progress.skipped.reduce((rest, part) => rest - part.count, selected.count - sum);
      const skipped = [...progress.skipped, { reason: 'changed', count: page.left > 0 ? 0 : unreported }].filter(
        ({ reason }) => !attempt.wasLost || !REASONS_OF_REPEAT.includes(reason),
      );
      const details = html`<${SkippedJobs} skipped=${skipped} />${progress.before && html`<${Outcome} queue=${queue} before=${progress.before} />`}`;
      return { report: bulkReport(attempt, words.past, sum, details), next: plan.next };
    },
  });
  const selection = action.subject;
  const all = selection ? `${selection.at_least ? 'at least ' : ''}${plural(selection.count, 'job')}` : 'jobs';
  const title = `${words.title} ${all} in ${queue}`;
  const mayMatchFewer = !chosen && (filter.has('text') || filter.has('name'));
  const caveat =
    mayMatchFewer &&
    html`<p>This action matches only full job names and the stored body. The list also matches short names and decoded
      arguments, such as User#3. To act on those jobs, select them in the list.</p>`;
  if (selection?.count === 0 && !selection.at_least) {
    return html`<${ActionDialog} action=${action} title=${title}>
      ${caveat}<p>${mayMatchFewer ? 'This action matches no jobs.' : 'No matching jobs remain.'}</p>
    <//>`;
  }
  const remedy = lacksDestination(action.problem) && html`<${CreateMissingQueue} name=${to} created=${action.clear} />`;
  const needsName = verb === 'delete' && !chosen;
  const hasStarted = done > 0 || action.wasLost;
  const label = hasStarted && !action.isBusy ? 'Continue' : `${words.title} ${all}`;
  return html`<${ActionDialog} action=${action} title=${title} label=${label} kind=${verb === 'delete' ? 'danger' : 'first'}
    disabled=${needsName && typed !== queue} remedy=${remedy} canStop>
    ${caveat}
    ${!chosen && html`<${Criteria} filter=${filter} />`}
    <p>${consequence(plan)}</p>
    ${Boolean(plan.held) && !chosen && verb !== 'redrive' && html`<p class="health warn">The ready jobs include ${plural(plan.held ?? 0, 'dead letter')} of other queues.</p>`}
    ${['retry', 'redrive'].includes(verb) && html`<p class="quiet">Deadlines are not checked. Laravel fails a job whose retryUntil has passed; php artisan queue:retry then renews it.</p>`}
    <ul class="sample">
      ${selection?.sample.map((message) => html`<li key=${message.id}>${message.name} ${message.id} <code class="body">${excerpt(message) ?? bytes(message.body_bytes)}</code></li>`)}
      ${selection && selection.count > selection.sample.length && html`<li>and ${count(selection.count - selection.sample.length)} more</li>`}
    </ul>
    ${verb === 'move' && html`<${Field} label="Destination queue"><input required autofocus ...${field('to')} /><//>`}
    ${needsName && html`<${Field} label=${`Type ${queue} to confirm`}><input required autofocus autocomplete="off" ...${field('typed')} /><//>`}
    ${done > 0 && html`<${Progress} done=${done} total=${selection?.count} />`}
  <//>`;
}
