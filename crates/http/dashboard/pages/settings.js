// The table of a queue's settings, from which the form, its values and its PATCH body are all derived.

import { span } from '../text.js';
import { DURATION_INPUT, SIZE_INPUT, formatDuration, formatSize, parseDuration, parseSize } from '../units.js';

/** The text of each input, or the state of a checkbox. Empty text means unset. @typedef {Record<string, string | boolean>} Form */

/** The parsed form, with null for an unset field and NaN for an invalid one. @typedef {Record<string, any>} Values */

/**
 * @typedef {object} Kind
 * @property {'input' | 'textarea' | 'select' | 'checkbox'} control
 * @property {(value: any) => string | boolean} format
 * @property {(text: any) => unknown} parse
 * @property {object} [attributes]
 * @property {Record<string, string>} [options] The choices of a select. The first is the default.
 * @property {unknown} [empty] The value that clears the setting, if it is not null.
 */

/** @typedef {{path: string, label: string, kind: Kind, hint?: string | ((values: Values) => string), required?: boolean}} SettingField */

/** Stands for the empty pointer, because an empty line means nothing. */
const WHOLE_BODY = '*';

/** @param {string} text */
const lines = (text) =>
  text
    .split('\n')
    .map((line) => line.trim())
    .filter(Boolean);

/** @type {Kind} */
const COUNT = { control: 'input', format: String, parse: Number, attributes: { type: 'number', min: 1 } };
/** @type {Kind} */
const COUNT_FROM_ZERO = { ...COUNT, attributes: { type: 'number', min: 0 } };
/** @type {Kind} */
const DURATION = { control: 'input', format: formatDuration, parse: parseDuration, attributes: DURATION_INPUT };
/** @type {Kind} */
const SIZE = { control: 'input', format: formatSize, parse: parseSize, attributes: SIZE_INPUT };
/** @type {Kind} */
const NAME = { control: 'input', format: String, parse: (text) => text.trim(), attributes: { maxlength: 200 } };
/** @type {Kind} */
const FLAG = { control: 'checkbox', format: Boolean, parse: Boolean };
/** @type {Kind} */
const POINTERS = {
  control: 'textarea',
  attributes: { rows: 2, spellcheck: false },
  format: (/** @type {string[]} */ pointers) => pointers.map((pointer) => pointer || WHOLE_BODY).join('\n'),
  parse: (text) => lines(text).map((line) => (line === WHOLE_BODY ? '' : line)),
};
/** @type {Kind} */
const LABELS = {
  ...POINTERS,
  empty: {},
  format: (labels) =>
    Object.entries(labels)
      .map((label) => label.join('='))
      .join('\n'),
  parse: (text) =>
    Object.fromEntries(lines(text).map((line) => [line.split('=', 1)[0], line.slice(line.indexOf('=') + 1)])),
};
/** @type {(options: Record<string, string>) => Kind} */
const choice = (options) => ({ control: 'select', format: String, parse: String, options });

/** The fields under each heading. A new setting needs only a row here. @type {Record<string, SettingField[]>} */
export const SECTIONS = {
  History: [
    { path: 'history_s', label: 'Keep history for', kind: DURATION, hint: historyHint },
    {
      path: 'failed_history_s',
      label: 'Keep failed jobs for',
      kind: DURATION,
      hint: 'They stay at least as long as other records. Leave empty to keep them until they are resolved.',
    },
    {
      path: 'history_bytes',
      label: 'Maximum history size',
      kind: SIZE,
      hint: 'Failed jobs are deleted last. Leave empty for 1 GiB.',
    },
  ],
  Retries: [
    {
      path: 'max_retries',
      label: 'Maximum retries',
      kind: COUNT_FROM_ZERO,
      hint: 'Leave empty for Laravel, Symfony and other frameworks that decide when to give up.',
    },
    { path: 'retry_delay_s', label: 'Initial backoff', kind: DURATION, hint: backoffHint, required: true },
    { path: 'retry_delay_max_s', label: 'Maximum backoff', kind: DURATION, required: true },
    {
      path: 'dead_letter_queue',
      label: 'Dead-letter queue',
      kind: NAME,
      hint: 'Receives jobs that exhaust their retries. Optional.',
    },
    {
      path: 'exhausted',
      label: 'Otherwise, exhausted jobs are',
      kind: choice({ bury: 'buried, and can be retried', drop: 'dropped permanently' }),
    },
  ],
  Delivery: [
    {
      path: 'processing_timeout_s',
      label: 'Visibility timeout',
      kind: DURATION,
      hint: 'A worker can override it. beanstalkd jobs use their own TTR.',
      required: true,
    },
    { path: 'concurrency', label: 'Maximum running jobs', kind: COUNT },
    { path: 'rate.starts', label: 'Rate limit, in deliveries', kind: COUNT },
    { path: 'rate.per_s', label: 'Rate period', kind: DURATION, hint: 'Such as 1 s or 5 min.' },
    { path: 'rate.burst', label: 'Burst size', kind: COUNT },
  ],
  Keys: [
    { path: 'per_key.concurrency', label: 'Maximum running jobs per key', kind: COUNT },
    { path: 'per_key.max_messages', label: 'Backlog limit per key', kind: COUNT },
    { path: 'per_key.rate.starts', label: 'Deliveries per key and period', kind: COUNT },
    { path: 'per_key.rate.per_s', label: 'Period per key', kind: DURATION, hint: 'Such as 1 s or 5 min.' },
    { path: 'per_key.rate.burst', label: 'Burst per key', kind: COUNT },
    { path: 'per_key.ordered', label: 'FIFO: deliver each key’s jobs one at a time, in order', kind: FLAG },
    { path: 'per_key.fair', label: 'Fair: serve the key with the fewest running jobs first', kind: FLAG },
  ],
  'From the JSON body of new jobs': [
    { path: 'from_body.key', label: 'Key', kind: POINTERS, hint: 'One JSON Pointer per line, such as /tenant_id.' },
    { path: 'from_body.labels', label: 'Labels', kind: LABELS, hint: 'One per line, such as job=/displayName.' },
    {
      path: 'from_body.dedup.id',
      label: 'Deduplication ID',
      kind: POINTERS,
      hint: `One pointer per line, or ${WHOLE_BODY} for the whole body.`,
    },
    {
      path: 'from_body.dedup.mode',
      label: 'Of two waiting duplicates, keep',
      kind: choice({ latest: 'the latest', until_started: 'the first' }),
    },
    {
      path: 'from_body.dedup.max_wait_s',
      label: 'Debounce for at most',
      kind: DURATION,
      hint: 'Such as 5 min. Each duplicate restarts the delay.',
    },
  ],
  Limits: [
    { path: 'max_messages', label: 'Maximum jobs', kind: COUNT },
    { path: 'max_bytes', label: 'Maximum total body size', kind: SIZE, hint: 'Such as 500 MB.' },
    {
      path: 'retention_s',
      label: 'Retention',
      kind: DURATION,
      hint: 'Such as 4 d. Jobs that wait longer are discarded.',
    },
    {
      path: 'ops_per_day',
      label: 'Maximum operations per day',
      kind: COUNT,
      hint: 'Counts sends, deliveries and settlements. Exceeding it blocks only sends.',
    },
    { path: 'closed', label: 'Closed: reject new jobs', kind: FLAG },
  ],
};

