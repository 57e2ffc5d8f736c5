// How long the messages of a queue recently waited and ran.

import { millis } from '../text.js';
import { html } from '../ui.js';

/** @typedef {import('../types.js').Percentiles} Times */

/** @param {{label: string, hint: string, times?: Times}} props */
function Row({ label, hint, times }) {
  return html`<tr>
    <th scope="row" title=${hint}>${label}</th>
    <td class="number">${millis(times?.p50_ms)}</td>
    <td class="number">${millis(times?.p95_ms)}</td>
  </tr>`;
}

/** @param {{wait?: Times, run?: Times}} props */
export function Percentiles({ wait, run }) {
  return html`<div class="title"><h2>Times</h2><small>last 5 to 10 minutes</small></div>
    <table class="figures">
      <thead><tr><th scope="col">Time</th><th scope="col" class="number">Median</th><th scope="col" class="number">95th percentile</th></tr></thead>
      <tbody>
        <${Row} label="Wait" times=${wait} hint="From when a job is due until its first delivery" />
        <${Row} label="Run" times=${run} hint="From a delivery until it completes, fails or times out" />
      </tbody>
    </table>`;
}
