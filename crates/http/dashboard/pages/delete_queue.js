// Deletes a queue and its messages.

import { ActionDialog, outdated, preview, refused, useAction, useFields } from '../action.js';
import { at, get, problemOf } from '../api.js';
import { Act, openDialog } from '../dialog.js';
import { Field } from '../parts.js';
import { to } from '../route.js';
import { plural } from '../text.js';
import { html } from '../ui.js';
import { sourcesOf } from './related.js';

/** @typedef {{selection: string, queue: import('../types.js').Queue, schedules: {count: number, names: string[]}}} Contents */

/** @param {{name: string}} props */
export const DeleteSection = ({ name }) => html`<section>
  <h2>Delete this queue</h2>
  <p>Its jobs, failed jobs, history and settings are deleted with it.</p>
  <${Act} kind="danger" does=${() => openDialog(DeleteQueue, { name })}>Delete queue…<//>
</section>`;

/**
 * Selects all messages of a queue. They are counted afterwards, so the count includes all that the selection can delete.
 * @param {string} name
 * @param {AbortSignal} signal
 * @returns {Promise<Contents>}
 */
export async function readContents(name, signal) {
  const path = at`/queues/${name}`;
  const { selection } = await preview('POST', `${path}/selections`, { json: { all: true }, signal });
  const [queue, schedules] = await Promise.all([get(path, { signal }), get(`${path}/schedules`, { signal })]);
  return { selection, queue, schedules };
}

/**
 * Deletes a queue, unless it has messages outside the selection. A long queue takes several requests.
 * @param {import('../action.js').Write} write
 * @param {string} name
 * @param {{selection: string, version?: number, withFailedJobs: boolean}} confirmed
 */
export async function deleteQueue(write, name, { selection, version, withFailedJobs }) {
  let failedJobs = '';
  for (let rest = selection; ;) {
    try {
      return await write('DELETE', at`/queues/${name}?selection=${rest}` + failedJobs, { version });
    } catch (error) {
      const problem = problemOf(error);
      if (problem.code !== 'not_empty') throw problem;
      // Only a node that asks for this parameter knows it.
      if (problem.field === 'failed_jobs') {
        if (!withFailedJobs) throw outdated(`Jobs have failed in ${name} since they were counted.`);
        failedJobs = '&failed_jobs=true';
        continue;
      }
      if (!problem.selection)
        throw outdated(
          `Jobs have arrived in ${name} since they were counted. To stop new ones, close it in its settings.`,
        );
      rest = problem.selection;
    }
  }
}

/** @param {{name: string}} props */
function DeleteQueue({ name }) {
  const [{ typed }, field] = useFields({ typed: '' });
  const action = useAction({
    read: async (signal) => {
      const contents = await readContents(name, signal);
      if (!contents.queue.dead_letter_sources) return contents;
      const sources = (await sourcesOf(name).catch(() => [])).join(', ') || 'another queue';
      throw refused(`${name} is the dead-letter queue of ${sources}. Change that setting first.`);
    },
    submit: async ({ write }, { selection, queue }) => {
      await deleteQueue(write, name, { selection, version: queue.version, withFailedJobs: Boolean(queue.failed_jobs) });
      return { notice: `Deleted ${name}`, next: to(['queues']) };
    },
  });
  const { queue, schedules } = action.subject ?? {};
  const total = queue ? queue.ready + queue.delayed + queue.in_flight + queue.buried : 0;
  return html`<${ActionDialog} action=${action} title=${`Delete ${name}`} label="Delete" kind="danger" disabled=${typed !== name}>
    <p>This deletes the queue’s settings, statistics and job history${queue?.failed_jobs ? ` with ${plural(queue.failed_jobs, 'failed job')}` : ''}${
      total > 0 && html`, and <strong>${plural(total, 'job')}</strong>, including any that are running`
    }. <strong>This cannot be undone.</strong> It remains a plain tube while beanstalkd clients use or watch it.</p>
    ${
      schedules &&
      schedules.count > 0 &&
      html`<p class="health warn"><strong>${plural(schedules.count, 'schedule')} will fail without this queue.</strong> ${schedules.names.join(', ')}</p>`
    }
    <${Field} label=${`Type ${name} to confirm`}><input required autofocus autocomplete="off" ...${field('typed')} /><//>
  <//>`;
}
