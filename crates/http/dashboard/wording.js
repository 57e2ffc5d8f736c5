// Rewords the API's refusals, which name its fields, with the labels that the forms show.

import { Problem } from './api.js';
import { FIELDS } from './pages/settings.js';
import { formatDuration } from './units.js';

/** The label of each field of the API. */
const LABELS = new Map([
  ...FIELDS.map(({ path, label }) => /** @type {const} */ ([path, label])),
  ['delay_s', 'Delay'],
  ['for_s', 'Duration'],
  ['older_s', 'Older than'],
  ['outage_grace_s', 'Outage grace period'],
  ['body_base64', 'Body'],
]);

/** @param {Problem} problem */
export function inFormWords(problem) {
  const reword = (/** @type {string} */ text, /** @type {string} */ name, /** @type {number} */ offset) => {
    // A field such as `closed` is also an ordinary word.
    const isField = /[`_.]/.test(text) || (offset === 0 && name === problem.field);
    return isField && LABELS.has(name) ? `“${LABELS.get(name)}”` : text;
  };
  const inUnits = problem.detail.replace(
    /(?<=_s must be )an integer from (\d+) to (\d+), but is \d+/,
    (_, least, most) => `between ${formatDuration(Number(least))} and ${formatDuration(Number(most))}`,
  );
  return new Problem({ ...problem, detail: inUnits.replace(/`?(\w+(?:\.\w+)*)`?/g, reword) });
}
