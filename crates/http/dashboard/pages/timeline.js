// The attempts of a message and its moves between queues, in order.

import { FullError } from '../errors.js';
import { dateTime } from '../parts.js';
import { useShowMore } from '../some.js';
import { capitalize, millis, plural } from '../text.js';
import { html } from '../ui.js';
import { Since, outcome } from './messages.js';
import { describe, holder } from './worker.js';

/** @typedef {import('../types.js').Timeline} Timeline */
/** @typedef {import('../types.js').Cluster} Cluster */
/** @typedef {{at: string, what: string, queue?: string, took?: unknown, worker?: string, status?: number, error?: string}} Step */

/**
 * @param {Timeline} timeline
 * @param {Cluster} [cluster]
 * @returns {Step[]}
 */
function stepsOf({ message, attempts, exits, events = [] }, cluster) {
  const tried = attempts.map((attempt) => ({
    order: attempt.number,
    at: attempt.started_at,
    what: `Attempt ${attempt.number}: ${attempt.postponed ? 'postponed' : attempt.outcome.replace('_', ' ')}`,
    queue: attempt.queue,
    took: millis(attempt.duration_ms),
    worker: attempt.worker && describe(attempt.worker),
    status: attempt.http_status,
    error: attempt.full_error ?? attempt.error,
  }));
  const left = exits.map((exit) => ({
    order: exit.attempts,
    at: exit.at,
    what: capitalize(outcome(exit)),
    queue: exit.queue,
  }));
  const changes = events.map(({ attempts: order, at, kind, queue }) => ({ order, at, what: capitalize(kind), queue }));
  const others = [...changes, ...left].sort((a, b) => Date.parse(a.at) - Date.parse(b.at));
  // Times can be equal, so attempt numbers decide. The sort is stable, which keeps an exit after its last attempt.
  const ended = [...tried, ...others].sort((a, b) => a.order - b.order);
  if (!message) return ended;
  const steps = [{ at: message.sent_at, what: 'Sent' }, ...ended];
  if (!message.held_since) return steps;
  const running = { at: message.held_since, what: `Attempt ${message.attempt}: running`, queue: message.queue };
  return [...steps, { ...running, took: html`<${Since} message=${message} />`, worker: holder(message, cluster) }];
}

/** @param {{timeline: Timeline, cluster?: Cluster}} props */
export function TimelineTable({ timeline, cluster }) {
  const [steps, more] = useShowMore(stepsOf(timeline, cluster), 100);
  const missing = timeline.missing_attempts;
  if (steps.length === 0) return null;
  return html`<section aria-label="Timeline">
    <div class="title"><h3>Timeline</h3></div>
    <table class="list timeline">
      <thead>
        <tr>
          <th scope="col">Event</th><th scope="col">Time</th><th scope="col">Queue</th>
          <th scope="col" class="number">Duration</th><th scope="col">Worker</th><th scope="col">Result</th>
        </tr>
      </thead>
      <tbody>${steps.map((step) => html`<${Row} step=${step} />`)}</tbody>
    </table>
    <p class="pages">${more}${missing > 0 && html`<span>History has no record of ${plural(missing, 'attempt')}.</span>`}</p>
  </section>`;
}

const ERROR_CELL_MAX = 48;

/** @param {{step: Step}} props */
function Row({ step: { at, what, queue, took, worker, status, error } }) {
  // The error of a webhook attempt usually begins with its status.
  const code = status && !error?.includes(`HTTP ${status}`) && `HTTP ${status} `;
  const cell = (/** @type {unknown} */ content, /** @type {string} */ before, kind = 'wrap') =>
    content
      ? html`<td class=${kind}><span class="before">${before}</span>${content}</td>`
      : html`<td class="nothing"></td>`;
  // A long error gets a row of its own, so that it does not squeeze the columns.
  const isLong = error !== undefined && (error.length > ERROR_CELL_MAX || error.includes('\n'));
  const why = error && html`<${FullError} error=${error} />`;
  return html`<tr>
      <th scope="row">${what}</th>
      <td><time datetime=${at}>${dateTime(at)}</time></td>
      ${cell(queue, 'in ')}${cell(took, 'for ', 'number')}${cell(worker, 'by ')}${cell(isLong ? code : (code || why) && html`${code}${why}`, '')}
    </tr>
    ${isLong && html`<tr class="continued"><td colspan="6">${why}</td></tr>`}`;
}
