// All queues and plain tubes, one page at a time. The filter is part of the URL.

import { get } from '../api.js';
import { Act, openDialog } from '../dialog.js';
import { useLive } from '../live.js';
import { failedAttemptsLastHour } from '../outcomes.js';
import { Empty, Fault, Missing, QueryForm, QuerySelect } from '../parts.js';
import { go, route, to } from '../route.js';
import { count } from '../text.js';
import { html } from '../ui.js';
import { NewQueue } from './new_queue.js';
import { PauseButton } from './pause.js';
import { ByName, FindForm, QueueTable } from './queue_table.js';
import { Attention, backlog, hasName, useAttention } from './status.js';

/** @typedef {import('../types.js').Queues} Queues */
/** @typedef {import('../types.js').Summary} Summary */

const PAGE_SIZE = 50;

/** A search by name reads at most this many pages of 100 before it offers to continue. */
const SEARCH_PAGES_MAX = 10;

const SORTS = {
  '': 'by name',
  backlog: 'most ready first',
  oldest: 'longest wait first',
  failures: 'most failures first',
  dead: 'most dead letters first',
};

/** @type {Record<string, ((queue: Summary) => number | null | undefined) | undefined>} */
const SORT_VALUES = {
  backlog,
  oldest: (queue) => queue.oldest_age_s,
  failures: failedAttemptsLastHour,
  dead: (queue) => queue.dead,
  failed_jobs: (queue) => queue.failed_jobs,
};

/**
 * @param {Record<string, string>} query
 * @param {AbortSignal} signal
 * @returns {Promise<Queues>}
 */
export async function loadQueues({ name, prefix = '', sort = '', cursor = '' }, signal) {
  /** @type {(params: Record<string, string>) => Promise<Queues>} */
  const list = (params) => get(`/queues?${new URLSearchParams(params)}`, { signal });
  const value = SORT_VALUES[sort];
  // The API ranks by its raw counters, which can differ from the numbers shown.
  const sorted = (/** @type {Queues} */ its) =>
    value ? { ...its, queues: its.queues.toSorted((a, b) => (value(b) ?? -1) - (value(a) ?? -1)) } : its;
  if (!name) return sorted(await list({ prefix, cursor, limit: String(PAGE_SIZE), ...(sort && { sort }) }));
  // The API matches only prefixes, so other matches are found by reading its pages.
  let page = await list({ prefix, cursor });
  const found = page.queues.filter(hasName(name));
  for (let pages = 1; page.next && found.length < PAGE_SIZE && pages < SEARCH_PAGES_MAX; pages++) {
    page = await list({ prefix, cursor: page.next });
    found.push(...page.queues.filter(hasName(name)));
  }
  if (page.next && !cursor && name.startsWith(prefix))
    found.push(...(await list({ prefix: name, cursor: page.next })).queues);
  return sorted({ ...page, queues: found });
}

export function QueuesPage() {
  const query = Object.fromEntries(route.value.query);
  const { name = '', prefix = '', sort, cursor } = query;
  const { data, problem, again } = useLive((stop) => loadQueues(query, stop), route.value.query.toString(), {
    every: name ? 5_000 : 2_000,
  });
  const attention = useAttention(prefix);
  const offersFailedJobs = sort === 'failed_jobs' || Boolean(data?.totals.failed_jobs);
  const sorts = offersFailedJobs ? { ...SORTS, failed_jobs: 'most failed jobs first' } : SORTS;
  const link = (/** @type {Record<string, string>} */ changes) => to(['queues'], { ...query, cursor: '', ...changes });
  return html`<div class="title">
      <h1>Queues</h1>
      ${data && html`<span class="quiet">${count(data.totals.queues)} in all</span>`}
      <${Act} kind="first" does=${() => openDialog(NewQueue, {})}>New queue<//>
    </div>
    <${Missing} shards=${data?.silent_groups} />
    <${Attention} data=${attention.data} name=${name} />
    <div class="filters">
      <${QueryForm} submit=${(/** @type {Record<string, string>} */ fields) => go(link(fields))}>
        <label>Name contains <input type="search" name="name" defaultValue=${name} /></label>
        <${QuerySelect} label="Sort" name="sort" options=${sorts} submits />
        <button>Filter</button>
        ${prefix && html`<a class="tag" href=${link({ prefix: '' })} title="Remove this filter">starts with ${prefix} ✕</a>`}
      <//>
      <${FindForm} />
    </div>
    <${Fault} problem=${problem} again=${again} />
    ${problem?.code === 'not_allowed' && html`<${ByName} />`}
    <div>${
      data &&
      html`${
        data.queues.length > 0
          ? html`<${QueueTable} queues=${data.queues} Actions=${Actions} />`
          : html`<${Empty}>${data.next ? 'No matches so far. Try the next page.' : 'No queue has such a name.'} <a href=${to(['queues'])}>Show all</a><//>`
      }
      <p class="pages">
        ${cursor && html`<a href=${link({})}>First page</a>`}
        ${data.next && html`<a href=${link({ cursor: data.next })}>Next page</a>`}
        ${name && data.next && html`<span>Not all names have been searched.</span>`}
        ${sort && !name && data.queues.length >= PAGE_SIZE && html`<span>Showing the first ${PAGE_SIZE}.</span>`}
      </p>`
    }</div>`;
}

/** @param {{queue: Summary}} props */
const Actions = ({ queue }) => html`<td class="actions">
  <a href=${to(['queues', queue.name, 'search'])} aria-label=${`Search ${queue.name}`}>Search</a>
  <${PauseButton} queue=${queue} isRow />
</td>`;
