// Says which jobs and records a change of a queue's settings would discard.

import { preview } from '../action.js';
import { at, problemOf } from '../api.js';
import { bytes, plural, span } from '../text.js';

/** @typedef {import('./settings.js').Values} Values */

const HISTORY_BYTES_DEFAULT = 2 ** 30;

/**
 * Returns the warning for a change; empty if it discards nothing.
 * @param {string} name
 * @param {Values} from
 * @param {Values} to
 */
export async function lossWarning(name, from, to) {
  const hasNewRetention = to.retention_s && to.retention_s !== from.retention_s;
  const warnings = [
    hasNewRetention && (await retentionWarning(name, to.retention_s)),
    await historyWarning(name, from, to),
    droppingWarning(from, to),
  ];
  return warnings.filter(Boolean).join(' ');
}

/**
 * Describes the messages that a retention period would discard; empty if there are none.
 * @param {string} name
 * @param {number} seconds
 */
async function retentionWarning(name, seconds) {
  const start = `A retention of ${span(seconds)} discards`;
  try {
    const { discards, discards_soon: soon } = await preview('POST', at`/queues/${name}/preview`, {
      json: { settings: { retention_s: seconds } },
    });
    const parts = [
      discards && `${plural(discards, 'job')} now`,
      soon && `${plural(soon, 'job')} within a minute unless delivered`,
    ];
    return discards || soon ? `${start} ${parts.filter(Boolean).join(', and ')}.` : '';
  } catch (error) {
    if (problemOf(error).code === 'unanswered') return `${start} all older jobs, which could not be counted.`;
    throw error;
  }
}

/**
 * Which history records a change deletes; empty if none.
 * @param {string} name
 * @param {Values} from
 * @param {Values} to
 */
async function historyWarning(name, from, to) {
  if (!from.history_s) return '';
  if (!to.history_s) return 'Turning history off deletes all records of finished jobs, including failed ones.';
  const size = (/** @type {Values} */ form) => Number(form.history_bytes || HISTORY_BYTES_DEFAULT);
  // Until an upgrade is finished, failed jobs without a period go with the other records.
  const isShorter = to.history_s < from.history_s || to.failed_history_s !== from.failed_history_s;
  const json = { settings: { failed_history_s: null } };
  const mayExpire = isShorter && !(await preview('POST', at`/queues/${name}/preview`, { json })).keeps_failed_jobs;
  const failedPeriod = (/** @type {Values} */ form) =>
    Math.max(form.history_s, form.failed_history_s ?? (mayExpire ? 0 : Infinity));
  const parts = [
    to.history_s < from.history_s && `records older than ${span(to.history_s)}`,
    failedPeriod(to) < failedPeriod(from) && `failed jobs older than ${span(failedPeriod(to))}`,
    size(to) < size(from) && `the oldest records beyond ${bytes(size(to))}`,
  ].filter(Boolean);
  const kept = failedPeriod(to) === Infinity ? 'until they are resolved' : `for up to ${span(failedPeriod(to))}`;
  const exception = failedPeriod(to) > to.history_s ? ` Failed jobs are still kept ${kept}.` : '';
  return parts.length ? `Reducing history deletes ${parts.join(', and ')}.${exception}` : '';
}

/**
 * A warning if the queue begins to discard the messages that fail; otherwise empty.
 * @param {Values} from
 * @param {Values} to
 */
function droppingWarning(from, to) {
  const drops = (/** @type {Values} */ form) =>
    form.max_retries !== null && !form.dead_letter_queue && form.exhausted === 'drop';
  return drops(to) && !drops(from) ? 'Jobs that exhaust their retries will be discarded instead of kept.' : '';
}
