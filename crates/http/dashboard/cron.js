// Describes cron expressions in English, if a short description exists.

const DAYS = ['Sunday', 'Monday', 'Tuesday', 'Wednesday', 'Thursday', 'Friday', 'Saturday'];
const MONTHS = [
  'January',
  'February',
  'March',
  'April',
  'May',
  'June',
  'July',
  'August',
  'September',
  'October',
  'November',
  'December',
];

/** @type {Record<string, string>} */
const ALIASES = {
  '@hourly': '0 * * * *',
  '@daily': '0 0 * * *',
  '@midnight': '0 0 * * *',
  '@weekly': '0 0 * * 0',
  '@monthly': '0 0 1 * *',
  '@yearly': '0 0 1 1 *',
  '@annually': '0 0 1 1 *',
};

/** A longer list is easier to read as a cron expression. */
const LIST_MAX = 6;

/**
 * Expands a field to its values, in ascending order. Returns undefined for invalid or unsupported syntax.
 * @param {string} field
 * @param {number} least
 * @param {number} most
 * @param {string[]} [names] The names of the values, starting at `least`.
 */
function numbers(field, least, most, names = []) {
  const short = names.map((name) => name.slice(0, 3).toUpperCase());
  const number = (/** @type {string} */ text) => {
    const named = short.indexOf(text.toUpperCase());
    return named >= 0 ? named + least : /^\d+$/.test(text) ? Number(text) : NaN;
  };
  const found = new Set();
  for (const part of field.split(',')) {
    const [, range, step] = /^([^/]+)(?:\/(\d+))?$/.exec(part) ?? [];
    if (range === undefined || Number(step) === 0) return undefined;
    const [from, to] = range === '*' ? [least, most] : range.split('-').map(number);
    const end = to ?? (step ? most : from);
    if (!(from >= least && end <= most && from <= end)) return undefined;
    for (let n = from; n <= end; n += Number(step ?? 1)) found.add(n);
  }
  return [...found].sort((a, b) => a - b);
}

/** @param {string[]} words */
const listed = (words) => (words.length < 2 ? words.join('') : `${words.slice(0, -1).join(', ')} and ${words.at(-1)}`);

const pad = (/** @type {number} */ n) => String(n).padStart(2, '0');

const ordinal = (/** @type {number} */ n) =>
  `${n}${n % 100 > 10 && n % 100 < 14 ? 'th' : (['th', 'st', 'nd', 'rd'][n % 10] ?? 'th')}`;

/** @param {number[]} all */
const isConsecutive = (all) => all.every((n, i) => n === all[0] + i);

/**
 * Returns the interval if the values divide the cycle evenly starting at 0, and otherwise 0.
 * @param {number[]} all
 * @param {number} round
 */
function stride(all, round) {
  const step = round / all.length;
  return all[0] === 0 && all.every((n, i) => n === i * step) ? step : 0;
}

/**
 * Lists days or months by name. Three or more consecutive values become a range.
 * @param {number[]} all
 * @param {(n: number) => string} name
 */
const named = (all, name) =>
  all.length > 2 && isConsecutive(all) ? `${name(all[0])} to ${name(all[all.length - 1])}` : listed(all.map(name));

/**
 * @param {number[]} minutes
 * @param {number[]} hours
 */
function timeOf(minutes, hours) {
  const last = hours[hours.length - 1];
  const between =
    hours.length === 24
      ? ''
      : hours.length === 1 || isConsecutive(hours)
        ? ` from ${pad(hours[0])}:00 to ${pad(last)}:59`
        : undefined;
  const every = stride(minutes, 60);
  if (every && every < 60)
    return between === undefined ? undefined : `every ${every === 1 ? 'minute' : `${every} minutes`}${between}`;
  if (minutes.length * hours.length <= LIST_MAX) {
    return `at ${listed(hours.flatMap((hour) => minutes.map((minute) => `${pad(hour)}:${pad(minute)}`)))}`;
  }
  if (minutes.length > LIST_MAX) return undefined;
  const past =
    minutes.length === 1 && minutes[0] === 0 ? '' : ` at ${listed(minutes.map((minute) => `:${pad(minute)}`))}`;
  if (hours.length === 24) return `every hour${past}`;
  if (stride(hours, 24)) return `every ${stride(hours, 24)} hours${past}`;
  if (isConsecutive(hours) && minutes.length === 1)
    return `every hour from ${pad(hours[0])}:${pad(minutes[0])} to ${pad(last)}:${pad(minutes[0])}`;
  return undefined;
}

/**
 * Returns a description such as `Monday to Friday at 09:30`, or undefined if there is no short one.
 * @param {string} expression
 */
export function inWords(expression) {
  const cron = ALIASES[expression.trim().toLowerCase()] ?? expression.trim();
  const [minute, hour, day, month, weekday, ...more] = cron.split(/\s+/);
  if (weekday === undefined || more.length > 0) return undefined;
  const minutes = numbers(minute, 0, 59);
  const hours = numbers(hour, 0, 23);
  const days = numbers(day, 1, 31);
  const months = numbers(month, 1, 12, MONTHS);
  const weekdays = numbers(weekday, 0, 7, DAYS);
  if (!minutes || !hours || !days || !months || !weekdays) return undefined;
  // Both 0 and 7 mean Sunday, which is sorted last.
  const week = [...new Set(weekdays.map((n) => n || 7))].sort((a, b) => a - b);
  const time = timeOf(minutes, hours);
  if (!time) return undefined;
  const [anyDay, anyWeekday, anyMonth] = [days.length === 31, week.length === 7, months.length === 12];
  if (days.length > LIST_MAX && !anyDay && !isConsecutive(days)) return undefined;
  // If both day fields are restricted, cron runs when either matches. Skip the cases that are hard to describe, such as `1-31`.
  if (!anyDay && !anyWeekday && !anyMonth) return undefined;
  if (anyDay !== anyWeekday && (anyDay ? day : weekday) !== '*') return undefined;
  const year = anyMonth ? '' : named(months, (n) => MONTHS[n - 1]);
  const dates = [];
  if (!anyDay) dates.push(`on the ${named(days, ordinal)} of ${year || 'each month'}`);
  if (!anyWeekday)
    dates.push(
      `${week.length > 2 && isConsecutive(week) ? '' : 'on '}${named(week, (n) => DAYS[n % 7])}${year && ` in ${year}`}`,
    );
  if (anyDay && anyWeekday) dates.push(`${time.startsWith('at') ? 'every day' : ''}${year && ` in ${year}`}`.trim());
  const description = `${dates.join(' and also ')} ${time}`.trim();
  return description[0].toUpperCase() + description.slice(1);
}
