// Finds the keys, usually tenants, that account for most of a long queue.

import { request, at } from '../api.js';
import { useLive } from '../live.js';
import { to } from '../route.js';
import { count } from '../text.js';
import { backlog } from './status.js';

/** @typedef {import('../types.js').Summary} Summary */
/** @typedef {import('./status.js').Concern} Concern */

/** A key floods a queue if it has this many ready messages, and more than all others together. */
const READY_MIN = 100;

/** Sorting by backlog reads every key of a queue. */
const REFRESH_MS = 30_000;

/** @param {Summary} queue @param {AbortSignal} signal @returns {Promise<Concern[]>} */
async function findFlood({ name, ready }, signal) {
  const { keys } = /** @type {import('../types.js').Keys} */ (
    await request('GET', at`/queues/${name}/keys?sort=backlog&limit=1`, { signal })
  );
  const flooding = keys.filter(({ key, waiting }) => key && waiting >= READY_MIN && waiting * 2 > ready);
  return flooding.map(({ key, waiting }) => ({
    name,
    href: to(['queues', name, 'keys']),
    tag: 'flooded',
    tone: 'warn',
    detail: `Key “${key}” has ${count(waiting)} of the ${count(Math.max(ready, waiting))} ready messages.`,
  }));
}

/** @param {Summary[]} queues @returns {Concern[]} */
export function useFloods(queues) {
  const long = queues.filter((queue) => queue.managed && backlog(queue) >= READY_MIN);
  // A queue may have been deleted meanwhile, or its shard may not sort keys yet.
  const load = (/** @type {AbortSignal} */ signal) =>
    Promise.all(long.map((queue) => findFlood(queue, signal).catch(() => [])));
  const { data = [] } = useLive(load, String(long.length > 0), { every: REFRESH_MS });
  return data.flat().filter((flood) => long.some(({ name }) => name === flood.name));
}
