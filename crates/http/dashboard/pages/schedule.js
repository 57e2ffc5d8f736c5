// A schedule that is made or changed. When it would send is asked of the node before anybody saves it.

import { ask, at, problemOf } from '../api.js';
import { inWords } from '../cron.js';
import { isJson, spread } from '../json.js';
import { Act, Dialog, Fault, Field, Moment, say } from '../parts.js';
import { html, useEffect, useState } from '../ui.js';
import { Secret } from './consumer.js';

/** @typedef {import('../types.js').Schedule} Schedule */

/**
 * A time as clocks show it in that zone.
 * @param {string} moment
 * @param {string} [zone] That of this browser if it is left out.
 */
export function clock(moment, zone) {
  /** @type {Intl.DateTimeFormatOptions} */
  const parts = { weekday: 'short', day: 'numeric', month: 'short', year: 'numeric', hour: '2-digit', minute: '2-digit' };
  try {
    return new Intl.DateTimeFormat('en-GB', { ...parts, timeZone: zone }).format(new Date(moment));
  } catch {
    // The node knows zones that this browser does not.
    return `${new Intl.DateTimeFormat('en-GB', { ...parts, timeZone: 'UTC' }).format(new Date(moment))} UTC`;
  }
}

/**
 * The next time, and some more behind a click.
 * @param {{times: string[], zone?: string, empty?: string}} props
 */
export function Next({ times: [first, ...more], zone, empty }) {
  if (!first) return html`<span class="quiet">${empty}</span>`;
  const time = (/** @type {string} */ moment) => html`${clock(moment, zone)} <small>(<${Moment} at=${moment} />)</small>`;
  if (more.length === 0) return time(first);
  return html`<details class="times"><summary>${time(first)}</summary>${more.map((moment) => html`<div>${time(moment)}</div>`)}</details>`;
}

const COMMON = ['0 * * * *', '*/15 * * * *', '0 9 * * *', '30 9 * * MON-FRI', '0 9 * * MON', '0 6 1 * *'];

/** How long somebody types without being answered. */
const TYPES_MS = 300;

/** As an input wants it, by this browser's clock. @param {string | undefined} moment */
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
  // A schedule with an address has a queue of its own, which knows the address.
  to: schedule?.queue === `schedule/${schedule?.name}` ? 'url' : 'queue',
  queue: schedule?.queue ?? '',
  url: '',
  body: schedule ? spread(schedule.body) : '',
  missed: schedule?.missed ?? 'once',
});

/**
 * As the API takes it; numbers in the body stay as they were typed.
 * @param {ReturnType<typeof formOf>} form
 * @param {Schedule} [old]
 */
function written(form, old) {
  const once = form.at && !Number.isNaN(Date.parse(form.at)) ? new Date(form.at).toISOString() : form.at;
  const rest = {
    ...(form.kind === 'once' ? { at: once } : { cron: form.cron, zone: form.zone }),
    ...(form.to === 'url' ? { url: form.url } : { queue: form.queue }),
    ...(old && { priority: old.priority, paused: old.paused }),
    missed: form.missed,
  };
  const body = form.body.trim() === '' ? 'null' : isJson(form.body) ? form.body : JSON.stringify(form.body);
  return `{"body":${body},${JSON.stringify(rest).slice(1)}`;
}

