// The list of cron and one-time schedules.

import { ActionButton, ActionDialog, useAction } from '../action.js';
import { at, get, getGlobal, may, problemOf } from '../api.js';
import { inWords } from '../cron.js';
import { Act, openDialog } from '../dialog.js';
import { BriefError } from '../errors.js';
import { useLive } from '../live.js';
import { Command, Empty, Fault, Missing, Moment } from '../parts.js';
import { route, to } from '../route.js';
import { plural } from '../text.js';
import { html, useState } from '../ui.js';
import { WEBHOOK_QUEUE_PREFIX } from './consumer.js';
import { deleteQueue, readContents } from './delete_queue.js';
import { Next, ScheduleForm, clock, readSchedule } from './schedule.js';

/** @typedef {import('../types.js').Schedule} Schedule */

export function SchedulesPage() {
  const cursor = route.value.query.get('cursor') ?? '';
  const params = new URLSearchParams({ limit: '50', ...(cursor && { cursor }) });
  const { data, problem, again } = useLive(
    (stop) =>
      /** @type {Promise<import('../types.js').Schedules | undefined>} */ (
        getGlobal(`/schedules?${params}`, { signal: stop, bodies: 3 })
      ),
    params.toString(),
  );
  if (!may('read', '*'))
    return html`<h1>Schedules</h1><${Empty}>Only a token that may read all queues can see the schedules.<//>`;
  return html`<div class="title">
      <h1>Schedules</h1>
      <${Act} kind="first" queue="*" does=${() => openDialog(ScheduleForm, {})}>New schedule<//>
    </div>
    <${Fault} problem=${problem} again=${again} />
    <${Missing} shards=${data?.silent_groups} />
    ${data?.schedules.length === 0 && !cursor && html`<${First} />`}
    ${
      data &&
      data.schedules.length > 0 &&
      html`<table class="list schedules">
      <thead>
        <tr>
          <th scope="col">Schedule</th><th scope="col">Target</th><th scope="col">Next run</th><th scope="col">Last run</th>
          <th scope="col"><span class="hidden">Actions</span></th>
        </tr>
      </thead>
      <tbody>
        ${data.schedules.map((schedule) => html`<${Row} key=${schedule.name} schedule=${schedule} />`)}
      </tbody>
    </table>`
    }
    <p class="pages">
      ${cursor && html`<a href=${to(['schedules'])}>First page</a>`}
      ${data?.next && html`<a href=${to(['schedules'], { cursor: data.next })}>Next page</a>`}
    </p>`;
}

/** @param {{schedule: Schedule}} props */
function Row({ schedule }) {
  const { name, queue, paused, next, version } = schedule;
  const path = () => at`/schedules/${name}`;
  const run = async (/** @type {import('../action.js').Attempt} */ { write }) => {
    const { id } = await write('POST', `${path()}/run`, { version });
    return { notice: id ? `Sent ${id} to ${queue}` : `Ran ${name}` };
  };
  const togglePause = async (/** @type {import('../action.js').Attempt} */ { write }) => {
    const saved = await write('POST', `${path()}/${paused ? 'resume' : 'pause'}`, { version });
    return { notice: saved.paused ? `Paused ${name}` : `Resumed ${name}; runs that fell within the pause are skipped` };
  };
  /** @type {(Button: unknown, text: string, props: object) => any} */
  const button = (Button, text, props) =>
    html`<${Button} kind="small" queue="*" ...${props}>${text}<span class="hidden"> ${name}</span><//> `;
  return html`<tr>
    <th scope="row">
      ${name} ${paused && html`<span class="tag warn">paused</span>`}
      <${Rule} schedule=${schedule} />
    </th>
    <td class="wrap">
      <span class="before">to </span><a href=${to(['queues', queue])}>${queue.startsWith(WEBHOOK_QUEUE_PREFIX) ? html`<${Receiver} queue=${queue} version=${version} />` : queue}</a>
    </td>
    <td><${Next} times=${next} zone=${schedule.zone} empty=${paused ? 'none while paused' : schedule.cron ? 'unknown' : 'none (finished)'} /></td>
    <td><span class="before">last: </span><${Last} schedule=${schedule} />
      <div><${BriefError} error=${schedule.error} /></div></td>
    <td class="actions">
      ${button(ActionButton, 'Run now', { submit: run, hint: 'Send the job now, without changing the schedule' })}
      ${button(ActionButton, paused ? 'Resume' : 'Pause', { submit: togglePause })}
      ${button(Act, 'Edit…', { does: () => openDialog(ScheduleForm, { name }) })}
      ${button(Act, 'Remove…', { does: () => openDialog(Remove, { name }), kind: 'small minor' })}
    </td>
  </tr>`;
}