export const FIELDS = Object.values(SECTIONS).flat();

/**
 * Settings that have several fields, and that the API replaces as a whole. If the first field is
 * empty, the whole setting is cleared.
 */
const COMPOSITES = ['rate', 'per_key.rate', 'from_body.dedup'];

/** @param {import('../types.js').Settings} settings @returns {Form} */
export function formOf(settings) {
  const entries = FIELDS.map(({ path, kind }) => {
    const value =
      path.split('.').reduce((/** @type {any} */ parent, part) => parent?.[part], settings) ??
      Object.keys(kind.options ?? {})[0];
    return [path, value === undefined ? '' : kind.format(value)];
  });
  return Object.fromEntries(entries);
}

/** The values in a converted tube of the fields that cannot be empty. @type {Values} */
const UNSET = {
  retry_delay_s: 0,
  retry_delay_max_s: 43_200,
  exhausted: 'bury',
  processing_timeout_s: 30,
  'from_body.dedup.mode': 'latest',
};

/** @param {SettingField} field @param {Form} form */
export const isSet = ({ path, kind }, form) => Boolean(form[path]) && kind.parse(form[path]) !== UNSET[path];

/** @param {Form} form @returns {Values} */
export function valuesOf(form) {
  return Object.fromEntries(
    FIELDS.map(({ path, kind }) => [path, String(form[path]).trim() ? kind.parse(form[path]) : (kind.empty ?? null)]),
  );
}

/** @param {string} composite @param {Values} values */
function compose(composite, values) {
  const parts = Object.keys(values).filter((path) => path.startsWith(`${composite}.`));
  if (values[parts[0]] === null) return null;
  return Object.fromEntries(
    parts.filter((path) => values[path] !== null).map((path) => [path.slice(composite.length + 1), values[path]]),
  );
}

/** @param {string} path */
export const labelOf = (path) => `“${FIELDS.find((field) => field.path === path)?.label}”`;

/** The paths of the fields that differ. @param {Form} before @param {Form} after */
export const differences = (before, after) => Object.keys(after).filter((path) => after[path] !== before[path]);

/** Says which of the fields at `paths` would not be stored, because another is empty. @param {string[]} paths @param {Values} values */
export function missingField(paths, values) {
  for (const composite of COMPOSITES) {
    const [first, ...rest] = Object.keys(values).filter((path) => path.startsWith(`${composite}.`));
    const part = rest.find((path) => paths.includes(path) && values[path] !== null);
    if (part && values[first] === null) return `${labelOf(part)} applies only together with ${labelOf(first)}.`;
  }
  return '';
}

/** Returns the PATCH body that sets the fields at `paths`. @param {string[]} paths @param {Values} values */
export function patchOf(paths, values) {
  /** @type {Record<string, any>} */
  const json = {};
  for (const path of paths) {
    const composite = COMPOSITES.find((prefix) => path.startsWith(`${prefix}.`));
    const value = composite ? compose(composite, values) : values[path];
    const [setting, part] = (composite ?? path).split('.');
    json[setting] = part ? { ...json[setting], [part]: value } : value;
  }
  return json;
}

/** @param {Values} values */
function historyHint({ history_s: seconds }) {
  return seconds
    ? 'Shortening or clearing it deletes records.'
    : 'Off: finished and failed jobs are not kept. Enter 1 d for one day.';
}

/** @param {Values} values */
function backoffHint({ retry_delay_s: first, retry_delay_max_s: longest, max_retries: limit }) {
  const retries = limit ?? Infinity;
  if (retries === 0) return 'A failed attempt is not retried.';
  if (first === 0 || longest === 0) return 'No backoff: only a delay that the worker asks for applies.';
  if (!first || !longest) return 'Such as 30 s or 5 min.';
  if (first >= longest) return `About ${span(longest)} each time.`;
  const delays = Array.from({ length: Math.min(retries, 4) }, (_, i) => span(Math.min(first * 2 ** i, longest)));
  return `Doubles each time: about ${delays.join(', ')}${retries > delays.length ? ' …' : ''}`;
}
