// The chart of a queue's activity over time, and its totals.

import { at, get } from '../api.js';
import { useLive } from '../live.js';
import { failedAttempts, succeeded } from '../outcomes.js';
import { Fault } from '../parts.js';
import { count, rate } from '../text.js';
import { html, useState } from '../ui.js';
import { Backlog, Throughput } from './chart.js';

/** @typedef {import('../types.js').Series} Series */
/** @typedef {import('../types.js').Counts} Counts */

/**
 * The label and the value of each row of totals. The API has rates for only some rows.
 * @type {[string, (counts: Counts) => number | undefined][]}
 */
const TOTALS = [
  ['Sent', (counts) => counts.sent],
  ['Delivered', (counts) => counts.delivered],
  ['Done', succeeded],
  ['Failed attempts', failedAttempts],
  ['Failed jobs, including resolved ones', (counts) => counts.given_up],
  ['Postponed', (counts) => counts.postponed],
  ['Exhausted or rejected', (counts) => counts.died],
  ['Dropped', (counts) => counts.dropped],
  ['Expired', (counts) => counts.expired],
  ['Deleted', (counts) => counts.deleted],
  ['Moved in', (counts) => counts.moved_in],
  ['Moved out', (counts) => counts.moved_out],
  ['Duplicates', (counts) => counts.duplicates],
];

/** The first this many rows are always shown. The others are hidden while they are zero. */
const STEADY_ROWS = 4;

/** @param {{name: string, isPlain: boolean}} props */
export function History({ name, isPlain }) {
  const [range, setRange] = useState('1h');
  const { data, problem, again } = useLive(
    (stop) =>
      /** @type {Promise<Series>} */ (get(`${at`/queues/${name}/observability`}?range=${range}`, { signal: stop })),
    `${name}?${range}`,
    { every: 5_000 },
  );
  return html`<${Fault} problem=${problem} again=${again} /><div class="panels"><${Throughput} series=${data} range=${range} setRange=${setRange} isPlain=${isPlain} /><${Backlog} series=${data} /></div>`;
}

/** @param {{totals: Counts, rates?: import('../types.js').Rates}} props */
export function Totals({ totals, rates }) {
  const rows = TOTALS.filter(([, value], i) => i < STEADY_ROWS || value(totals));
  const row = (/** @type {typeof TOTALS[0]} */ [label, value]) => html`<tr>
    <th scope="row">${label}</th>
    <td class="number">${rate(rates && value(/** @type {Counts} */ (rates)))}</td>
    <td class="number">${count(value(totals))}</td>
  </tr>`;
  return html`<section aria-label="Counters">
    <div class="title"><h2>Counters</h2></div>
    <table class="figures">
      <thead>
        <tr><th scope="col">Event</th><th scope="col" class="number">Per minute, last 5 min</th><th scope="col" class="number">Since creation</th></tr>
      </thead>
      <tbody>${rows.map(row)}</tbody>
    </table>
  </section>`;
}