/** The URL of a webhook schedule, without its query, which may hold a secret. @param {{queue: string, version: number}} props */
function Receiver({ queue, version }) {
  const { data } = useLive(
    (stop) => /** @type {Promise<import('../types.js').Queue>} */ (get(at`/queues/${queue}`, { signal: stop })),
    `${queue} ${version}`,
    { every: 30_000 },
  );
  return data?.consumer?.url?.split('?')[0] ?? queue;
}

/** Shows when a schedule runs, in English if possible. @param {{schedule: Schedule}} props */
function Rule({ schedule: { cron, zone, at: once } }) {
  if (!cron) return html`<small>Once${once && `, ${clock(once)} local time`}</small>`;
  const words = inWords(cron);
  return html`<small>${words ?? html`<code>${cron}</code>`}, ${zone} ${words && html`<code class="cron">${cron}</code>`}</small>`;
}

/** @param {{schedule: Schedule}} props */
function Last({ schedule: { last_at: when, last_status: status, last_missed: missed, error } }) {
  const failing = (error || status === 'failed') && html`<span class="tag bad">failing</span>`;
  if (!when) return failing || html`<span class="quiet">never</span>`;
  const before = missed
    ? html` <span class="tag warn" title="The cluster had no majority, or the queue was full">${plural(missed, 'earlier run')} missed</span>`
    : '';
  const result =
    status === 'skipped'
      ? html`<span class="tag warn" title="The cluster had no majority, or the queue was full">skipped</span>`
      : 'sent';
  return html`${failing || result} <${Moment} at=${when} />${before}`;
}

function First() {
  return html`<section class="empty">
    <h2>No schedules yet</h2>
    <p>A schedule sends a job to a queue once or on a cron schedule. Each run sends exactly one job, even if a node fails.
      Choose “New schedule”, or run:</p>
    <${Command} text=${'trellis schedules create report --cron "30 9 * * MON-FRI" --queue reports --body \'{"kind": "daily"}\''} />
  </section>`;
}

/** The cluster deletes the queue of a webhook schedule once its last run has finished. @param {unknown} error */
function ignoreMissingQueue(error) {
  if (problemOf(error).code !== 'queue_not_found') throw error;
  return undefined;
}

/** @param {{name: string}} props */
function Remove({ name }) {
  const [deletesRuns, setDeletesRuns] = useState(false);
  const action = useAction({
    read: async (signal) => {
      const { queue, version } = await readSchedule(name, signal);
      const isOwn = queue === WEBHOOK_QUEUE_PREFIX + name;
      return { queue, version, runs: isOwn ? await readContents(queue, signal).catch(ignoreMissingQueue) : undefined };
    },
    submit: async ({ write }, { queue, version, runs }) => {
      await write('DELETE', at`/schedules/${name}`, { version });
      try {
        if (!runs || !deletesRuns) return { notice: `Removed ${name}` };
        if ((await get(at`/queues/${queue}/schedules`)).count > 0)
          return { notice: `Removed ${name}, but not its runs: another schedule sends to their queue` };
        await deleteQueue(write, queue, { selection: runs.selection, withFailedJobs: true });
      } catch (error) {
        const { code, detail, title } = problemOf(error);
        const content = html`<p class="health warn">Its runs may remain in <a href=${to(['queues', queue])}>${queue}</a>. ${detail || title}</p>`;
        if (code !== 'queue_not_found') return { report: { title: `Removed ${name}`, content } };
      }
      return { notice: `Removed ${name}` };
    },
  });
  const own = action.subject?.runs?.queue;
  const pending = own ? own.ready + own.delayed + own.in_flight : 0;
  return html`<${ActionDialog} action=${action} title=${`Remove ${name}`} label="Remove" kind="danger">
    <p>Jobs already sent stay in ${action.subject?.queue}. <strong>This cannot be undone.</strong> To stop the schedule temporarily, pause it.</p>
    ${
      own &&
      pending + own.buried > 0 &&
      html`<p class="health warn"><strong>Undelivered runs: ${pending} still being tried, ${own.buried} buried.</strong></p>
        <label class="tick"><input type="checkbox" checked=${deletesRuns} onChange=${() => setDeletesRuns(!deletesRuns)} /> Also delete these runs</label>`
    }
  <//>`;
}
