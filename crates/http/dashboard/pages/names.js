// The jobs of some queues, grouped by their class or task.

import { at, get, isDotName, now, problemOf } from '../api.js';
import { Act, openDialog } from '../dialog.js';
import { brief } from '../errors.js';
import { useLive } from '../live.js';
import { failedAttemptsOfName } from '../outcomes.js';
import { Fault, Moment } from '../parts.js';
import { to } from '../route.js';
import { useShowMore } from '../some.js';
import { DASH, count, millis, span } from '../text.js';
import { html, useEffect, useState } from '../ui.js';
import { Change } from './change.js';
import { Resolve } from './resolve.js';
import { SkippedQueues, listQueues } from './scan.js';

/** @typedef {import('../types.js').JobNames} Names */
/** @typedef {import('../types.js').JobName & {queue: string, scan: Names}} Row */

/** A scan reads many bodies, so it is repeated less often than other requests. */
const REFRESH_MS = 30_000;

/** The most queues that are scanned when the user asks for all. */
const QUEUES_MAX = 200;

const NO_NAME = '(no name)';

/**
 * @typedef {object} Column
 * @property {string} label
 * @property {(row: Row) => number | null | undefined} value
 * @property {[string, string]} [link] The page and state that list these jobs.
 * @property {string} [period] By default, the period that history covers.
 * @property {boolean} [needsHistory]
 * @property {boolean} [isOptional] Whether the column is hidden while all its values are zero.
 * @property {(value: number) => string} [format]
 */

/** @type {Column[]} */
const COLUMNS = [
  { label: 'Ready', period: 'now', value: (row) => row.ready, link: ['messages', 'ready'] },
  { label: 'Done', value: (row) => row.done, link: ['search', 'done'], needsHistory: true },
  {
    label: 'Failed jobs',
    period: 'unresolved',
    value: (row) => row.failed_jobs,
    link: ['messages', 'failed'],
    isOptional: true,
    needsHistory: true,
  },
  { label: 'Dead', period: 'now', value: (row) => row.dead, link: ['messages', 'dead'], isOptional: true },
  { label: 'Failed attempts', value: failedAttemptsOfName, isOptional: true, needsHistory: true },
  { label: 'Postponed', value: (row) => row.postponed, needsHistory: true, isOptional: true },
  { label: 'Median run time', value: (row) => row.run_p50_ms, format: millis, needsHistory: true },
  { label: '95th percentile', value: (row) => row.run_p95_ms, format: millis, needsHistory: true },
];

/** The jobs that wait for an operator. @param {Row} row */
const unresolved = (row) => (row.failed_jobs ?? 0) + row.dead;

/** @param {string[] | undefined} some Undefined for all queues. @param {AbortSignal} signal */
async function load(some, signal) {
  const wanted = some ?? (await listQueues(null, signal)).names;
  const queues = wanted.slice(0, QUEUES_MAX);
  /** @type {Row[]} */
  const rows = [];
  for (const queue of queues.filter((name) => !isDotName(name))) {
    try {
      const scan = /** @type {Names} */ (await get(at`/queues/${queue}/names`, { signal }));
      const hasNames = scan.names.some(({ name }) => name !== NO_NAME);
      if (hasNames) rows.push(...scan.names.map((job) => ({ ...job, queue, scan })));
    } catch (error) {
      // The tube has become empty.
      if (problemOf(error).status !== 404) throw error;
    }
  }
  return { rows, queues, at: now(), scanned: queues.length, coversAll: !some && wanted.length === queues.length };
}

/** Recent failures come first, because old ones do not explain a queue's status. @param {Row[]} rows */
const withFailedJobs = (rows) =>
  rows
    .filter((row) => row.failed_jobs && row.name !== NO_NAME)
    .sort((a, b) => failedAttemptsOfName(b) - failedAttemptsOfName(a));

/**
 * @param {{queues: string[], total?: number, setFailedNames?: (rows: Row[]) => void}} props `total`
 * is the number of queues that `queues` were chosen from.
 */
