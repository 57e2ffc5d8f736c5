// The list of cron and one-time schedules.

import { request, at, problemOf } from '../api.js';
import { inWords } from '../cron.js';
import { BriefError } from '../errors.js';
import { useLive } from '../live.js';
import { Act, Command, Dialog, Fault, Missing, Moment, notify } from '../parts.js';
import { route, to } from '../route.js';
import { plural } from '../text.js';
import { html, useState } from '../ui.js';
import { dropAll } from './delete_queue.js';
import { Next, ScheduleForm, clock } from './schedule.js';

/** @typedef {import('../types.js').Schedule} Schedule */

/** The name prefix of a webhook schedule's dedicated queue. */
const WEBHOOK_QUEUE_PREFIX = 'schedule/';

export function SchedulesPage() {
  const cursor = route.value.query.get('cursor') ?? '';
  const params = new URLSearchParams({ limit: '50', ...(cursor && { cursor }) });
  const [form, setForm] = useState(/** @type {{schedule?: Schedule} | undefined} */ (undefined));
  const [removed, setRemoved] = useState(/** @type {Schedule | undefined} */ (undefined));
  const { data, problem, again } = useLive(
    (stop) =>
      /** @type {Promise<import('../types.js').Schedules>} */ (
        request('GET', `/schedules?${params}`, { signal: stop, bodies: 3 })
      ),
    params.toString(),
  );
  const close = () => {
    setForm(undefined);
    setRemoved(undefined);
    again();
  };
  return html`<div class="title">
      <h1>Schedules</h1>
      <${Act} kind="first" queue="*" does=${() => setForm({})}>New schedule<//>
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
        ${data.schedules.map(
          (schedule) =>
            html`<${Row} key=${schedule.name} schedule=${schedule} again=${again} edit=${() => setForm({ schedule })} remove=${() => setRemoved(schedule)} />`,
        )}
      </tbody>
    </table>`
    }
    <p class="pages">
      ${cursor && html`<a href=${to(['schedules'])}>First page</a>`}
      ${data?.next && html`<a href=${to(['schedules'], { cursor: data.next })}>Next page</a>`}
    </p>
    ${form && html`<${ScheduleForm} schedule=${form.schedule} close=${close} />`}
    ${removed && html`<${Remove} schedule=${removed} close=${close} />`}`;
}

/** @param {{schedule: Schedule, again: () => void, edit: () => void, remove: () => void}} props */
function Row({ schedule, again, edit, remove }) {
  const { name, queue, paused, next } = schedule;
  const post = async (/** @type {string} */ verb, /** @type {(response: any) => string} */ what) => {
    try {
      notify(what(await request('POST', `${at`/schedules/${name}`}/${verb}`)));
    } catch (error) {
      notify(`${problemOf(error).title}. ${problemOf(error).detail}`);
    }
    again();
  };
  const run = () => post('run', ({ id }) => (id ? `Sent ${id} to ${queue}` : `Ran ${name}`));
  const togglePause = () =>
    paused
      ? post('resume', () => `Resumed ${name}; runs that fell within the pause are skipped`)
      : post('pause', () => `Paused ${name}`);
  /** @type {(text: string, does: () => void, more?: {hint?: string, kind?: string}) => any} */
  const button = (text, does, { hint, kind = '' } = {}) =>
    html`<${Act} kind=${`small ${kind}`} queue="*" does=${does} hint=${hint}>${text}<span class="hidden"> ${name}</span><//> `;
  return html`<tr>
    <th scope="row">
      ${name} ${paused && html`<span class="tag warn">paused</span>`}
      <${Rule} schedule=${schedule} />
    </th>
    <td class="wrap">
      <span class="before">to </span><a href=${to(['queues', queue])}>${queue.startsWith(WEBHOOK_QUEUE_PREFIX) ? html`<${Receiver} queue=${queue} />` : queue}</a>
    </td>
    <td><${Next} times=${next} zone=${schedule.zone} empty=${paused ? 'none while paused' : 'none (finished)'} /></td>
    <td><span class="before">last: </span><${Last} schedule=${schedule} />
      <div><${BriefError} error=${schedule.error} /></div></td>
    <td class="actions">
      ${button('Run now', run, { hint: 'Send the job now, without changing the schedule' })}${button(paused ? 'Resume' : 'Pause', togglePause)}
      ${button('Edit…', edit)}${button('Remove…', remove, { kind: 'minor' })}
    </td>
  </tr>`;
}

/** The URL of a webhook schedule, without its query, which may hold a secret. @param {{queue: string}} props */
function Receiver({ queue }) {
  const { data } = useLive(
    (stop) =>
      /** @type {Promise<import('../types.js').Queue>} */ (request('GET', at`/queues/${queue}`, { signal: stop })),
    queue,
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

/**
 * Deletes the queue of a schedule that has been removed. If the runs remain, returns the end of a sentence that says why.
 * @param {string} path
 */
async function deleteRuns(path) {
  try {
    const { count } = await request('GET', `${path}/schedules`);
    if (count > 0) return ', but not its runs: another schedule sends to their queue';
    await dropAll(path);
    return '';
  } catch (error) {
    const { code, title, detail } = problemOf(error);
    // The cluster deletes the queue once the last run has finished.
    return code === 'queue_not_found' ? '' : `, but not its runs. ${title}. ${detail}`;
  }
}

/** @param {{schedule: Schedule, close: () => void}} props */
function Remove({ schedule: { name, queue }, close }) {
  const [problem, setProblem] = useState(/** @type {import('../api.js').Problem | undefined} */ (undefined));
  const [deletesRuns, setDeletesRuns] = useState(false);
  const path = at`/queues/${queue}`;
  const { data: own } = useLive(
    async (stop) =>
      /** @type {import('../types.js').Queue | null} */ (
        queue === WEBHOOK_QUEUE_PREFIX + name ? await request('GET', path, { signal: stop }) : null
      ),
    name,
  );
  const pending = own ? own.ready + own.delayed + own.in_flight : 0;
  const hasRuns = own && pending + own.buried > 0;
  const remove = async (/** @type {Event} */ event) => {
    event.preventDefault();
    try {
      await request('DELETE', at`/schedules/${name}`);
      notify(`Removed ${name}${hasRuns && deletesRuns ? await deleteRuns(path) : ''}`);
      close();
    } catch (error) {
      setProblem(problemOf(error));
    }
  };
  return html`<${Dialog} title=${`Remove ${name}`} close=${close}>
    <form onSubmit=${remove}>
      <p>Jobs already sent stay in ${queue}. <strong>This cannot be undone.</strong> To stop the schedule temporarily, pause it.</p>
      ${
        hasRuns &&
        html`<p class="health warn"><strong>Undelivered runs: ${pending} still being tried, ${own.buried} buried.</strong></p>
          <label class="tick"><input type="checkbox" checked=${deletesRuns} onChange=${() => setDeletesRuns(!deletesRuns)} /> Also delete these runs</label>`
      }
      <${Fault} problem=${problem} />
      <div class="buttons"><button type="button" onClick=${close}>Cancel</button><button class="danger" autofocus>Remove</button></div>
    </form>
  <//>`;
}
