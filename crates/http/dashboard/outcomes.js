// Derives what happened to jobs from the API's counters, as "Failed jobs" in docs/guides/concepts.md defines it. A
// failure report can be counted in a later period than the deletion of its job, so differences are clamped to zero.

import { plural } from './text.js';

/** @typedef {import('./types.js').Rates} Rates */

/** Attempts that the API counts as done, although they failed. @param {Rates} counts */
const deletedAfterError = (counts) => (counts.given_up ?? 0) + (counts.retried_as_copy ?? 0);

/** A plain tube does not know whether its jobs have succeeded. @param {Rates} counts */
export const succeeded = (counts) =>
  Math.max(0, counts.done - (counts.done_in_plain_tubes ?? 0) - deletedAfterError(counts));

/** @param {Rates} counts */
export const failedAttempts = (counts) =>
  Math.max(0, counts.failed - (counts.postponed ?? 0)) + deletedAfterError(counts);

/**
 * Counts the failed attempts of one job name. Unlike a queue's `failed` counter, a name's already
 * includes the failures that workers have reported.
 * @param {import('./types.js').JobName} name
 */
export const failedAttemptsOfName = ({ failed, postponed = 0, rejected = 0 }) =>
  Math.max(0, failed - postponed - rejected);

/** @param {import('./types.js').Summary} queue */
export const failedAttemptsLastHour = (queue) => queue.failed_attempts_last_hour ?? queue.failures_last_hour;

/** Whether this is a failed job that nobody has dealt with. @param {import('./types.js').Message} message */
export const isUnresolved = ({ finished }) => Boolean(finished?.failed && !finished.resolution);

/**
 * A message that has moved to a dead-letter queue is ready there, with its failure count reset.
 * @param {import('./types.js').Message} message
 */
export const isDeadLetter = ({ state, died, failures }) =>
  state === 'dead' || (state === 'ready' && died !== undefined && failures === 0);

/**
 * Describes a message's unsuccessful attempts; empty if it had none. Without a retry limit,
 * `failures` includes postponements, so the text says "earlier attempts" instead of "failures".
 * @param {import('./types.js').Message} message
 */
export function setbacks({ failures, failures_left: left, attempt, state, finished }) {
  if (failures === 0) return '';
  if (left !== undefined) return plural(failures, 'failure');
  const hasCurrentAttempt = state === 'in_flight' || finished?.outcome === 'done';
  return plural(Math.max(failures, attempt - Number(hasCurrentAttempt)), 'earlier attempt');
}
