// Checks the destination of a move, because the cluster creates a plain tube for a mistyped name.

import { at, get, problemOf } from '../api.js';

const NAME_PAGES_MAX = 10;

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
async function nearName(typed) {
  let best = { name: '', mistakes: Math.min(Math.floor(typed.length / 3), 2) + 1 };
  const query = new URLSearchParams();
  for (let i = 0; i < NAME_PAGES_MAX; i++) {
    const page = await get(`/queues?${query}`);
    for (const { name } of page.queues) {
      const mistakes = distance(typed.toLowerCase(), name.toLowerCase());
      if (mistakes < best.mistakes) best = { name, mistakes };
    }
    if (!page.next) break;
    query.set('cursor', page.next);
  }
  return best.name;
}

/** Returns a warning, or '' if the destination exists. @param {string} name */
export async function checkDestination(name) {
  try {
    await get(at`/queues/${name}`);
    return '';
  } catch (error) {
    const { status } = problemOf(error);
    // A token may send to a queue that it cannot read.
    if (status === 403) return `You may not read ${name}. If it does not exist, the move creates a plain tube.`;
    if (status !== 404) throw error;
  }
  const near = await nearName(name).catch(() => '');
  return `${name} does not exist, so the move would create a plain tube.${near && ` Did you mean ${near}?`}`;
}
