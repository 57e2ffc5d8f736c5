// The table of queues and plain tubes, and the forms that open a queue or message directly.

import { request, at, problemOf } from '../api.js';
import { failedAttemptsLastHour } from '../outcomes.js';
import { Act, Field, notify } from '../parts.js';
import { go, to } from '../route.js';
import { count, pauseLeft, span } from '../text.js';
import { html, useState } from '../ui.js';
import { StatusTag, backlog, deadLetters, failuresLink, workerCount } from './status.js';

/** @typedef {import('../types.js').Summary} Summary */

/**
 * @param {string} name
 * @param {boolean} pause
 */
export async function setPaused(name, pause) {
  await request('POST', pause ? at`/queues/${name}/pause` : at`/queues/${name}/resume`);
  notify(pause ? `Paused ${name}: it accepts messages but delivers none` : `Resumed ${name}`);
}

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
    go(ID.test(text) ? to(['messages', text]) : to(['find'], { q: text }));
  };
  return html`<form class="lookup end" onSubmit=${open}>
    <input name="message" required aria-label="Message ID, UUID, queue, error or text" placeholder="ID, queue, error or text" size="20" maxlength="1000" aria-keyshortcuts="/" />
    <button>Find</button>
  </form>`;
}

/**
 * @param {{queues: Summary[], again?: () => void}} props `again` reloads the list. Without it, rows
 * have no pause button, which is safer in a table whose rows change places.
 */
export function QueueTable({ queues, again }) {
  return html`<table class="list queues">
    <thead>
      <tr>
        <th scope="col">Name</th>
        <th scope="col" class="number">Ready</th>
        <th scope="col" class="number">Delayed</th>
        <th scope="col" class="number">In flight</th>
        <th scope="col" class="number">Failed jobs</th>
        <th scope="col" class="number">Dead</th>
        <th scope="col" class="number">Failed attempts <br />in 1 h</th>
        <th scope="col" class="number">Dropped <br />in 1 h</th>
        <th scope="col" class="number">Workers</th>
        <th scope="col" class="number">Longest wait</th>
        <th scope="col"><span class="hidden">Actions</span></th>
      </tr>
    </thead>
    <tbody>${queues.map((queue) => html`<${Row} key=${queue.name} queue=${queue} again=${again} />`)}</tbody>
  </table>`;
}

/** @param {{queue: Summary, again?: () => void}} props */
function Row({ queue, again }) {
  const { name, dropped_last_hour: dropped, expired_failed_jobs: expired } = queue;
  const failures = failedAttemptsLastHour(queue);
  const failedJobs = queue.managed ? queue.failed_jobs : undefined;
  const isPaused = queue.pause_left_s > 0;
  const inState = (/** @type {string} */ state) => to(['queues', name, 'messages'], { state });
  const toggle = async () => {
    try {
      await setPaused(name, !isPaused);
    } catch (error) {
      notify(`${problemOf(error).title}. ${problemOf(error).detail}`);
    }
    again?.();
  };
  const number = (/** @type {string} */ label, /** @type {number} */ value, /** @type {string} */ state) =>
    html`<td class=${value ? 'number' : 'number nothing'} data-label=${label}>${value ? html`<a href=${inState(state)}>${count(value)}</a>` : '0'}</td>`;
  return html`<tr>
    <th scope="row">
      <a href=${to(['queues', name])}>${name}</a>
      ${!queue.managed && html` <span class="tag" title="A plain beanstalkd tube, without a queue policy">tube</span>`}
      ${isPaused && html` <span class="tag warn">${pauseLeft(queue.pause_left_s)}</span>`}
      <${StatusTag} status=${queue.status} />
    </th>
    ${number('ready', backlog(queue), 'ready')}
    ${number('delayed', queue.delayed, 'delayed')}
    ${number('in flight', queue.in_flight, 'in_flight')}
    <td class=${`number ${failedJobs || expired ? 'error' : 'nothing'}`} data-label="failed jobs">
      ${failedJobs ? html`<a href=${inState('failed')}>${count(failedJobs)}</a>` : count(failedJobs)}
      ${Boolean(expired) && html` + <a href=${inState('failed')}>${count(expired)} expired</a>`}
    </td>
    ${number('dead', deadLetters(queue), 'dead')}
    <td class=${`number ${failures ? '' : 'nothing'}`} data-label="failed attempts" title="Failed attempts in the last hour">
      ${failures ? html`<a href=${failuresLink(queue)}>${count(failures)}</a>` : count(failures)}
    </td>
    <td class=${`number ${dropped ? 'error' : 'nothing'}`} data-label="dropped" title="Messages dropped in the last hour">
      ${dropped ? html`<a href=${to(['queues', name])}>${count(dropped)}</a>` : count(dropped)}
    </td>
    <td class="number" data-label="workers">${workerCount(queue)}</td>
    <td class=${backlog(queue) ? 'number' : 'number nothing'} data-label="longest wait">${span(backlog(queue) ? queue.oldest_age_s : null)}</td>
    <td class="actions">
      <a href=${to(['queues', name, 'search'])} aria-label=${`Search ${name}`}>Search</a>
      ${
        again &&
        html`<${Act} kind="small" queue=${name} does=${toggle} hint=${isPaused ? 'Resume delivery' : 'Stop delivery, but keep accepting messages'}>
        ${isPaused ? 'Resume' : 'Pause'}<span class="hidden"> ${name}</span>
      <//>`
      }
    </td>
  </tr>`;
}
