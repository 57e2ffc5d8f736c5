// The message keys of a queue, with the waiting and in-flight messages of each.

import { at, get } from '../api.js';
import { useLive } from '../live.js';
import { Empty, Fault } from '../parts.js';
import { route, to } from '../route.js';
import { count } from '../text.js';
import { html } from '../ui.js';

/** @type {Record<string, string>} */
const LIMITS = { concurrency: 'at its concurrency limit', rate: 'at its rate limit' };

const PAGE_SIZE = 50;

/**
 * @param {string} name
 * @param {string} sort
 * @param {string} cursor
 * @param {AbortSignal} signal
 * @returns {Promise<import('../types.js').Keys & {sort: string}>}
 */
async function load(name, sort, cursor, signal) {
  const params = new URLSearchParams({
    limit: String(PAGE_SIZE),
    ...(sort !== 'name' && { sort }),
    ...(cursor && { cursor }),
  });
  return { ...(await get(`${at`/queues/${name}/keys`}?${params}`, { signal })), sort };
}

/** @param {{queue: import('../types.js').Queue}} props */
export function KeysPage({ queue: { name, ready, failed_jobs: failedJobs } }) {
  const cursor = route.value.query.get('cursor') ?? '';
  const sort = route.value.query.get('sort') ?? (cursor ? 'name' : 'backlog');
  // Sorting by backlog reads every key.
  const every = sort === 'name' ? 2_000 : 10_000;
  const { data, problem, again } = useLive((stop) => load(name, sort, cursor, stop), `${name} ${sort} ${cursor}`, {
    every,
  });
  const order = (/** @type {string} */ its) =>
    html`<a href=${to(['queues', name, 'keys'], { sort: its })} aria-current=${its === data?.sort ? 'true' : undefined}>Sort by ${its}</a>`;
  if (data?.keys.length === 0 && !cursor) {
    return html`<${Empty}>No queued job has a key. Use keys, such as customer IDs, for FIFO ordering
      or fair scheduling. The queue’s settings can take them from the bodies.<//>`;
  }
  const messages = (/** @type {string} */ key, /** @type {string} */ state) =>
    to(['queues', name, 'messages'], { state, key });
  return html`<${Fault} problem=${problem} again=${again} />
    <nav class="states bulk" aria-label="Order">${order('backlog')}${order('name')}</nav>
    ${
      data &&
      html`<table class="list">
      <thead>
        <tr>
          <th scope="col">Key</th><th scope="col" class="number">Ready</th><th scope="col" class="number">Share of backlog</th>
          <th scope="col" class="number">Running</th><th scope="col">Next job</th><th scope="col"><span class="hidden">Actions</span></th>
        </tr>
      </thead>
      <tbody>
        ${data.keys.map(
          (key) => html`<tr key=${key.key}>
            <th scope="row"><a href=${messages(key.key, 'ready')}>${key.key}</a>${key.full && html` <span class="tag">full at ${count(key.messages ?? 0)}</span>`}</th>
            <td class="number" data-label="ready">${count(key.waiting)}</td>
            <td class="number" data-label="of backlog">${Math.round((100 * key.waiting) / Math.max(ready, key.waiting, 1))}%</td>
            <td class="number" data-label="running"><a href=${messages(key.key, 'in_flight')}>${count(key.in_flight)}</a></td>
            <td>${key.blocked ? html`<span class="tag">${LIMITS[key.blocked_by ?? ''] ?? 'blocked by an earlier job'}</span>` : key.waiting ? 'can start' : 'none ready'}</td>
            <td class="actions">
              ${Boolean(failedJobs) && html`<a href=${messages(key.key, 'failed')}>Failed jobs</a>`}
              <a href=${to(['queues', name, 'search'], { key: key.key })}>All jobs</a>
            </td>
          </tr>`,
        )}
      </tbody>
    </table>
    <p class="pages">
      ${data.sort === 'backlog' && data.keys.length === PAGE_SIZE && html`<span>Showing the ${PAGE_SIZE} largest. Sort by name to see all.</span>`}
      ${cursor && html`<a href=${to(['queues', name, 'keys'], { sort })}>First page</a>`}
      ${data.next && html`<a href=${to(['queues', name, 'keys'], { sort, cursor: data.next })}>Next page</a>`}
    </p>`
    }`;
}
