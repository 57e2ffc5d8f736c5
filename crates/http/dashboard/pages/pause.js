// Pauses and resumes a queue or plain tube.

import { ActionButton, ActionDialog, outdated, useAction, useFields } from '../action.js';
import { at, get } from '../api.js';
import { Field } from '../parts.js';
import { pauseLeft } from '../text.js';
import { html } from '../ui.js';
import { DURATION_INPUT, parseDuration } from '../units.js';

/** @typedef {import('../types.js').Summary} Summary */

/** Resumes a paused queue, or pauses another until it is resumed. @param {{queue: Summary, isRow?: boolean}} props */
export function PauseButton({ queue: { name, pause_left_s: left }, isRow }) {
  const submit = async (/** @type {import('../action.js').Attempt} */ { write }) => {
    await write('POST', left ? at`/queues/${name}/resume` : at`/queues/${name}/pause`);
    return { notice: left ? `Resumed ${name}` : `Paused ${name}: it accepts jobs but delivers none` };
  };
  return html`<${ActionButton} kind=${isRow && 'small'} queue=${name} submit=${submit} hint=${left ? 'Resume delivery' : 'Stop delivery, but keep accepting jobs'}>
    ${left ? 'Resume' : 'Pause'}${isRow && html`<span class="hidden"> ${name}</span>`}
  <//>`;
}

/** @param {{name: string}} props */
export function Pause({ name }) {
  const [{ duration }, field] = useFields({ duration: '' });
  /** @type {(signal?: AbortSignal) => Promise<Summary>} */
  const read = (signal) => get(at`/queues/${name}`, { signal });
  const action = useAction({
    read,
    submit: async ({ write, wasLost }, before) => {
      // A pause has no version, and a short one would end someone else's. After a lost response, it is our own.
      if (duration && !wasLost && !before.pause_left_s && (await read()).pause_left_s)
        throw outdated(`${name} has been paused since you opened this dialog.`);
      const json = duration ? { for_s: Math.max(1, parseDuration(duration)) } : {};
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
