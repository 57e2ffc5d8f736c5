// Runs a search. The server bounds the work of each request, so a page can be empty and still have a successor.

import { request, at, problemOf, token } from '../api.js';
import { useEffect, useRef, useState } from '../ui.js';

/** @typedef {import('../types.js').SearchResults} SearchResults */
/** @typedef {{found?: SearchResults, problem?: import('../api.js').Problem, isRunning: boolean}} Progress */

/** A search pauses after this time or this many new matches, until the user continues it. */
const SEARCH_MS = 10_000;
const MATCHES = 50;

/**
 * Searches once; results do not refresh, because a search can read the whole history.
 * @param {string} name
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
    const [deadline, wanted] = [Date.now() + SEARCH_MS, (found?.messages.length ?? 0) + MATCHES];
    try {
      do {
        setProgress({ found, isRunning: true });
        const params = new URLSearchParams(query);
        params.set('limit', String(wanted - (found?.messages.length ?? 0)));
        if (found?.next) params.set('cursor', found.next);
        const page = await request('GET', `${at`/queues/${name}/search`}?${params}`, { signal, bodies: 3 });
        if (signal.aborted) return;
        found = append(found, page);
      } while (found.next && found.messages.length < wanted && Date.now() < deadline);
      setProgress({ found, isRunning: false });
    } catch (error) {
      if (!signal.aborted) setProgress({ found, problem: problemOf(error), isRunning: false });
    }
  };
  useEffect(() => {
    void run(undefined);
    return () => running.current.abort();
  }, [name, query.toString(), token.value]);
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
