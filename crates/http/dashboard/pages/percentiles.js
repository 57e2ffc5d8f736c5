// How long the messages of a queue recently waited and ran.

import { Tile } from '../parts.js';
import { millis, plural } from '../text.js';
import { html } from '../ui.js';

/** @typedef {import('../types.js').Percentiles} Times */

/** @param {{wait?: Times, run?: Times}} props */
export function Percentiles({ wait, run }) {
  const tiles = (/** @type {string} */ name, /** @type {Times | undefined} */ times, /** @type {string} */ meaning) => {
    const hint = `${meaning}. ${times ? `Estimated from ${plural(times.count, 'measurement')}` : 'No recent measurements'}.`;
    return html`<${Tile} label=${`p50 ${name}`} value=${millis(times?.p50_ms)} hint=${hint} />
      <${Tile} label=${`p95 ${name}`} value=${millis(times?.p95_ms)} hint=${hint} />`;
  };
  return html`<h2>Wait and run time (last 5 to 10 minutes)</h2>
    <ul class="tiles pairs">
      ${tiles('wait', wait, 'From when a message is due until its first delivery')}
      ${tiles('run', run, 'From a delivery until it completes, fails or times out')}
    </ul>`;
}
