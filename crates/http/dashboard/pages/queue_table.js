// The table of queues and plain tubes, and the forms that open a queue or message directly.

import { refresh } from '../live.js';
import { failedAttemptsLastHour } from '../outcomes.js';
import { Field } from '../parts.js';
import { go, route, to } from '../route.js';
import { count, millis, pauseLeft, span } from '../text.js';
import { html, useState } from '../ui.js';
import { StatusTag, backlog, deadLetters, failuresLink, longestWait, workerCount } from './status.js';

/** @typedef {import('../types.js').Summary} Summary */

/** For a token that can read some queues but not list them. */
export function ByName() {
  const [name, setName] = useState('');
  const open = (/** @type {Event} */ event) => {
    event.preventDefault();
    go(to(['queues', name]));
  };
  return html`<form class="narrow" onSubmit=${open}>
    <${Field} label="Open a queue by name">
      <input required value=${name} onInput=${(/** @type {any} */ event) => setName(event.target.value)} />
    <//>
    <button class="first">Open</button>
  </form>`;
}

/**
 * Matches a message ID, or the UUID that SQS clients see. It does not match a bare number, because
 * the user may be searching for that number in bodies.
 */
const ID = /^(msg_\d+|[\da-f]{8}-[\da-f]{4}(-8[\da-f]{3}){2}-[\da-f]{12})$/;

/** Opens a message by its ID, or looks for any other text everywhere. */
export function FindForm() {
  const open = (/** @type {any} */ event) => {
    event.preventDefault();
    const text = event.target.elements.message.value.trim();
    if (text === route.value.query.get('q')) refresh();
    go(ID.test(text) ? to(['messages', text]) : to(['find'], { q: text }));
  };
  return html`<form class="lookup end" onSubmit=${open}>
    <input name="message" required aria-label="Job ID, UUID, queue, error or text" placeholder="ID, queue, error or text" size="20" maxlength="1000" aria-keyshortcuts="/" />
    <button>Find</button>
  </form>`;
}

/** @typedef {Summary & {wait?: import('../types.js').Percentiles}} Row */

/**
 * @typedef {object} Column
 * @property {string} label
 * @property {string} period
 * @property {(queue: Row) => number | null | undefined} value
 * @property {(queue: Row) => string} [text] By default, the value is shown as a count.
 * @property {(queue: Row) => string} [link]
 * @property {(queue: Row) => unknown} [isAlarming]
 * @property {(queue: Row) => unknown} [isNeeded] The column is hidden unless a queue needs it.
 */

/** @param {string} state */
const inState = (state) => (/** @type {Row} */ queue) => to(['queues', queue.name, 'messages'], { state });

/** @param {string[]} codes */
const hasProblem =
  (...codes) =>
  (/** @type {Row} */ { status }) =>
    status?.needs_attention && codes.includes(status.code);

/**
 * A count that plain tubes lack. It is hidden only while it is known to be zero in all other queues.
 * @param {Column['value']} value
 * @returns {Pick<Column, 'value' | 'isNeeded'>}
 */
const managedCount = (value) => ({
  value: (queue) => (queue.managed ? value(queue) : undefined),
  isNeeded: (queue) => queue.managed && value(queue) !== 0,
});

/** In a queue that needs attention, a wait of at least this long is highlighted. */
const LONG_WAIT_S = 10;

