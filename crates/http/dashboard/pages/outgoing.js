// The banner of every page while webhooks and schedules are paused.

import { ActionButton } from '../action.js';
import { getGlobal } from '../api.js';
import { useLive } from '../live.js';
import { html } from '../ui.js';

/** @typedef {import('../types.js').Outgoing} Outgoing */

/** @param {import('../action.js').Attempt} attempt */
async function resume({ write }) {
  const { silent_groups: silent = [] } = /** @type {Outgoing} */ (await write('POST', '/outgoing/resume'));
  const missed = silent.map((shard) => `shard ${shard}`).join(', ');
  return {
    notice: missed
      ? `Webhooks and schedules may still be paused in ${missed}, which did not respond`
      : 'Resumed webhooks and schedules',
  };
}

export function OutgoingBanner() {
  /** @type {(signal: AbortSignal) => Promise<Outgoing | undefined>} */
  const load = (signal) => getGlobal('/outgoing', { signal });
  const { data } = useLive(load, 'outgoing', { every: 15_000 });
  if (!data || data.state === 'on') return null;
  return html`<div class="trouble" role="alert">
    <strong>Webhooks and schedules are paused.</strong> ${
      data.state === 'restored'
        ? 'This cluster was restored or recovered. If this is a drill, keep them paused: they would reach the real receivers.'
        : 'They were paused manually.'
    } <${ActionButton} kind="small" queue="*" submit=${resume}>Resume webhooks and schedules<//>
  </div>`;
}
