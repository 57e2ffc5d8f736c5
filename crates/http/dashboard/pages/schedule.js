// The dialog that creates or edits a schedule. The node previews the next runs before the user saves.

import { ActionDialog, preview, useAction, useFields } from '../action.js';
import { at, get, problemOf } from '../api.js';
import { inWords } from '../cron.js';
import { isJson } from '../json.js';
import { Field, Moment, withCode } from '../parts.js';
import { html, useEffect, useState } from '../ui.js';
import { exactText } from './body.js';
import { secretReport } from './consumer.js';
import { CreateMissingQueue } from './new_queue.js';

/** @typedef {import('../types.js').Schedule & {url?: string}} Schedule */

/**
 * Formats a time in a time zone.
 * @param {string} moment
 * @param {string} [zone] Defaults to the browser's time zone.
 */
export function clock(moment, zone) {
  /** @type {Intl.DateTimeFormatOptions} */
  const parts = {
    weekday: 'short',
    day: 'numeric',
    month: 'short',
    year: 'numeric',
    hour: '2-digit',
    minute: '2-digit',
  };
  try {
    return new Intl.DateTimeFormat('en-GB', { ...parts, timeZone: zone }).format(new Date(moment));
  } catch {
    // The node may support time zones that this browser does not.
    return `${new Intl.DateTimeFormat('en-GB', { ...parts, timeZone: 'UTC' }).format(new Date(moment))} UTC`;
  }
}

/**
 * Shows the next run, and expands to show later ones.
 * @param {{times: string[], zone?: string, empty?: string}} props
 */
export function Next({ times: [first, ...more], zone, empty }) {
  if (!first) return html`<span class="quiet">${empty}</span>`;
  const time = (/** @type {string} */ moment) =>
    html`${clock(moment, zone)} <small>(<${Moment} at=${moment} />)</small>`;
  if (more.length === 0) return time(first);
  return html`<details class="times"><summary>${time(first)}</summary>${more.map((moment) => html`<div>${time(moment)}</div>`)}</details>`;
}

const COMMON = ['0 * * * *', '*/15 * * * *', '0 9 * * *', '30 9 * * MON-FRI', '0 9 * * MON', '0 6 1 * *'];

/** How long the preview waits after the last keystroke. */
const DEBOUNCE_MS = 300;

/** Formats a time for a `datetime-local` input, in the browser's time zone. @param {string | undefined} moment */
function local(moment) {
  if (!moment) return '';
  const date = new Date(moment);
  return new Date(date.getTime() - date.getTimezoneOffset() * 60_000).toISOString().slice(0, 16);
}

const own = () => Intl.DateTimeFormat().resolvedOptions().timeZone;

/** @param {Schedule} [schedule] */
const formOf = (schedule) => ({
  name: schedule?.name ?? '',
  kind: schedule?.at ? 'once' : 'cron',
  cron: schedule?.cron ?? '',
  zone: schedule?.zone ?? own(),
  at: local(schedule?.at),
  // A webhook schedule has a dedicated queue, whose consumer holds the URL.
  to: schedule?.queue === `schedule/${schedule?.name}` ? 'url' : 'queue',
  queue: schedule?.queue ?? '',
  url: schedule?.url ?? '',
  body: exactText(schedule ?? {}) ?? '',
  missed: schedule?.missed ?? 'once',
});

/**
 * Serializes the form as a request body. Numbers in the message body keep their exact text.
 * An untouched time is sent as it was, because the form rounds it.
 * @param {ReturnType<typeof formOf>} form
 * @param {Schedule} [old]
 */
function serialize(form, old) {
  const once = form.at && !Number.isNaN(Date.parse(form.at)) ? new Date(form.at).toISOString() : form.at;
  const initial = formOf(old);
  const rest = {
    ...(form.kind === 'once'
      ? { at: old?.at && form.at === initial.at ? old.at : once }
      : { cron: form.cron, zone: form.zone }),
    ...(form.to === 'url' ? { url: form.url } : { queue: form.queue }),
    ...(old && { priority: old.priority }),
    missed: form.missed,
  };
  const body = form.body.trim() === '' ? 'null' : isJson(form.body) ? form.body : JSON.stringify(form.body);
  return `{"body":${body},${JSON.stringify(rest).slice(1)}`;
}

/** @param {string} name @param {AbortSignal} signal @returns {Promise<Schedule>} */
export const readSchedule = (name, signal) => get(at`/schedules/${name}`, { signal, bodies: 1 });

