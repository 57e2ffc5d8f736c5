// Pauses and resumes a queue or plain tube.

import { ActionButton, ActionDialog, outdated, useAction, useFields } from '../action.js';
import { at, get } from '../api.js';
import { Act, openDialog } from '../dialog.js';
import { Field } from '../parts.js';
import { pauseLeft } from '../text.js';
import { html } from '../ui.js';
import { DURATION_INPUT, parseDuration } from '../units.js';

/** @typedef {import('../types.js').Summary} Summary */

/** @param {string} name */
const resume =
  (name) =>
  async (/** @type {import('../action.js').Attempt} */ { write }) => {
    await write('POST', at`/queues/${name}/resume`);
    return { notice: `Resumed ${name}` };
  };

/**
 * Pauses a queue, or resumes a paused one. A row asks first, because it can move under the pointer.
 * @param {{queue: Summary, isRow?: boolean}} props
 */
export function PauseButton({ queue: { name, pause_left_s: left }, isRow }) {
  if (left && !isRow) return html`<${ActionButton} submit=${resume(name)}>Resume<//>`;
  return html`<${Act} kind=${isRow && 'small'} queue=${name} does=${() => openDialog(left ? Resume : Pause, { name })}>
    ${left ? 'Resume' : 'Pause'}${isRow && html`<span class="hidden"> ${name}</span>`}
  <//>`;
}

/** @param {{name: string}} props */
function Resume({ name }) {
  const action = useAction({ submit: resume(name) });
  return html`<${ActionDialog} action=${action} title=${`Resume ${name}`} label="Resume"><p>Its jobs are delivered again.</p><//>`;
}

/** @param {{name: string}} props */
function Pause({ name }) {
  const [{ duration }, field] = useFields({ duration: '' });
  /** @type {(signal?: AbortSignal) => Promise<Summary>} */
  const read = (signal) => get(at`/queues/${name}`, { signal });
  const action = useAction({
    read,
    submit: async ({ write, wasLost }, before) => {
      // A pause has no version, and a short one would end someone else's. After a lost response, it is our own.
      if (duration && !wasLost && !before.pause_left_s && (await read()).pause_left_s)
        throw outdated(`${name} has been paused since you opened this dialog.`);
      const json = duration ? { for_s: parseDuration(duration) } : {};
      await write('POST', at`/queues/${name}/pause`, { json });
      return { notice: `Paused ${name}` };
    },
  });
  const left = action.subject?.pause_left_s;
  return html`<${ActionDialog} action=${action} title=${`Pause ${name}`} label="Pause">
    <p>A paused queue accepts jobs but delivers none. Running jobs are unaffected.</p>
    ${left ? html`<p class="health warn">${name} is already ${pauseLeft(left)}. This replaces that pause.</p>` : ''}
    <${Field} label="Duration" hint="Such as 15 min. Leave empty to pause until resumed.">
      <input ...${DURATION_INPUT} autofocus ...${field('duration')} />
    <//>
  <//>`;
}
