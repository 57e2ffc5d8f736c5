// The settings form of a queue. It sends only the changed fields, with If-Match to detect concurrent edits.

import { ActionButton, preview, useAction } from '../action.js';
import { at, problemOf } from '../api.js';
import { Dialog, ignoreSecondClick } from '../dialog.js';
import { Fault, Field } from '../parts.js';
import { bytes, plural, span } from '../text.js';
import { html, useEffect, useState } from '../ui.js';
import { ConsumerSettings } from './consumer.js';
import { DeleteSection } from './delete_queue.js';
import { Group } from './group.js';
import { CreateMissingQueue, POLICIES, createQueue } from './new_queue.js';
import { SECTIONS, formOf, isSet, patchOf, valuesOf } from './settings.js';

/** @typedef {import('../types.js').Settings} Settings */
/** @typedef {import('../types.js').Queue} Queue */
/** @typedef {import('./settings.js').Values} Values */

const HISTORY_BYTES_DEFAULT = 2 ** 30;

/** @param {{queue: Queue}} props */
export function SettingsPage({ queue }) {
  if (!queue.settings) return html`<${Plain} name=${queue.name} />`;
  return html`<${Managed} name=${queue.name} version=${queue.version ?? 0} settings=${queue.settings} />
    <${ConsumerSettings} queue=${queue} />
    <${DeleteSection} name=${queue.name} />`;
}

/** @param {{name: string}} props */
export function Plain({ name }) {
  /** @type {(policy: keyof typeof POLICIES) => (attempt: import('../action.js').Attempt) => Promise<object>} */
  const convert =
    (policy) =>
    async ({ write }) => ({ notice: `Converted ${(await createQueue(write, name, policy)).name} to a queue` });
  return html`<section>
    <h2>This is a plain tube</h2>
    <p>It does not record whether its jobs succeed or fail. Converting it to a managed queue keeps its jobs and workers. You can change the settings at any time.</p>
    <ul class="choices">
      <li><${ActionButton} kind="first" submit=${convert('tube')}>Convert and keep its behavior<//><span>${POLICIES.tube}</span></li>
      <li><${ActionButton} submit=${convert('retries')}>Convert with retries<//><span>${POLICIES.retries}</span></li>
    </ul>
  </section>`;
}

/** @param {{name: string, version: number, settings: Settings}} props */
function Managed({ name, version, settings }) {
  // After a save, the page has the version `replaced` until it has refreshed.
  const [base, setBase] = useState({ version, replaced: version, form: formOf(settings) });
  const [form, setForm] = useState(base.form);
  const [loss, setLoss] = useState('');
  const changed = Object.keys(form).filter((path) => form[path] !== base.form[path]);
  const [before, values] = [valuesOf(base.form), valuesOf(form)];
  const json = patchOf(changed, values);
  // The restore of a backup can lower the version.
  const isStale = version !== base.version && version !== base.replaced;
  const action = useAction({
    submit: async ({ write }) => {
      // While the warning is shown, only its button can submit.
      if (!loss) {
        const discarded = json.retention_s ? await retentionWarning(name, json.retention_s) : '';
        const warnings = [
          discarded,
          await historyWarning(name, before, values),
          droppingWarning(before, values),
        ].filter(Boolean);
        setLoss(warnings.join(' '));
        if (warnings.length > 0) return undefined;
      }
      const request = write('PATCH', at`/queues/${name}`, { json, version: base.version });
      const saved = /** @type {Required<Queue>} */ (await request.finally(() => setLoss('')));
      const fresh = formOf(saved.settings);
      setBase({ version: saved.version, replaced: base.version, form: fresh });
      // The user may have gone on typing.
      setForm((latest) => ({
        ...fresh,
        ...Object.fromEntries(Object.entries(latest).filter(([path, value]) => value !== form[path])),
      }));
      return { notice: `Updated ${plural(changed.length, 'setting')} of ${saved.name}` };
    },
  });
  const { problem, isBusy } = action;
  const start = () => {
    const fresh = formOf(settings);
    setBase({ version, replaced: version, form: fresh });
    setForm(fresh);
    action.clear();
  };
  useEffect(() => {
    // The form's values are already in force if only the response was lost.
    const isSaved = JSON.stringify(valuesOf(formOf(settings))) === JSON.stringify(values);
    if (isStale && (changed.length === 0 || isSaved)) start();
    else if (version === base.version) setBase((old) => ({ ...old, replaced: old.version }));
  }, [version]);
  const save = (/** @type {Event} */ event) => {
    event.preventDefault();
    void action.run();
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
    ${problem?.code === 'queue_not_found' && problem.field === 'dead_letter_queue' && html`<${CreateMissingQueue} name=${values.dead_letter_queue} created=${action.clear} />`}
    <div class="buttons bar" onClickCapture=${ignoreSecondClick}>
      ${changed.length > 0 && html`<button type="button" onClick=${start}>Undo</button>`}
      <button class="first" disabled=${changed.length === 0} aria-disabled=${isBusy}>${changed.length ? `Save ${plural(changed.length, 'change')}` : 'No changes'}</button>
    </div>
  </form>
  ${
    loss &&
    html`<${Dialog} title=${`Discard jobs in ${name}?`} close=${() => setLoss('')} isLocked=${isBusy}>
    <p>${loss} <strong>This cannot be undone.</strong></p>
    <div class="buttons">
      <button type="button" autofocus disabled=${isBusy} onClick=${() => setLoss('')}>Cancel</button>
      <button type="button" class="danger" aria-disabled=${isBusy} onClick=${save}>Save and discard</button>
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
    const { discards, discards_soon: soon } = await preview('POST', at`/queues/${name}/preview`, {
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
 * @param {string} name
 * @param {Values} from
 * @param {Values} to
 */
async function historyWarning(name, from, to) {
  if (!from.history_s) return '';
  if (!to.history_s) return 'Turning history off deletes all records of finished jobs, including failed ones.';
  const size = (/** @type {Values} */ form) => Number(form.history_bytes || HISTORY_BYTES_DEFAULT);
  // Until an upgrade is finished, failed jobs without a period go with the other records.
  const isShorter = to.history_s < from.history_s || to.failed_history_s !== from.failed_history_s;
  const json = { settings: { failed_history_s: null } };
  const mayExpire = isShorter && !(await preview('POST', at`/queues/${name}/preview`, { json })).keeps_failed_jobs;
  const failedPeriod = (/** @type {Values} */ form) =>
    Math.max(form.history_s, form.failed_history_s ?? (mayExpire ? 0 : Infinity));
  const parts = [
    to.history_s < from.history_s && `records older than ${span(to.history_s)}`,
    failedPeriod(to) < failedPeriod(from) && `failed jobs older than ${span(failedPeriod(to))}`,
    size(to) < size(from) && `the oldest records beyond ${bytes(size(to))}`,
  ].filter(Boolean);
  const kept = failedPeriod(to) === Infinity ? 'until they are resolved' : `for up to ${span(failedPeriod(to))}`;
  const exception = failedPeriod(to) > to.history_s ? ` Failed jobs are still kept ${kept}.` : '';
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