/** @type {Column[]} */
const COLUMNS = [
  {
    label: 'Ready',
    period: 'now',
    value: backlog,
    link: inState('ready'),
    isAlarming: hasProblem('flooded', 'backlog_growing'),
  },
  {
    label: 'Workers',
    period: 'now',
    value: (queue) => queue.workers ?? (queue.workers_found || null),
    text: workerCount,
    link: (queue) => to(['queues', queue.name, 'workers']),
    isAlarming: (queue) => queue.status?.needs_attention && queue.workers === 0 && backlog(queue) > 0,
  },
  {
    label: 'Longest wait',
    period: 'now',
    value: longestWait,
    text: (queue) => span(longestWait(queue)),
    isAlarming: (queue) => queue.status?.needs_attention && (longestWait(queue) ?? 0) >= LONG_WAIT_S,
  },
  {
    label: 'Median wait',
    period: 'jobs started, last 5–10 min',
    value: (queue) => queue.wait?.p50_ms,
    text: (queue) => millis(queue.wait?.p50_ms),
    isNeeded: (queue) => queue.wait,
  },
  { label: 'Running', period: 'now', value: (queue) => queue.in_flight, link: inState('in_flight') },
  { label: 'Delayed', period: 'now', value: (queue) => queue.delayed, link: inState('delayed') },
  {
    label: 'Failed jobs',
    period: 'unresolved',
    ...managedCount((queue) => queue.failed_jobs),
    value: (queue) => ((queue.keeps_history ?? queue.managed) ? queue.failed_jobs : undefined),
    link: inState('failed'),
    isAlarming: (queue) => queue.failed_jobs,
  },
  {
    label: 'Expired failed jobs',
    period: 'unresolved',
    ...managedCount((queue) => queue.expired_failed_jobs),
    link: inState('failed'),
  },
  { label: 'Dead', period: 'now', value: deadLetters, link: inState('dead'), isNeeded: deadLetters },
  { label: 'Failed attempts', period: 'last hour', ...managedCount(failedAttemptsLastHour), link: failuresLink },
  {
    label: 'Dropped',
    period: 'last hour',
    ...managedCount((queue) => queue.dropped_last_hour),
    link: (queue) => to(['queues', queue.name]),
    isAlarming: (queue) => queue.dropped_last_hour,
  },
];

/** A phone shows the first this many columns even where they are zero. */
const STEADY_COLUMNS = 3;

/**
 * @param {{queues: Row[], Actions?: unknown}} props `Actions` renders the last cell of a row. Without it, rows
 * have no actions, which is safer in a table whose rows change places.
 */
export function QueueTable({ queues, Actions }) {
  const columns = COLUMNS.filter(({ isNeeded }) => !isNeeded || queues.some(isNeeded));
  const row = (/** @type {Row} */ queue) => html`<tr key=${queue.name}>
    <th scope="row">
      <a href=${to(['queues', queue.name])}>${queue.name}</a>
      ${!queue.managed && html` <span class="tag" title="A plain beanstalkd tube, which records no failures">tube</span>`}
      ${queue.pause_left_s > 0 && html` <span class="tag warn">${pauseLeft(queue.pause_left_s)}</span>`}
      <${StatusTag} status=${queue.status} />
    </th>
    ${columns.map((column, i) => html`<${Cell} key=${column.label} queue=${queue} column=${column} isSteady=${i < STEADY_COLUMNS} />`)}
    ${Actions && html`<${Actions} queue=${queue} />`}
  </tr>`;
  return html`<div class="scrolls"><table class="list queues">
    <thead>
      <tr>
        <th scope="col">Queue</th>
        ${columns.map(({ label, period }) => html`<th scope="col" class="number">${label} <small>${period}</small></th>`)}
        ${Actions && html`<th scope="col"><span class="hidden">Actions</span></th>`}
      </tr>
    </thead>
    <tbody>${queues.map(row)}</tbody>
  </table></div>
  <${UncountedWorkers} queues=${queues} />`;
}

/** Explains only the marks that the column of workers shows. @param {{queues: Row[]}} props */
function UncountedWorkers({ queues }) {
  const uncounted = queues.filter((queue) => typeof queue.workers !== 'number');
  if (uncounted.length === 0) return null;
  return html`<small>Not all workers could be counted.
    ${uncounted.some((queue) => !queue.workers_found) && ' A dash means unknown.'}
    ${uncounted.some((queue) => queue.workers_found) && ' A + marks a lower bound.'}</small>`;
}

/** @param {{queue: Row, column: Column, isSteady: boolean}} props */
function Cell({ queue, column: { label, period, value, text, link, isAlarming }, isSteady }) {
  const number = value(queue);
  const shown = text?.(queue) ?? count(number);
  const emptyTone = isSteady || number !== 0 ? 'quiet' : 'nothing';
  const tone = isAlarming?.(queue) ? 'error' : number ? '' : emptyTone;
  return html`<td class=${`number ${tone}`} data-label=${label.toLowerCase()} data-period=${period}>
    ${number && link ? html`<a href=${link(queue)}>${shown}</a>` : shown}
  </td>`;
}
