// Runs a search. The server bounds the work of each request, so a page can be empty and still have a successor.

import { at, get, isDotName, problemOf } from '../api.js';
import { generation } from '../live.js';
import { route, to } from '../route.js';
import { html, useEffect, useRef, useState } from '../ui.js';

/** @typedef {import('../types.js').SearchResults} SearchResults */
/** @typedef {{found?: SearchResults, silent?: number[], skipped?: string[], problem?: import('../api.js').Problem, isRunning: boolean}} Progress */

/** A search pauses after this time or this many new matches, until the user continues it. */
const SEARCH_MS = 10_000;
const MATCHES = 50;
const PAGE_SIZE_MAX = 100;

/** The search that the user has continued last. It is as long again on the way back from a job, or after an action. */
let continued = { address: '', matches: 0 };

/**
 * Yields the messages of every page of a list or search.
 * @param {string} path
 * @param {URLSearchParams} query
 * @param {AbortSignal} [signal]
 * @returns {AsyncGenerator<import('../types.js').Message>}
 */
export async function* readAll(path, query, signal) {
  for (const params = new URLSearchParams(query); ;) {
    const page = await get(`${path}?${params}`, { signal, bodies: 3 });
    yield* page.messages;
    if (!page.next) return;
    params.set('cursor', page.next);
  }
}

/**
 * Reads one page of a search in all queues. Its cursor is a queue's name, a space, and that queue's cursor.
 * @param {URLSearchParams} params
 * @param {string[]} names The queues, in order.
 * @param {AbortSignal} signal
 * @returns {Promise<SearchResults>}
 */
async function searchNextQueue(params, names, signal) {
  const [queue = names[0], cursor] = params.get('cursor')?.split(' ') ?? [];
  if (cursor) params.set('cursor', cursor);
  else params.delete('cursor');
  /** @type {SearchResults} */
  let page = { messages: [], examined: 0, without_body: 0, history: { bytes: 0, suspended: false, summary: '' } };
  try {
    if (queue) page = await get(`${at`/queues/${queue}/search`}?${params}`, { signal, bodies: 3 });
  } catch (error) {
    // A plain tube disappears when it becomes empty.
    if (problemOf(error).code !== 'queue_not_found') throw error;
  }
  const next = page.next ? `${queue} ${page.next}` : names.find((name) => name > queue);
  // A dead letter belongs to its source, unless that has been deleted or is hidden from this token.
  const owner = (/** @type {import('../types.js').Message} */ { died }) =>
    died && names.includes(died.queue) ? died.queue : queue;
  return {
    ...page,
    messages: page.messages.map((message) => ({ ...message, queue: owner(message) })),
    next,
  };
}

/** Says which of these queues a page has left out. @param {{names?: string[]}} props */
export function SkippedQueues({ names = [] }) {
  const skipped = names.filter(isDotName).map((name) => `“${name}”`);
  if (skipped.length === 0) return null;
  return html`<p class="health warn" role="status">Skipped any jobs in ${skipped.join(' and ')}, because browsers cannot request such a
    queue name. Use the trellis command or a beanstalkd client.</p>`;
}

/** Lists the queues and tubes that can have a match. @param {string | null} state @param {AbortSignal} signal */
export async function listQueues(state, signal) {
  const names = [];
  /** @type {Set<number>} */
  const silent = new Set();
  for (let cursor = ''; cursor !== undefined;) {
    const page = await get(`/queues?${new URLSearchParams({ cursor })}`, { signal });
    for (const queue of /** @type {import('../types.js').Summary[]} */ (page.queues)) {
      const size = queue.ready + queue.delayed + queue.in_flight + queue.buried;
      if (state === 'dead' ? queue.dead || queue.buried : queue.managed || size) names.push(queue.name);
    }
    for (const shard of page.silent_groups ?? []) silent.add(shard);
    cursor = page.next;
  }
  return { names, silent: [...silent] };
}

/**
 * Searches once, and again after a write. It does not poll, because a search can read the whole history.
 * @param {string} name Empty for all queues.
 * @param {URLSearchParams} query
 * @returns {Progress & {restart: () => void, resume: () => void}}
 */
export function useSearch(name, query) {
  const [progress, setProgress] = useState(/** @type {Progress} */ ({ isRunning: true }));
  const running = useRef(new AbortController());
  const run = async (/** @type {SearchResults | undefined} */ found) => {
    running.current.abort();
    running.current = new AbortController();
    const { signal } = running.current;
    const address = to(route.value.path, route.value.query);
    // Such a list appears as a whole, so that the focus can return to its row.
    const isRestored = !found && continued.address === address;
    if (found) continued = { address, matches: found.messages.length + MATCHES };
    const [deadline, wanted] = [Date.now() + SEARCH_MS, continued.address === address ? continued.matches : MATCHES];
    try {
      const { names, silent } = name ? { names: [], silent: [] } : await listQueues(query.get('state'), signal);
      const searchable = names.filter((queue) => !isDotName(queue));
      do {
        setProgress({ found: isRestored ? undefined : found, isRunning: true });
        const params = new URLSearchParams(query);
        params.set('limit', String(Math.min(wanted - (found?.messages.length ?? 0), PAGE_SIZE_MAX)));
        if (found?.next) params.set('cursor', found.next);
        const page = await (name
          ? get(`${at`/queues/${name}/search`}?${params}`, { signal, bodies: 3 })
          : searchNextQueue(params, searchable, signal));
        if (signal.aborted) return;
        found = append(found, page);
      } while (found.next && found.messages.length < wanted && Date.now() < deadline);
      setProgress({ found, silent, skipped: names.filter(isDotName), isRunning: false });
    } catch (error) {
      const problem = problemOf(error);
      if (!signal.aborted) setProgress({ found: problem.isRefusal ? undefined : found, problem, isRunning: false });
    }
  };
  useEffect(() => {
    void run(undefined);
    return () => running.current.abort();
  }, [name, query.toString(), generation.value]);
  return { ...progress, restart: () => void run(undefined), resume: () => void run(progress.found) };
}

/**
 * A message that changes state during a search can appear on two pages. The later copy replaces the earlier one.
 * @param {SearchResults | undefined} found
 * @param {SearchResults} page
 * @returns {SearchResults}
 */
function append(found, page) {
  const byId = new Map([...(found?.messages ?? []), ...page.messages].map((message) => [message.id, message]));
  const total = (/** @type {'examined' | 'without_body'} */ field) => (found?.[field] ?? 0) + page[field];
  return { ...page, messages: [...byId.values()], examined: total('examined'), without_body: total('without_body') };
}
