// The settings form of a queue. It sends only the changed fields, with If-Match to detect concurrent edits.

import { request, at, problemOf } from '../api.js';
import { Act, Dialog, Fault, Field, Group, notify } from '../parts.js';
import { bytes, plural, span } from '../text.js';
import { html, useEffect, useState } from '../ui.js';
import { ConsumerSettings } from './consumer.js';
import { DeleteSection } from './delete_queue.js';
import { POLICIES, createQueue } from './new_queue.js';
import { SECTIONS, formOf, isSet, patchOf, valuesOf } from './settings.js';

/** @typedef {import('../types.js').Settings} Settings */
/** @typedef {import('../types.js').Queue} Queue */
/** @typedef {import('./settings.js').Values} Values */

const HISTORY_BYTES_DEFAULT = 2 ** 30;

/** @param {{queue: Queue, again: () => void}} props */
export function SettingsPage({ queue, again }) {
  if (!queue.settings) return html`<${Plain} name=${queue.name} again=${again} />`;
  return html`<${Managed} name=${queue.name} version=${queue.version ?? 0} settings=${queue.settings} again=${again} />
    <${ConsumerSettings} queue=${queue} again=${again} />
    <${DeleteSection} queue=${queue} />`;
}

/** @param {{name: string, again: () => void}} props */
export function Plain({ name, again }) {
  const [problem, setProblem] = useState(/** @type {import('../api.js').Problem | undefined} */ (undefined));
  const make = async (/** @type {keyof POLICIES} */ policy) => {
    try {
      await createQueue(name, policy);
      notify(`Converted ${name} to a queue`);
      again();
    } catch (error) {
      setProblem(problemOf(error));
    }
  };
  return html`<section>
    <h2>This is a plain tube</h2>
    <p>It does not record whether its jobs succeed or fail. Converting it to a managed queue keeps its jobs and workers. You can change the settings at any time.</p>
    <ul class="choices">
      <li><${Act} kind="first" does=${() => make('tube')}>Convert and keep its behavior<//><span>${POLICIES.tube}</span></li>
      <li><${Act} does=${() => make('retries')}>Convert with retries<//><span>${POLICIES.retries}</span></li>
    </ul>
    <${Fault} problem=${problem} />
  </section>`;
}

