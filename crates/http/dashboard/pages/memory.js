// The memory that messages use, and the amount at which a shard refuses new ones.

import { Tile } from '../parts.js';
import { to } from '../route.js';
import { bytes } from '../text.js';
import { html } from '../ui.js';

/** @typedef {import('../types.js').Memory} Memory */

const WARN_PERCENT = 80;

/** @param {Memory} memory */
const percent = ({ used, allowed }) => Math.floor((100 * used) / Math.max(allowed, 1));

/** @param {Memory} memory */
const describe = (memory) =>
  `Messages use ${bytes(memory.used)} of ${bytes(memory.allowed)} of memory. At the limit, new messages are refused.`;

/** Shows the fullest shard. Earlier releases do not report memory. @param {{cluster?: import('../types.js').Cluster}} props */
export function MemoryTile({ cluster }) {
  const [memory] = (cluster?.groups ?? [cluster])
    .flatMap((shard) => shard?.memory ?? [])
    .sort((a, b) => percent(b) - percent(a));
  if (!memory) return null;
  const label = `of ${bytes(memory.allowed)} memory${cluster?.groups ? ', fullest shard' : ''}`;
  return html`<${Tile} label=${label} value=${`${percent(memory)}%`} tone=${percent(memory) < WARN_PERCENT ? '' : 'bad'} href=${to(['cluster'])} hint=${describe(memory)} />`;
}

/** @param {{memory?: Memory}} props */
export const MemoryLine = ({ memory }) =>
  memory && html`<p class=${percent(memory) < WARN_PERCENT ? 'health' : 'health bad'}>${describe(memory)}</p>`;