/** @param {{schedule?: Schedule, close: () => void}} props */
export function ScheduleForm({ schedule, close }) {
  const [form, setForm] = useState(() => formOf(schedule));
  const [problem, setProblem] = useState(/** @type {import('../api.js').Problem | undefined} */ (undefined));
  const [secret, setSecret] = useState('');
  const set = (/** @type {Partial<typeof form>} */ change) => setForm((old) => ({ ...old, ...change }));
  const input = (/** @type {keyof typeof form} */ field) => ({
    name: field,
    value: form[field],
    onInput: (/** @type {any} */ event) => set({ [field]: event.target.value }),
  });
  useEffect(() => {
    if (form.to !== 'url' || !schedule) return;
    const found = ask('GET', at`/queues/${schedule.queue}`);
    found.then(({ consumer }) => set({ url: consumer?.url ?? '' }), (error) => setProblem(problemOf(error)));
  }, []);
  const save = async (/** @type {Event} */ event) => {
    event.preventDefault();
    try {
      // Nobody else's is replaced by mistake.
      const headers = /** @type {Record<string, string>} */ (schedule ? {} : { 'if-none-match': '*' });
      const said = await ask('PUT', at`/schedules/${form.name}`, { text: written(form, schedule), headers });
      // Its queue was made before, perhaps by a request whose answer was lost.
      const isKept = !schedule && form.to === 'url' && !said.secret;
      const kept = isKept ? `. The secret is unchanged; use “Rotate secret…” in the settings of ${said.queue} to replace it` : '';
      say(`${schedule ? 'Updated' : 'Created'} ${form.name}${kept}`);
      if (said.secret) setSecret(said.secret);
      else close();
    } catch (error) {
      setProblem(problemOf(error));
    }
  };
  const makeQueue = async () => {
    try {
      await ask('PUT', at`/queues/${form.queue}`, { json: {}, headers: { 'if-none-match': '*' } });
      setProblem(undefined);
      say(`Created ${form.queue}. Now save the schedule.`);
    } catch (error) {
      setProblem(problemOf(error));
    }
  };
  if (secret) return html`<${Secret} text=${secret} close=${close} />`;
  const isUrl = form.to === 'url';
  const hint = form.body === '' || isJson(form.body) ? 'JSON' : 'Not valid JSON. It will be sent as a JSON string.';
  return html`<${Dialog} title=${schedule ? `Edit ${schedule.name}` : 'New schedule'} close=${close}>
    <form onSubmit=${save}>
      ${schedule?.error && html`<p class="health warn"><strong>This schedule is failing:</strong> ${schedule.error}</p>`}
      ${!schedule && html`<${Field} label="Name"><input required autofocus maxlength="191" ...${input('name')} /><//>`}
      <div class="fields">
        <${Field} label="Type">
          <select ...${input('kind')}><option value="cron">recurring</option><option value="once">one-time</option></select>
        <//>
        ${form.kind === 'once'
          ? html`<${Field} label="When" hint=${`In this browser’s time zone (${own()}).`}><input type="datetime-local" required ...${input('at')} /><//>`
          : html`<${Field} label="When" hint=${inWords(form.cron) ?? 'Cron fields: minute, hour, day of month, month, day of week.'}>
                <input required list="common" spellcheck="false" placeholder="30 9 * * MON-FRI" ...${input('cron')} />
              <//>
              <datalist id="common">${COMMON.map((cron) => html`<option value=${cron}>${inWords(cron)}</option>`)}</datalist>
              <${Field} label="Time zone"><input required list="zones" ...${input('zone')} /><//>
              <datalist id="zones">${['UTC', ...Intl.supportedValuesOf('timeZone')].map((zone) => html`<option value=${zone} />`)}</datalist>`}
      </div>
      <${Preview} form=${form} />
      <div class="fields">
        <${Field} label="Target">
          <select ...${input('to')} disabled=${Boolean(schedule)}><option value="queue">a queue</option><option value="url">a webhook</option></select>
        <//>
        ${isUrl
          ? html`<${Field} label="URL" hint="Receives a signed POST request."><input type="url" required placeholder="https://" ...${input('url')} /><//>`
          : html`<${Field} label="Queue"><input required maxlength="200" ...${input('queue')} /><//>`}
      </div>
      <${Field} label="Message body" hint=${hint}><textarea rows="4" spellcheck="false" ...${input('body')}></textarea><//>
      <${Field} label="Missed runs" hint="A run is missed if the cluster has no majority or the queue is full.">
        <select ...${input('missed')}>
          <option value="once">send one message for all missed runs</option>
          <option value="skip">skip them</option>
        </select>
      <//>
      <${Fault} problem=${problem} />
      <div class="buttons">
        ${problem?.code === 'queue_not_found' && html`<${Act} queue="*" does=${makeQueue}>Create queue ${form.queue}<//>`}
        <button type="button" onClick=${close}>Cancel</button>
        <button class="first">${schedule ? 'Save' : 'Create'}</button>
      </div>
    </form>
  <//>`;
}

/** When it would send, as the node says. @param {{form: ReturnType<typeof formOf>}} props */
function Preview({ form }) {
  const [said, setSaid] = useState(/** @type {{next?: string[], problem?: import('../api.js').Problem}} */ ({}));
  const { kind, cron, zone, at: once } = form;
  const isEmpty = kind === 'once' ? !once : !cron.trim();
  useEffect(() => {
    if (isEmpty) {
      setSaid({});
      return undefined;
    }
    const stop = new AbortController();
    const timer = setTimeout(() => {
      // Only its times are asked for, so its name and its queue need not be there yet.
      const text = written({ ...form, to: 'queue', queue: 'default', body: '' });
      const asked = ask('PUT', '/schedules/preview?dry_run=true', { text, signal: stop.signal });
      asked.then(setSaid, (error) => !stop.signal.aborted && setSaid({ problem: problemOf(error) }));
    }, TYPES_MS);
    return () => {
      clearTimeout(timer);
      stop.abort();
    };
  }, [kind, cron, zone, once]);
  return html`<div class="preview" role="status">
    ${isEmpty && html`<small>The next runs will appear here.</small>`}
    ${!isEmpty && said.problem && html`<span class="error">${said.problem.detail || said.problem.title}</span>`}
    ${!isEmpty && said.next && html`Next: <${Next} times=${said.next} zone=${kind === 'once' ? undefined : zone} />`}
  </div>`;
}
