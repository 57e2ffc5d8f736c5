// The chart of messages over time.

import { failedAttempts, succeeded } from '../outcomes.js';
import { count, span } from '../text.js';
import { html, useEffect, useRef, useState } from '../ui.js';

/** @typedef {import('../types.js').Series} Series */
/** @typedef {Series['steps'][0]} Step */

/** Each line's label, the CSS variable for its color, and its value. @typedef {[string, string, (step: Step) => number][]} Lines */

/** @type {Lines} */
const LINES = [
  ['sent', '--line-1', (step) => step.sent],
  ['done', '--line-2', succeeded],
  ['done in plain tubes', '--line-6', (step) => step.done_in_plain_tubes ?? 0],
  ['failed attempts', '--line-3', failedAttempts],
  ['failed jobs', '--line-4', (step) => step.given_up ?? 0],
  ['postponed', '--quiet', (step) => step.postponed ?? 0],
  ['dead letters', '--line-5', (step) => step.died - step.dropped],
  ['lost', '--text', (step) => step.dropped + step.expired],
];

/** @type {Lines} */
const PLAIN_LINES = [LINES[0], ['done', '--line-6', (step) => step.done]];

/** @type {Lines} */
const BACKLOG = [['ready', '--line-1', (step) => step.ready ?? 0]];

/** The first this many lines are always drawn. The others are hidden where they are zero. */
const STEADY_LINES = 2;

const RANGES = { '1h': '1 hour', '24h': '1 day', '7d': '1 week' };

const HEIGHT = 200;

/** The time axis spans at least this many steps. */
const STEPS_MIN = 5;

/** The possible distances between ticks on the time axis, in seconds. */
const TICKS_S = [1, 2, 5, 10, 15, 30, 60, 120, 180, 360, 720, 1_440, 2_880, 4_320].map((length) => length * 60);

/** @param {{series?: Series, range: string, setRange: (range: string) => void, isPlain?: boolean}} props */
export function Throughput({ series, range, setRange, isPlain }) {
  const kinds = isPlain ? PLAIN_LINES : LINES;
  return html`<section aria-label="Throughput">
    <div class="title">
      <h2>Throughput per ${range === '1h' ? 'minute' : 'hour'}</h2>
      <span class="buttons">
        ${Object.entries(RANGES).map(([its, text]) => html`<button type="button" class="small" aria-pressed=${its === range} onClick=${() => setRange(its)}>${text}</button>`)}
      </span>
    </div>
    <${Chart} key=${kinds.length} series=${series} kinds=${kinds} />
  </section>`;
}

/** @param {{series?: Series}} props */
export const Backlog = ({ series }) =>
  html`<section aria-label="Backlog"><div class="title"><h2>Backlog</h2></div><${Chart} series=${series} kinds=${BACKLOG} isGauge /></section>`;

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

/**
 * @param {{series?: Series, kinds: Lines, isGauge?: boolean}} props `isGauge` means that the values
 * are levels, such as a backlog, and not counts of events.
 */
