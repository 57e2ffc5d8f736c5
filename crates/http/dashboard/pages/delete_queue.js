// Deletes a queue and its messages.

import { request, at, problemOf } from '../api.js';
import { Act, Dialog, Fault, Field, notify } from '../parts.js';
import { go, to } from '../route.js';
import { plural } from '../text.js';
import { html, useEffect, useState } from '../ui.js';

/** @typedef {import('../types.js').Queue} Queue */

/** @param {{queue: Queue}} props */
export function DeleteSection({ queue }) {
  const [isOpen, setOpen] = useState(false);
  return html`<section>
    <h2>Delete this queue</h2>
    <p>Its jobs, failed jobs, history and settings are deleted with it.</p>
    <${Act} kind="danger" does=${() => setOpen(true)}>Delete queue…<//>
    ${isOpen && html`<${DeleteQueue} queue=${queue} close=${() => setOpen(false)} />`}
  </section>`;
}

/** @param {{queue: Queue, close: () => void}} props */
function DeleteQueue({ queue, close }) {
  const { name } = queue;
  const [typed, setTyped] = useState('');
  const [isBusy, setBusy] = useState(false);
  const [problem, setProblem] = useState(/** @type {import('../api.js').Problem | undefined} */ (undefined));
  // The message count when the dialog opened. Later refreshes do not change what the user confirms.
  const [total] = useState(queue.ready + queue.delayed + queue.in_flight + queue.buried);
  const [schedules, setSchedules] = useState({ count: 0, names: [] });
  useEffect(() => {
    request('GET', at`/queues/${name}/schedules`).then(setSchedules, (error) => setProblem(problemOf(error)));
  }, []);
  const drop = async (/** @type {Event} */ event) => {
    event.preventDefault();
    setBusy(true);
    setProblem(undefined);
    try {
      const path = at`/queues/${name}`;
      if (total === 0) await request('DELETE', path);
      else await dropAll(path);
      notify(`Deleted ${name}`);
      close();
      go(to(['queues']));
    } catch (error) {
      setProblem(problemOf(error));
      setBusy(false);
    }
  };
  return html`<${Dialog} title=${`Delete ${name}`} close=${close} busy=${isBusy}>
    <form onSubmit=${drop}>
      <p>This deletes the queue’s settings, statistics and job history${queue.failed_jobs ? ` with ${plural(queue.failed_jobs, 'failed job')}` : ''}${
        total > 0 &&
        html`, and <strong>${plural(total, 'job')}</strong>, including
        any that are running`
      }. <strong>This cannot be undone.</strong> It remains a plain tube while beanstalkd clients use or watch it.</p>
      ${
        schedules.count > 0 &&
        html`<p class="health warn"><strong>${plural(schedules.count, 'schedule')} will fail without this queue.</strong> ${schedules.names.join(', ')}</p>`
      }
      <${Field} label=${`Type ${name} to confirm`}>
        <input required autofocus autocomplete="off" value=${typed} onInput=${(/** @type {any} */ event) => setTyped(event.target.value)} />
      <//>
      <${Fault} problem=${problem} />
      <div class="buttons">
        <button type="button" disabled=${isBusy} onClick=${close}>Cancel</button>
        <button class="danger" disabled=${isBusy || typed !== name}>${isBusy ? 'Deleting…' : 'Delete'}</button>
      </div>
    </form>
  <//>`;
}

/** The maximum number of attempts. An attempt fails if a producer sends more messages after the selection. */
const TRIES = 5;

/**
 * Deletes a queue and its messages. Each request deletes a limited number and returns a selection of the rest.
 * @param {string} path
 */
export async function dropAll(path) {
  for (let rest = '', tries = TRIES; ; ) {
    const { selection } = rest
      ? { selection: rest }
      : await request('POST', `${path}/selections`, { json: { all: true } });
    try {
      await request('DELETE', `${path}?${new URLSearchParams({ selection })}`);
      return;
    } catch (error) {
      const problem = problemOf(error);
      rest = problem.selection;
      if (!rest) tries -= 1;
      if (problem.code !== 'not_empty' || tries === 0) throw problem;
    }
  }
}
