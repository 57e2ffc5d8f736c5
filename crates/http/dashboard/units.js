// Durations and sizes as people type them. Formatting is exact, so that a form never changes a value by showing it.

import { span } from './text.js';

/** The seconds in each unit, keyed by the unit's first letter. @type {Record<string, number>} */
const SECONDS = { w: 604_800, d: 86_400, h: 3_600, m: 60, s: 1 };

/** The bytes in each unit, largest unit first. @type {Record<string, number>} */
const BYTES = { TiB: 2 ** 40, TB: 1e12, GiB: 2 ** 30, GB: 1e9, MiB: 2 ** 20, MB: 1e6, KiB: 2 ** 10, KB: 1e3, B: 1 };

const NUMBER = String.raw`(\d{1,20}(?:\.\d+)?)`;
const DURATION_PART = `${NUMBER} *(weeks?|w|days?|d|hours?|h|minutes?|mins?|m|seconds?|secs?|s) *`;

/** The attributes of an input for a duration. It requires a unit, because a wrong guess could discard messages. */
export const DURATION_INPUT = {
  pattern: ` *(?:0 *|(?:${DURATION_PART})+)`,
  title: 'A duration with a unit, such as 30 s, 5 min, 1 h 30 min or 7 d',
  autocapitalize: 'off',
};

/** The attributes of an input for a size. */
export const SIZE_INPUT = {
  pattern: ` *${NUMBER} *(${Object.keys(BYTES).join('|')})? *`,
  title: 'A size, such as 500 MB or 2 GiB',
};

/** Returns whole seconds, or NaN if the text is invalid. @param {string} text */
export function parseDuration(text) {
  if (!new RegExp(`^${DURATION_INPUT.pattern}$`).test(text)) return NaN;
  const parts = [...text.matchAll(new RegExp(DURATION_PART, 'g'))];
  return Math.round(parts.reduce((sum, [, number, unit]) => sum + Number(number) * SECONDS[unit[0]], 0));
}

/** @param {number} seconds */
export const formatDuration = (seconds) => span(seconds, Infinity);

/** Returns bytes, or NaN if the text is invalid. @param {string} text */
export function parseSize(text) {
  const [, number, unit = 'B'] = new RegExp(`^${SIZE_INPUT.pattern}$`).exec(text) ?? [];
  return Math.round(Number(number) * BYTES[unit]);
}

/** @param {number} size In bytes. */
export function formatSize(size) {
  const unit = Object.keys(BYTES).find((name) => size >= BYTES[name] && size % BYTES[name] === 0) ?? 'B';
  return `${size / BYTES[unit]} ${unit}`;
}
