// Finds the queues that a refusal should name.

import { get } from '../api.js';

const PAGES_MAX = 10;

/** Returns the first thousand queues and tubes. */
async function firstQueues() {
  /** @type {import('../types.js').Summary[]} */
  const queues = [];
  for (let cursor = '', pages = 0; cursor !== undefined && pages < PAGES_MAX; pages++) {
    const page = await get(`/queues?${new URLSearchParams({ cursor })}`);
    queues.push(...page.queues);
    cursor = page.next;
  }
  return queues;
}

/** Counts the insertions, deletions, replacements and swaps between two names. @param {string} a @param {string} b */
function distance(a, b) {
  const rows = [Array.from({ length: b.length + 1 }, (_, j) => j)];
  for (let i = 1; i <= a.length; i++) {
    const row = [i];
    for (let j = 1; j <= b.length; j++) {
      row[j] = Math.min(row[j - 1] + 1, rows[i - 1][j] + 1, rows[i - 1][j - 1] + Number(a[i - 1] !== b[j - 1]));
      const isSwap = a[i - 1] === b[j - 2] && a[i - 2] === b[j - 1];
      if (isSwap) row[j] = Math.min(row[j], rows[i - 2][j - 2] + 1);
    }
    rows.push(row);
  }
  return rows[a.length][b.length];
}

/** Like the CLI, this allows one mistake for every three characters, and at most two. @param {string} typed */
export async function nearName(typed) {
  let best = { name: '', mistakes: Math.min(Math.floor(typed.length / 3), 2) + 1 };
  for (const { name } of await firstQueues()) {
    const mistakes = distance(typed.toLowerCase(), name.toLowerCase());
    if (mistakes < best.mistakes) best = { name, mistakes };
  }
  return best.name;
}

/** The names of the queues whose dead-letter queue is `name`. @param {string} name */
export const sourcesOf = async (name) =>
  (await firstQueues()).filter((queue) => queue.dead_letter_queue === name).map((queue) => queue.name);
