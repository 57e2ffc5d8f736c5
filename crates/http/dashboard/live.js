// Polling, and the rule that says whether the page is current. Each request waits for the previous response, so slow
// requests never pile up.

import { problemOf } from './api.js';
import { signal, useEffect, useRef, useState } from './ui.js';

/** Whether automatic refresh is on. */
export const live = signal(true);

/** Changes whenever all data must be read again, as after a write. */
export const generation = signal(0);

export const refresh = () => void generation.value++;

/** A refresh may be late by this much, or by its own interval if that is longer. */
const GRACE_MS = 5_000;
const RETRY_MS = 3_000;

/**
 * @typedef {object} Poll
 * @property {number} readAt When the data was read.
 * @property {number} dueAt When it is out of date.
 * @property {() => boolean} isHeld
 * @property {() => void} wake
 */

/** @type {Set<Poll>} */
const polls = new Set();

/** The age in seconds of the oldest data on the page, if any data is out of date. */
export const staleFor = signal(/** @type {number | undefined} */ (undefined));

function assess() {
  const active = [...polls].filter((poll) => !poll.isHeld());
  const isStale = live.peek() && active.some((poll) => poll.dueAt <= Date.now());
  staleFor.value = isStale ? (Date.now() - Math.min(...active.map((poll) => poll.readAt))) / 1_000 : undefined;
}

let clock = 0;

/** Polls are suspended in a hidden tab and during a pause. Afterwards they have a second to catch up. */
function restartClock() {
  clearInterval(clock);
  if (document.hidden) return;
  clock = window.setInterval(assess, 1_000);
  for (const poll of polls) if (live.peek() && !poll.isHeld()) poll.wake();
}

live.subscribe(restartClock);
document.addEventListener('visibilitychange', restartClock);
generation.subscribe(() => polls.forEach((poll) => poll.wake()));

/**
 * @template T
 * @typedef {object} Polled
 * @property {T} [data] The last successful result, unless the node has refused the request since.
 * @property {import('./api.js').Problem} [problem] The last request's error.
 * @property {() => void} again Refreshes now.
 */

/**
 * Polls `load` while the component is mounted.
 * @template T
 * @param {(stop: AbortSignal) => Promise<T>} load
 * @param {string} about Identifies the resource. A change discards the old result.
 * @param {{every?: number, hold?: boolean}} [options] The interval in ms; `hold` suspends polling.
 * @returns {Polled<T>}
 */
export function useLive(load, about, { every = 2_000, hold = false } = {}) {
  const [state, setState] = useState(
    /** @type {{about: string, data?: T, problem?: import('./api.js').Problem}} */ ({ about }),
  );
  const newest = useRef({ load, hold });
  const current = useRef(/** @type {Poll | undefined} */ (undefined));
  const deadline = () => Date.now() + every + Math.max(every, GRACE_MS);
  if (newest.current.hold && !hold && current.current) current.current.dueAt = deadline();
  newest.current = { load, hold };
  useEffect(() => {
    const stop = new AbortController();
    let isWanted = false;
    let resume = () => {};
    const wake = () => {
      isWanted = true;
      resume();
    };
    const poll = { readAt: Date.now(), dueAt: deadline(), isHeld: () => newest.current.hold, wake };
    current.current = poll;
    polls.add(poll);
    const sleep = (/** @type {number} */ ms) =>
      new Promise((resolve) => {
        const timer = setInterval(() => live.value && !document.hidden && !poll.isHeld() && resume(), ms);
        resume = () => {
          clearInterval(timer);
          resolve(undefined);
        };
        if (isWanted) resume();
      });
    const run = async () => {
      while (!stop.signal.aborted) {
        isWanted = false;
        const outcome = await Promise.resolve(stop.signal)
          .then(newest.current.load)
          .then(
            (data) => ({ data, problem: undefined }),
            (error) => ({ data: undefined, problem: problemOf(error) }),
          );
        if (stop.signal.aborted) return;
        // A refusal is an answer too, and replaces the data.
        const isAnswered = !outcome.problem || outcome.problem.isRefusal;
        if (isAnswered) poll.readAt = Date.now();
        poll.dueAt = isAnswered ? deadline() : 0;
        setState((old) => ({ about, ...outcome, ...(!isAnswered && old.about === about && { data: old.data }) }));
        if (!isAnswered) assess();
        await sleep(isAnswered ? every : Math.min(every, RETRY_MS));
      }
    };
    void run();
    return () => {
      polls.delete(poll);
      stop.abort();
      resume();
    };
  }, [about, every]);
  const isOurs = state.about === about;
  return {
    data: isOurs ? state.data : undefined,
    problem: isOurs ? state.problem : undefined,
    again: () => current.current?.wake(),
  };
}
