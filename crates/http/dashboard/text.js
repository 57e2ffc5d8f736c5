// Formats numbers, times and sizes. An unknown value is a dash, never a zero.

export const DASH = '–';

const numbers = new Intl.NumberFormat('en');
const rates = new Intl.NumberFormat('en', { maximumFractionDigits: 1 });

/** @param {number | null | undefined} n */
export const count = (n) => (typeof n === 'number' ? numbers.format(n) : DASH);

/** @param {number | null | undefined} n */
export const rate = (n) => (typeof n === 'number' ? rates.format(n) : DASH);

/**
 * `1 message`, `2 messages`.
 * @param {number} n
 * @param {string} thing
 */
export const plural = (n, thing) => `${count(n)} ${thing}${n === 1 ? '' : 's'}`;

const UNITS = /** @type {const} */ ([
  [86_400, 'd'],
  [3_600, 'h'],
  [60, 'min'],
  [1, 's'],
]);

/**
 * Formats with the largest units: `2 h 5 min`.
 * @param {number | null | undefined} seconds
 * @param {number} [units]
 */
export function span(seconds, units = 2) {
  if (typeof seconds !== 'number') return DASH;
  let rest = Math.max(0, Math.round(seconds));
  const at = UNITS.findIndex(([unit]) => rest >= unit);
  if (at < 0) return '0 s';
  const parts = [];
  for (const [unit, name] of UNITS.slice(at, at + units)) {
    const whole = Math.floor(rest / unit);
    if (whole > 0) parts.push(`${whole} ${name}`);
    rest %= unit;
  }
  return parts.join(' ');
}

/** @param {number | undefined} ms */
export function millis(ms) {
  if (ms === undefined) return DASH;
  return ms < 1_000 ? `${ms} ms` : ms < 60_000 ? `${rates.format(ms / 1_000)} s` : span(ms / 1_000);
}

/** @param {number | null | undefined} n */
export function bytes(n) {
  if (typeof n !== 'number') return DASH;
  let size = n;
  for (const unit of ['B', 'KB', 'MB', 'GB']) {
    if (size < 1_000) return `${rates.format(size)} ${unit}`;
    size /= 1_000;
  }
  return `${rates.format(size)} TB`;
}

/** A longer pause is shown as indefinite. */
const ENDLESS_S = 10 * 365 * 86_400;

/** @param {number} seconds */
export const pauseLeft = (seconds) => (seconds > ENDLESS_S ? 'paused' : `paused for ${span(seconds)}`);

/**
 * @param {string} text
 * @param {number} most
 */
export const cut = (text, most) => (text.length > most ? `${text.slice(0, most)}…` : text);

/** @param {string} text */
export const capitalize = (text) => text.charAt(0).toUpperCase() + text.slice(1);

/** Turns a phrase of the server into a sentence, with long times in larger units. @param {string} phrase */
export function sentence(phrase) {
  const text = phrase.replace(/(?<![\w.])(\d{4,}) ms\b/g, (_, ms) => millis(Number(ms)));
  // The first word may be a name, such as trellis-0.
  const startsWithWord = /^[a-z]+ /.test(text);
  return (startsWithWord ? capitalize(text) : text).replace(/[^.!?]$/, '$&.');
}
