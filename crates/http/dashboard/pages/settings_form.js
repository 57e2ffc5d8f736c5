// The settings form of a queue. It sends only the changed fields, with If-Match to detect concurrent edits.

import { ActionButton, refused, useAction } from '../action.js';
import { at } from '../api.js';
import { Dialog, ignoreSecondClick } from '../dialog.js';
import { Fault, Field } from '../parts.js';
import { plural } from '../text.js';
import { html, useEffect, useState } from '../ui.js';
import { ConsumerSettings } from './consumer.js';
import { DeleteSection } from './delete_queue.js';
import { Group } from './group.js';
import { lossWarning } from './losses.js';
import { CreateMissingQueue, POLICIES, createQueue } from './new_queue.js';
import { SECTIONS, differences, formOf, isSet, labelOf, missingField, patchOf, valuesOf } from './settings.js';

/** @typedef {import('../types.js').Settings} Settings */
/** @typedef {import('../types.js').Queue} Queue */
/** @typedef {import('./settings.js').Form} Form */

/**
 * The edits of the form, while another tab of the queue is open.
 * @typedef {{current?: {base: {version: number, replaced: number, form: Form}, form: Form}}} Unsaved
 */

/** @param {{queue: Queue, unsaved: Unsaved}} props */
export function SettingsPage({ queue, unsaved }) {
  if (!queue.settings) return html`<${Plain} name=${queue.name} />`;
  return html`<${Managed} name=${queue.name} version=${queue.version ?? 0} settings=${queue.settings} unsaved=${unsaved} />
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

/** @param {{name: string, version: number, settings: Settings, unsaved: Unsaved}} props */
function Managed({ name, version, settings, unsaved }) {
  // After a save, the page has the version `replaced` until it has refreshed.
  const [base, setBase] = useState(unsaved.current?.base ?? { version, replaced: version, form: formOf(settings) });
  const [form, setForm] = useState(unsaved.current?.form ?? base.form);
  // The user can go on typing while the jobs are counted, so a warning keeps the form that it describes.
  const [loss, setLoss] = useState(/** @type {{warning: string, form: Form} | undefined} */ (undefined));
  const changed = differences(base.form, form);
  unsaved.current = changed.length > 0 ? { base, form } : undefined;
  const values = valuesOf(form);
  // The restore of a backup can lower the version.
  const isStale = version !== base.version && version !== base.replaced;
  const action = useAction({
    submit: async ({ write }) => {
      const sent = loss?.form ?? form;
      const [paths, wanted] = [differences(base.form, sent), valuesOf(sent)];
      const missing = missingField(paths, wanted);
      if (missing) throw refused(missing);
      // While the warning is shown, only its button can submit.
      const warning = loss ? '' : await lossWarning(name, valuesOf(base.form), wanted);
      if (warning) return void setLoss({ warning, form });
      const request = write('PATCH', at`/queues/${name}`, { json: patchOf(paths, wanted), version: base.version });
      const saved = /** @type {Required<Queue>} */ (await request.finally(() => setLoss(undefined)));
      const fresh = formOf(saved.settings);
      setBase({ version: saved.version, replaced: base.version, form: fresh });
      setForm((latest) => ({
        ...fresh,
        ...Object.fromEntries(differences(sent, latest).map((path) => [path, latest[path]])),
      }));
      const labels = differences(base.form, fresh).map(labelOf);
      if (labels.length === 0) return { notice: `No setting of ${name} has changed` };
      return { notice: `Updated ${plural(labels.length, 'setting')} of ${name}: ${labels.join(', ')}` };
    },
  });
  const { problem, isBusy } = action;
  const hasConflict = isStale && changed.length > 0 && !isBusy;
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
  // A disabled button could not get the focus, and the dialog opens while the action is still busy.
  const cancel = () => isBusy || setLoss(undefined);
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
    <div class="bar" onClickCapture=${ignoreSecondClick}>
    ${
      hasConflict &&
      html`<p class="fault" role="alert">The settings have changed since you loaded them.
      <button type="button" onClick=${start}>Reload and discard my changes</button></p>`
    }
    <${Fault} problem=${hasConflict && problem?.code === 'conflict' ? undefined : problem} />
    <div class="buttons">
      ${problem?.code === 'queue_not_found' && problem.field === 'dead_letter_queue' && html`<${CreateMissingQueue} name=${values.dead_letter_queue} created=${action.clear} />`}
      ${changed.length > 0 && html`<button type="button" onClick=${start}>Undo</button>`}
      <button class="first" disabled=${changed.length === 0} aria-disabled=${isBusy}>${changed.length ? `Save ${plural(changed.length, 'change')}` : 'No changes'}</button>
    </div>
    </div>
  </form>
  ${
    loss &&
    html`<${Dialog} title=${`Discard jobs in ${name}?`} close=${cancel} isLocked=${isBusy}>
    <p>${loss.warning} <strong>This cannot be undone.</strong></p>
    <div class="buttons">
      <button type="button" autofocus aria-disabled=${isBusy} onClick=${cancel}>Cancel</button>
      <button type="button" class="danger" aria-disabled=${isBusy} onClick=${save}>Save and discard</button>
    </div>
  <//>`
  }`;
}