/** @param {{name: string, version: number, settings: Settings, again: () => void}} props */
function Managed({ name, version, settings, again }) {
  const [base, setBase] = useState({ version, form: formOf(settings) });
  const [form, setForm] = useState(base.form);
  const [problem, setProblem] = useState(/** @type {import('../api.js').Problem | undefined} */ (undefined));
  const [loss, setLoss] = useState('');
  const changed = Object.keys(form).filter((path) => form[path] !== base.form[path]);
  const [before, values] = [valuesOf(base.form), valuesOf(form)];
  const json = patchOf(changed, values);
  const isStale = version > base.version;
  const start = () => {
    const fresh = formOf(settings);
    setBase({ version, form: fresh });
    setForm(fresh);
    setProblem(undefined);
  };
  useEffect(() => {
    if (isStale && changed.length === 0) start();
  }, [version]);
  const save = async (/** @type {Event} */ event, isConfirmed = false) => {
    event.preventDefault();
    try {
      const discarded = json.retention_s && !isConfirmed ? await retentionWarning(name, json.retention_s) : '';
      const warning = isConfirmed
        ? ''
        : [discarded, historyWarning(before, values), droppingWarning(before, values)].filter(Boolean).join(' ');
      setLoss(warning);
      if (warning) return;
      const headers = { 'if-match': `"${base.version}"` };
      const response = /** @type {Queue} */ (await request('PATCH', at`/queues/${name}`, { json, headers }));
      if (response.settings) {
        const fresh = formOf(response.settings);
        setBase({ version: response.version ?? 0, form: fresh });
        setForm(fresh);
      }
      setProblem(undefined);
      notify(`Updated ${plural(changed.length, 'setting')} of ${name}`);
    } catch (error) {
      setProblem(problemOf(error));
    }
    again();
  };
  const makeQueue = async () => {
    const other = values.dead_letter_queue;
    try {
      await createQueue(other, 'retries');
      setProblem(undefined);
      notify(`Created ${other}. Now save the settings.`);
    } catch (error) {
      setProblem(problemOf(error));
    }
  };
  const input = (/** @type {import('./settings.js').SettingField} */ { path, label, kind, hint, required }) => {
    const mark = changed.includes(path) ? 'changed' : '';
    const isCheckbox = kind.control === 'checkbox';
    const set = (/** @type {any} */ { target }) =>
      setForm({ ...form, [path]: isCheckbox ? target.checked : target.value });
    if (isCheckbox) {
      return html`<label class=${`tick ${mark}`}><input type="checkbox" name=${path} checked=${form[path]} onChange=${set} /> ${label}</label>`;
    }
    const options =
      kind.options &&
      Object.entries(kind.options).map(([value, text]) => html`<option value=${value}>${text}</option>`);
    return html`<${Field} label=${label} hint=${typeof hint === 'function' ? hint(values) : hint}>
      <${kind.control} ...${kind.attributes} name=${path} class=${mark} required=${required} value=${form[path]} onInput=${set}>${options}<//>
    <//>`;
  };
  return html`<form class="settings" onSubmit=${save}>
    ${Object.entries(SECTIONS).map(([title, fields]) => html`<${Group} title=${title} isSet=${fields.some((field) => isSet(field, form))}><div class="fields">${fields.map(input)}</div><//>`)}
    ${
      isStale &&
      changed.length > 0 &&
      html`<p class="fault" role="alert">The settings have changed since you loaded them.
      <button type="button" onClick=${start}>Reload and discard my changes</button></p>`
    }
    <${Fault} problem=${problem} />
    ${problem?.code === 'queue_not_found' && problem.field === 'dead_letter_queue' && html`<${Act} does=${makeQueue}>Create queue ${values.dead_letter_queue}<//>`}
    <div class="buttons bar">
      ${changed.length > 0 && html`<button type="button" onClick=${start}>Undo</button>`}
      <${Save} count=${changed.length} />
    </div>
  </form>
  ${
    loss &&
    html`<${Dialog} title=${`Discard jobs in ${name}?`} close=${() => setLoss('')}>
    <p>${loss} <strong>This cannot be undone.</strong></p>
    <div class="buttons">
      <button type="button" autofocus onClick=${() => setLoss('')}>Cancel</button>
      <button type="button" class="danger" onClick=${(/** @type {Event} */ event) => save(event, true)}>Save and discard</button>
    </div>
  <//>`
  }`;
}

/**
 * Describes the messages that a retention period would discard; empty if there are none.
 * @param {string} name
 * @param {number} seconds
 */
async function retentionWarning(name, seconds) {
  const start = `A retention of ${span(seconds)} discards`;
  try {
    const { discards, discards_soon: soon } = await request('POST', at`/queues/${name}/preview`, {
      json: { settings: { retention_s: seconds } },
    });
    const parts = [
      discards && `${plural(discards, 'job')} now`,
      soon && `${plural(soon, 'job')} within a minute unless delivered`,
    ];
    return discards || soon ? `${start} ${parts.filter(Boolean).join(', and ')}.` : '';
  } catch (error) {
    if (problemOf(error).code === 'unanswered') return `${start} all older jobs, which could not be counted.`;
    throw error;
  }
}

/**
 * Which history records a change deletes; empty if none.
 * @param {Values} from
 * @param {Values} to
 */
function historyWarning(from, to) {
  if (!from.history_s) return '';
  if (!to.history_s) return 'Turning history off deletes all records of finished jobs, including failed ones.';
  const size = (/** @type {Values} */ form) => Number(form.history_bytes || HISTORY_BYTES_DEFAULT);
  const failedPeriod = (/** @type {Values} */ form) => Math.max(form.history_s, form.failed_history_s ?? 0);
  const parts = [
    to.history_s < from.history_s && `records older than ${span(to.history_s)}`,
    failedPeriod(to) < failedPeriod(from) && `failed jobs older than ${span(failedPeriod(to))}`,
    size(to) < size(from) && `the oldest records beyond ${bytes(size(to))}`,
  ].filter(Boolean);
  const exception =
    failedPeriod(to) > to.history_s ? ` Failed jobs are still kept for up to ${span(failedPeriod(to))}.` : '';
  return parts.length ? `Reducing history deletes ${parts.join(', and ')}.${exception}` : '';
}

/**
 * A warning if the queue begins to discard the messages that fail; otherwise empty.
 * @param {Values} from
 * @param {Values} to
 */
function droppingWarning(from, to) {
  const drops = (/** @type {Values} */ form) =>
    form.max_retries !== null && !form.dead_letter_queue && form.exhausted === 'drop';
  return drops(to) && !drops(from) ? 'Jobs that exhaust their retries will be discarded instead of kept.' : '';
}

/** @param {{count: number}} props */
const Save = ({ count }) =>
  html`<button class="first" disabled=${count === 0}>${count ? `Save ${plural(count, 'change')}` : 'No changes'}</button>`;
