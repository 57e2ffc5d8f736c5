// The chart of a queue's activity over time, and its totals.

import { request, at } from '../api.js';
import { useLive } from '../live.js';
import { Fault } from '../parts.js';
import { count } from '../text.js';
import { html, useEffect, useRef, useState } from '../ui.js';

/** @typedef {import('../types.js').Series} Series */
/** @typedef {import('../types.js').Counts} Counts */

/** The chart's series, each with the CSS variable for its color. */
const LINES = /** @type {const} */ ([
  ['sent', '--line-1'],
  ['done', '--line-2'],
  ['failed', '--line-3'],
  ['died', '--line-4'],
]);

/** @type {[string, string][]} */
const RANGES = [
  ['1h', '1 hour'],
  ['24h', '1 day'],
  ['7d', '1 week'],
];

/** @type {[keyof Counts, string][]} */
const TOTALS = [
  ['sent', 'sent'],
  ['moved_in', 'moved in'],
  ['delivered', 'delivered'],
  ['done', 'completed'],
  ['failed', 'failed'],
  ['died', 'dead'],
  ['dropped', 'dropped'],
  ['expired', 'expired'],
  ['deleted', 'deleted'],
  ['moved_out', 'moved out'],
  ['duplicates', 'duplicates ignored'],
];

/** @param {{name: string, totals?: Counts}} props */
export function History({ name, totals }) {
  const [range, setRange] = useState('1h');
  const { data, problem, again } = useLive(
    (stop) => /** @type {Promise<Series>} */ (request('GET', `${at`/queues/${name}/observability`}?range=${range}`, { signal: stop })),
    `${name}?${range}`,
    { every: 5_000 },
  );
  return html`<div class="title">
      <h2>${data?.step_s === 60 ? 'Messages per minute' : 'Messages per hour'}</h2>
      <span class="buttons">
        ${RANGES.map(([its, text]) => html`<button type="button" class="small" aria-pressed=${its === range} onClick=${() => setRange(its)}>${text}</button>`)}
      </span>
    </div>
    <${Fault} problem=${problem} again=${again} />
    <${Chart} series=${data} />
    <h2>Totals since the queue was created</h2>
    <ul class="tiles small">${TOTALS.map(([part, text]) => html`<li class="tile"><span class="value">${count(totals?.[part])}</span><span class="label">${text}</span></li>`)}</ul>`;
}

const minutes = new Intl.DateTimeFormat('en-GB', { timeStyle: 'short' });
const days = new Intl.DateTimeFormat('en-GB', { weekday: 'short', day: 'numeric' });

/**
 * Labels the ticks of the time axis with the time, or with the day at midnight.
 * @param {unknown} _
 * @param {number[]} ticks
 */
function times(_, ticks) {
  return ticks.map((tick) => {
    const moment = new Date(tick * 1_000);
    return moment.getHours() === 0 && moment.getMinutes() === 0 ? days.format(moment) : minutes.format(moment);
  });
}

/** @param {{series?: Series}} props */
function Chart({ series }) {
  const place = useRef(/** @type {HTMLElement | null} */ (null));
  const chart = useRef(/** @type {{setData(data: number[][]): void} | null} */ (null));
  const newest = useRef(series);
  newest.current = series;
  useEffect(() => {
    let isGone = false;
    let remove = () => {};
    const draw = async () => {
      // Only this page needs uPlot, so it loads on demand. The import fails if the node has gone down.
      const loaded = await import('../vendor/uplot.js').catch(() => undefined);
      const box = place.current;
      if (isGone || !box) return;
      if (!loaded) {
        box.textContent = 'The chart could not be loaded. Reload the page to try again.';
        return;
      }
      const Plot = loaded.default;
      const dark = matchMedia('(prefers-color-scheme: dark)');
      const build = () => {
        const colour = (/** @type {string} */ name) => getComputedStyle(box).getPropertyValue(name).trim();
        const axis = { stroke: colour('--quiet'), grid: { stroke: colour('--edge'), width: 1 }, ticks: { show: false } };
        const lines = LINES.map(([part, its]) => ({
          label: new Map(TOTALS).get(part),
          stroke: colour(its),
          width: 2,
          points: { show: false },
          value: (/** @type {unknown} */ _, /** @type {number | null} */ value) => count(value),
        }));
        const size = { width: box.clientWidth, height: 220 };
        const whole = (/** @type {unknown} */ _, /** @type {number[]} */ ticks) => ticks.map((tick) => (Number.isInteger(tick) ? count(tick) : ''));
        const options = {
          ...size,
          series: [{ label: 'time', value: '{DD}.{MM}. {HH}:{mm}' }, ...lines],
          axes: [{ ...axis, space: 70, values: times }, { ...axis, size: 60, values: whole }],
          scales: { y: { range: (/** @type {unknown} */ _, /** @type {number} */ __, /** @type {number} */ most) => [0, Math.max(most || 0, 4) * 1.05] } },
          cursor: { drag: { x: false, y: false } },
        };
        box.replaceChildren();
        const plot = new Plot(/** @type {any} */ (options), /** @type {any} */ (columns(newest.current)), box);
        chart.current = /** @type {any} */ (plot);
        return plot;
      };
      let plot = build();
      const again = () => (plot = build());
      const resized = new ResizeObserver(() => plot.setSize({ width: box.clientWidth, height: 220 }));
      resized.observe(box);
      dark.addEventListener('change', again);
      remove = () => {
        resized.disconnect();
        dark.removeEventListener('change', again);
        plot.destroy();
      };
    };
    void draw();
    return () => {
      isGone = true;
      remove();
    };
  }, []);
  useEffect(() => chart.current?.setData(columns(series)), [series]);
  return html`<div class="chart-box" ref=${place}></div>`;
}

/** @param {Series | undefined} series */
function columns(series) {
  const steps = series?.steps ?? [];
  return [steps.map((step) => Date.parse(step.at) / 1_000), ...LINES.map(([part]) => steps.map((step) => step[part]))];
}