export function JobNames({ queues, total = 1, setFailedNames }) {
  const [wantsAll, setWantsAll] = useState(false);
  // A change of `about` starts a new scan. It has only the number of queues, because the names in
  // `queues` can change every few seconds.
  const about = wantsAll ? 'all' : String(queues.length);
  const { data, problem, again } = useLive((stop) => load(wantsAll ? undefined : queues, stop), about, {
    every: REFRESH_MS,
    hold: wantsAll,
  });
  const rows = data?.rows ?? [];
  useEffect(() => setFailedNames?.(withFailedJobs(rows)), [data]);
  const isPartial = data !== undefined && !data.coversAll && data.scanned < total;
  const isShown = rows.length > 0 || isPartial || wantsAll;
  return html`<${Fault} problem=${problem} again=${again} />
    ${
      isShown &&
      html`<section class="block" aria-label="Jobs by name">
      <div class="title">
        <h2>Jobs by name</h2>
        ${data && html`<small>counted <${Moment} at=${data.at} /></small>`}
        ${isPartial && html`<small>Covers ${count(data.scanned)} of ${count(total)} queues${!wantsAll && ': those that fail or are longest'}</small>`}
        ${isPartial && !wantsAll && html`<button type="button" class="small" onClick=${() => setWantsAll(true)}>Scan all queues</button>`}
        ${wantsAll && html`<button type="button" class="small" disabled=${!data} onClick=${again}>${data ? 'Scan again' : 'Scanning…'}</button>`}
      </div>
      <${SkippedQueues} names=${data?.queues} />
      ${rows.length > 0 && html`<${Table} all=${rows} showsQueue=${total > 1} />`}
      ${data?.rows.length === 0 && html`<p class="quiet">No job in these queues has a name.</p>`}
    </section>`
    }`;
}

/** @param {{all: Row[], showsQueue: boolean}} props */
function Table({ all, showsQueue }) {
  const [order, setOrder] = useState(/** @type {Column | undefined} */ (undefined));
  const rank = (/** @type {Row} */ row) => (order ? (order.value(row) ?? -1) : row.ready + unresolved(row));
  const [rows, more] = useShowMore(
    all.toSorted((a, b) => rank(b) - rank(a) || b.done - a.done),
    20,
  );
  const periods = all.flatMap(({ scan }) => scan.history_s ?? []);
  const [shortest, longest] = [span(Math.min(...periods), 1), span(Math.max(...periods), 1)];
  const covered = `last ${shortest === longest ? longest : `${shortest} to ${longest}`}`;
  const columns = COLUMNS.filter(({ needsHistory }) => !needsHistory || periods.length > 0)
    .filter(({ isOptional, value }) => !isOptional || all.some((row) => value(row) !== 0))
    .map((column) => ({ period: covered, ...column }));
  const heading = (
    /** @type {Column} */ column,
  ) => html`<th scope="col" class="number" aria-sort=${column.label === order?.label ? 'descending' : undefined}>
    <button type="button" class="sort" onClick=${() => setOrder(column)}>${column.label}</button> <small>${column.period}</small></th>`;
  return html`<div class="scrolls"><table class="list names">
      <thead><tr><th scope="col">Job</th>${columns.map(heading)}<th scope="col"><span class="hidden">Actions</span></th></tr></thead>
      <tbody>${rows.map((row) => html`<${Line} key=${`${row.queue} ${row.name}`} row=${row} columns=${columns} showsQueue=${showsQueue} />`)}</tbody>
    </table></div>
    <p class="pages">
      ${more}
      <small>
        ${periods.length < all.length && 'Plain tubes and queues without history have no attempts and times. '}
        ${all.some(({ scan }) => scan.at_least || scan.other_names) && 'A scan stopped at its limit, so the table is incomplete.'}
      </small>
    </p>`;
}

/** @param {{row: Row, columns: Column[], showsQueue: boolean}} props */
function Line({ row, columns, showsQueue }) {
  const { queue, name, last_error: last, scan } = row;
  const cell = (/** @type {Column} */ { label, period, value, link, needsHistory, format = count }) => {
    const number = needsHistory && scan.history_s === undefined ? undefined : value(row);
    const text = typeof number === 'number' ? format(number) : DASH;
    const [page, state = ''] = link ?? [];
    const tone = !number ? 'nothing' : state === 'failed' ? 'error' : '';
    return html`<td class=${`number ${tone}`} data-label=${label.toLowerCase()} data-period=${period}>
      ${number && page ? html`<a href=${to(['queues', queue, page], { state, name })}>${text}</a>` : text}
    </td>`;
  };
  const filter = new URLSearchParams({ name });
  const retryDead = () => openDialog(Change, { queue, verb: 'retry', state: 'dead', filter });
  const retryFailed = () => openDialog(Resolve, { queue, verb: 'retry', filter });
  return html`<tr>
    <th scope="row">
      <a href=${to(['queues', queue, 'search'], { name })}>${name}</a>
      ${showsQueue && html` <a class="tag" href=${to(['queues', queue])}>${queue}</a>`}
      ${last && unresolved(row) > 0 && html`<a class="error" href=${to(['queues', queue, 'messages', last.id])} title=${last.error}>${brief(last.error) || 'no error text'}</a>`}
    </th>
    ${columns.map(cell)}
    <td class="actions">
      ${row.dead > 0 && html`<${Act} kind="small" queue=${queue} does=${retryDead}>Retry dead…<span class="hidden"> ${name}</span><//> `}
      ${Boolean(row.failed_jobs) && html`<${Act} kind="small" queue=${queue} does=${retryFailed}>Retry failed…<span class="hidden"> ${name}</span><//>`}
    </td>
  </tr>`;
}
