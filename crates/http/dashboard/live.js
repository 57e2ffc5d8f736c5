// Polling. Each request waits for the previous response, so slow requests never pile up.

import { problemOf } from './api.js';
import { token } from './token.js';
import { signal, useEffect, useRef, useState } from './ui.js';

/** Whether automatic refresh is on. */
export const live = signal(true);

/**
 * @template T
 * @typedef {object} Polled
 * @property {T} [data] The last successful result.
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
  newest.current = { load, hold };
  const wake = useRef(() => {});
  useEffect(() => {
    const stop = new AbortController();
    let isWanted = false;
    let resume = () => {};
    wake.current = () => {
      isWanted = true;
      resume();
    };
    const sleep = () =>
      new Promise((resolve) => {
        const check = () => {
          if (isWanted || (live.value && !document.hidden && !newest.current.hold)) resume();
        };
        const timer = setInterval(check, every);
        resume = () => {
          clearInterval(timer);
          resolve(undefined);
        };
        if (isWanted) resume();
      });
    const run = async () => {
      while (!stop.signal.aborted) {
        isWanted = false;
        try {
          const data = await newest.current.load(stop.signal);
          if (!stop.signal.aborted) setState({ about, data });
        } catch (error) {
          const problem = problemOf(error);
          if (!stop.signal.aborted)
            setState((old) => ({ about, data: old.about === about ? old.data : undefined, problem }));
        }
        await sleep();
      }
    };
    void run();
    return () => {
      stop.abort();
      resume();
    };
  }, [about, every, token.value]);
  const isOurs = state.about === about;
  return {
    data: isOurs ? state.data : undefined,
    problem: isOurs ? state.problem : undefined,
    again: () => wake.current(),
  };
}