function Chart({ series, kinds, isGauge = false }) {
  const steps = series?.steps ?? [];
  const data = columns(steps, kinds, isGauge);
  const [pointed, setPointed] = useState(-1);
  const place = useRef(/** @type {HTMLElement | null} */ (null));
  const chart = useRef(/** @type {{setData(data: (number | null)[][]): void} | null} */ (null));
  const newest = useRef(data);
  newest.current = data;
  useEffect(() => {
    let isGone = false;
    let remove = () => {};
    const draw = async () => {
      // uPlot is large, so it loads after the page has rendered. The import fails if the node has gone down.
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
        const axis = {
          stroke: colour('--quiet'),
          grid: { stroke: colour('--edge'), width: 1 },
          ticks: { show: false },
        };
        const lines = kinds.map(([label, its]) => ({
          label,
          stroke: colour(its),
          width: 2,
          points: { size: 5, fill: colour(its) },
        }));
        const size = { width: box.clientWidth, height: HEIGHT };
        const whole = (/** @type {unknown} */ _, /** @type {number[]} */ ticks) =>
          ticks.map((tick) => (Number.isInteger(tick) ? count(tick) : ''));
        const options = {
          ...size,
          series: [{}, ...lines],
          axes: [
            { ...axis, space: 70, size: 30, incrs: TICKS_S, values: times },
            { ...axis, size: 60, values: whole },
          ],
          scales: {
            y: {
              range: (/** @type {unknown} */ _, /** @type {number} */ __, /** @type {number} */ most) => [
                0,
                Math.max(most || 0, 4) * 1.05,
              ],
            },
          },
          cursor: { y: false, drag: { x: false, y: false } },
          legend: { show: false },
          hooks: { setCursor: [(/** @type {any} */ { cursor }) => setPointed(cursor.idx ?? -1)] },
        };
        box.replaceChildren();
        const plot = new Plot(/** @type {any} */ (options), /** @type {any} */ (newest.current), box);
        chart.current = /** @type {any} */ (plot);
        return plot;
      };
      let plot = build();
      const again = () => (plot = build());
      const resized = new ResizeObserver(() => plot.setSize({ width: box.clientWidth, height: HEIGHT }));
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
  useEffect(() => chart.current?.setData(data), [series]);
  const isBlank = data[1].every((value) => value === null);
  const note = steps.some(hasActivity)
    ? `The first point appears when this ${series?.step_s === 60 ? 'minute' : 'hour'} ends.`
    : 'No activity in this period.';
  const step = steps.find((its) => timeOf(its) === data[0][pointed] && data[1][pointed] !== null);
  return html`<div class="chart-box">
    <div ref=${place}></div>
    ${series && isBlank && html`<p class="chart-note">${note}</p>`}
    ${steps.some(hasActivity) && html`<${Legend} period=${periodOf(series)} steps=${steps} step=${step} kinds=${kinds} isGauge=${isGauge} />`}
  </div>`;
}

/**
 * Shows the values of the step (time interval) under the pointer. Without one, it shows the values
 * of the whole period, including the last step, which is still in progress.
 * @param {{period: string, steps: Step[], step?: Step, kinds: Lines, isGauge: boolean}} props
 */
function Legend({ period, steps, step, kinds, isGauge }) {
  // A job's deletion and its failure report can fall into different steps, so the counters are
  // summed before the outcomes are derived from them.
  const total = steps.reduce(addSteps);
  const items = kinds.map(([label, color, value], i) => {
    const overall = isGauge ? Math.max(...steps.map(value)) : value(total);
    if (i >= STEADY_LINES && overall === 0) return null;
    return html`<li><span class="swatch" style=${{ background: `var(${color})` }}></span>${label} <strong>${count(step ? value(step) : overall)}</strong></li>`;
  });
  const moment = step && `${days.format(new Date(step.at))}, ${minutes.format(new Date(step.at))}`;
  return html`<ul class="legend"><li class="quiet">${moment ?? `${isGauge ? 'Peak' : 'Total'} in the last ${period}`}</li>${items}</ul>`;
}

/** @param {Series} [series] */
const periodOf = (series) => span(series && series.step_s * series.steps.length, 1);

/** @param {Step} sum @param {Step} step @returns {Step} */
function addSteps(sum, step) {
  const counters = /** @type {(keyof import('../types.js').Counts)[]} */ (
    Object.keys(step).filter((field) => field !== 'at')
  );
  return { ...sum, ...Object.fromEntries(counters.map((field) => [field, (sum[field] ?? 0) + (step[field] ?? 0)])) };
}

/** @param {Step} step */
const timeOf = (step) => Date.parse(step.at) / 1_000;

/** @param {Step} step */
const hasActivity = (step) => Object.values(step).some((value) => typeof value === 'number' && value > 0);

/**
 * The API pads a series with zeros for the time before a queue existed, so lines begin at the first activity.
 * The count of the incomplete last step would look like a drop, so only a gauge draws it.
 * @param {Step[]} all
 * @param {Lines} kinds
 * @param {boolean} isGauge
 */
function columns(all, kinds, isGauge) {
  const complete = isGauge ? all : all.slice(0, -1);
  const start = Math.min(...complete.filter(hasActivity).map(timeOf));
  const steps = complete.filter((step, i) => timeOf(step) >= start || i >= complete.length - STEPS_MIN);
  const lines = kinds.map(([, , value], line) =>
    steps.map(value).map((y, i, values) => {
      const isNotable = line < STEADY_LINES || y || values[i - 1] || values[i + 1];
      return isNotable && timeOf(steps[i]) >= start ? y : null;
    }),
  );
  return [steps.map(timeOf), ...lines];
}