/** @param {{name?: string}} props Without a name, the form creates a schedule. */
export function ScheduleForm({ name }) {
  const action = useAction({
    read: async (signal) => {
      if (!name) return null;
      // The version covers the URL, so it is read first.
      const found = await readSchedule(name, signal);
      if (formOf(found).to !== 'url') return found;
      return { ...found, url: (await get(at`/queues/${found.queue}`, { signal })).consumer?.url };
    },
    submit: async ({ write }, old) => {
      const condition = old ? { version: old.version } : { ifTaken: `A schedule named ${form.name} already exists` };
      /** @type {Schedule} */
      const saved = await write('PUT', at`/schedules/${form.name}`, {
        text: serialize(form, old ?? undefined),
        ...condition,
      });
      // No secret means that the schedule's queue already existed.
      const isKept = !old && form.to === 'url' && !saved.secret;
      /** @type {string} */
      const kept = isKept
        ? `. The secret is unchanged; use “Rotate secret…” in the settings of ${saved.queue} to replace it`
        : '';
      const report = saved.secret ? secretReport(saved.secret) : undefined;
      return { notice: `${old ? 'Updated' : 'Created'} ${saved.name}${kept}`, report };
    },
  });
  /** @type {Schedule | undefined} */
  const schedule = action.subject ?? undefined;
  const [form, input] = useFields(formOf(schedule));
  const lacksQueue = action.problem?.code === 'queue_not_found' && action.problem.field === 'queue';
  const remedy = lacksQueue && html`<${CreateMissingQueue} name=${form.queue} created=${action.clear} />`;
  const isUrl = form.to === 'url';
  const hint = form.body === '' || isJson(form.body) ? 'JSON' : 'Not valid JSON. It will be sent as a JSON string.';
  return html`<${ActionDialog} action=${action} title=${name ? `Edit ${name}` : 'New schedule'} label=${name ? 'Save' : 'Create'} remedy=${remedy}>
    ${schedule?.error && html`<p class="health warn"><strong>This schedule is failing:</strong> ${schedule.error}</p>`}
    ${!schedule && html`<${Field} label="Name"><input required autofocus maxlength="191" ...${input('name')} /><//>`}
    <div class="fields">
      <${Field} label="Type">
        <select ...${input('kind')}><option value="cron">recurring</option><option value="once">one-time</option></select>
      <//>
      ${
        form.kind === 'once'
          ? html`<${Field} label="When" hint=${`In this browser’s time zone (${own()}).`}><input type="datetime-local" required ...${input('at')} /><//>`
          : html`<${Field} label="When" hint=${inWords(form.cron) ?? 'Cron fields: minute, hour, day of month, month, day of week.'}>
              <input required list="common" spellcheck="false" placeholder="30 9 * * MON-FRI" ...${input('cron')} />
            <//>
            <datalist id="common">${COMMON.map((cron) => html`<option value=${cron}>${inWords(cron)}</option>`)}</datalist>
            <${Field} label="Time zone"><input required list="zones" ...${input('zone')} /><//>
            <datalist id="zones">${['UTC', ...Intl.supportedValuesOf('timeZone')].map((zone) => html`<option value=${zone} />`)}</datalist>`
      }
    </div>
    <${Preview} form=${form} />
    <div class="fields">
      <${Field} label="Target">
        <select ...${input('to')} disabled=${Boolean(schedule)}><option value="queue">a queue</option><option value="url">a webhook</option></select>
      <//>
      ${
        isUrl
          ? html`<${Field} label="URL" hint="Receives a signed POST request."><input type="url" required placeholder="https://" ...${input('url')} /><//>`
          : html`<${Field} label="Queue"><input required maxlength="200" ...${input('queue')} /><//>`
      }
    </div>
    <${Field} label="Job body" hint=${hint}><textarea rows="4" spellcheck="false" ...${input('body')}></textarea><//>
    <${Field} label="Missed runs" hint="A run is missed if the cluster has no majority or the queue is full.">
      <select ...${input('missed')}>
        <option value="once">send one job for all missed runs</option>
        <option value="skip">skip them</option>
      </select>
    <//>
  <//>`;
}

/** Shows the next runs, as the node computes them. @param {{form: ReturnType<typeof formOf>}} props */
function Preview({ form }) {
  const [response, setResponse] = useState(
    /** @type {{next?: string[], problem?: import('../api.js').Problem}} */ ({}),
  );
  const { kind, cron, zone, at: once } = form;
  const isEmpty = kind === 'once' ? !once : !cron.trim();
  useEffect(() => {
    if (isEmpty) {
      setResponse({});
      return undefined;
    }
    const stop = new AbortController();
    const timer = setTimeout(() => {
      // Only the run times matter, so placeholders stand in for the name and the queue.
      const text = serialize({ ...form, to: 'queue', queue: 'default', body: '' });
      const pending = preview('PUT', '/schedules/preview?dry_run=true', { text, signal: stop.signal });
      pending.then(setResponse, (error) => !stop.signal.aborted && setResponse({ problem: problemOf(error) }));
    }, DEBOUNCE_MS);
    return () => {
      clearTimeout(timer);
      stop.abort();
    };
  }, [kind, cron, zone, once]);
  return html`<div class="preview" role="status">
    ${isEmpty && html`<small>The next runs will appear here.</small>`}
    ${!isEmpty && response.problem && html`<span class="error">${withCode(response.problem.detail || response.problem.title)}</span>`}
    ${!isEmpty && response.next && html`Next: <${Next} times=${response.next} zone=${kind === 'once' ? undefined : zone} />`}
  </div>`;
}
