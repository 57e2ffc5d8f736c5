// Lists the messages of a queue in one state. The filter is part of the URL.

import { at, get, problemOf } from '../api.js';
import { Act, openDialog } from '../dialog.js';
import { BriefError } from '../errors.js';
import { generation, useLive } from '../live.js';
import { isDeadLetter, setbacks } from '../outcomes.js';
import { Countdown, Empty, Fault, Moment, QueryForm, QuerySelect, dateTime, secondsSince } from '../parts.js';
import { go, route, to } from '../route.js';
import { DASH, bytes, count, plural, span } from '../text.js';
import { html, useEffect, useRef, useState } from '../ui.js';
import { DURATION_INPUT, formatDuration, parseDuration } from '../units.js';
import { preview } from './body.js';
import { Causes } from './causes.js';
import { Change } from './change.js';
import { Save } from './save.js';
import { backlog, deadLetters, showsDeadLetters, showsFailedJobs } from './status.js';
import { messageLink, useRows } from './triage.js';
import { holder } from './worker.js';

/** @typedef {import('../types.js').Message} Message */
/** @typedef {import('../types.js').Messages} Messages */
/** @typedef {import('../types.js').State} State */
/** @typedef {State | 'failed'} Tab */
/** @typedef {import('../types.js').Cluster} Cluster */

/** @type {[Tab, string][]} */
const STATES = [
  ['ready', 'Ready'],
  ['delayed', 'Delayed'],
  ['in_flight', 'Running'],
  ['failed', 'Failed jobs'],
  ['dead', 'Dead letters'],
];

/** The bulk actions available in each state. @type {Record<State, import('./change.js').Verb[]>} */
const VERBS = {
  ready: ['move', 'delete'],
  delayed: ['retry', 'move', 'delete'],
  in_flight: ['delete'],
  dead: ['retry', 'move', 'delete'],
};

/**
 * Returns the available actions. Redrive is added if the list has dead letters of other queues.
 * @param {State} state
 * @param {Message[]} messages
 */
export function verbs(state, messages) {
  const isElsewhere = state !== 'dead' && state !== 'in_flight' && messages.some((message) => message.died);
  return [...(isElsewhere ? /** @type {const} */ (['redrive']) : []), ...(VERBS[state] ?? [])];
}

/** A list with the newest first reads pages for at most this long, and shows this many messages. */
const NEWEST_MS = 5_000;
const NEWEST_SHOWN = 100;

/**
 * @param {string} name
 * @param {URLSearchParams} query
 * @param {AbortSignal} signal
 * @returns {Promise<Messages & {note?: string}>}
 */
async function load(name, query, signal) {
  const { order, ...params } = Object.fromEntries(query);
  /** @type {(more: Record<string, string>) => Promise<Messages>} */
  const list = (more) =>
    get(`${at`/queues/${name}/messages`}?${new URLSearchParams({ ...params, ...more })}`, {
      signal,
      bodies: 3,
    });
  if (order !== 'newest') return list({ limit: '50' });
  // The API lists only the oldest first. The sort is stable, so messages without a time of death end up reversed.
  const diedAt = (/** @type {Message} */ { died }) => (died ? Date.parse(died.at) : 0);
  const deadline = Date.now() + NEWEST_MS;
  let [messages, matches, examined, next] = [/** @type {Message[]} */ ([]), 0, 0, ''];
  do {
    const page = await list(next ? { cursor: next } : {});
    messages = [...page.messages.reverse(), ...messages].sort((a, b) => diedAt(b) - diedAt(a)).slice(0, NEWEST_SHOWN);
    [matches, examined, next] = [matches + page.messages.length, examined + page.examined, page.next ?? ''];
  } while (next && Date.now() < deadline);
  if (next)
    return {
      messages,
      examined,
      next,
      note: `These are the newest of ${count(matches)}. Newer ones are on the next page.`,
    };
  return {
    messages,
    examined,
    note: matches > messages.length ? `Showing the newest ${messages.length} of ${count(matches)}.` : undefined,
  };
}

/**
 * Returns the link to a tab. It keeps the current filters that apply to every tab.
 * @param {string} name
 * @param {Tab} state
 */
const tabLink = (name, state) =>
  to(['queues', name, 'messages'], {
    ...Object.fromEntries(route.value.query),
    cursor: '',
    order: '',
    reason: '',
    period_s: '',
    state,
  });

/**
 * The API lists the dead letters in a dead-letter queue as ready. They are shown as dead if no other message is in either list.
 * @param {import('../types.js').Queue} [queue]
 */
const holdsOnlyDeadLetters = (queue) =>
  Boolean(queue?.ready_dead_letters && backlog(queue) === 0 && deadLetters(queue) === queue.ready_dead_letters);

/** @param {{name: string, queue?: import('../types.js').Queue, current: Tab}} props */
export function StateTabs({ name, queue, current }) {
  const hidesReady = holdsOnlyDeadLetters(queue);
  const counts = queue && {
    ready: queue.ready,
    delayed: queue.delayed,
    in_flight: queue.in_flight,
    failed: queue.failed_jobs,
    dead: deadLetters(queue) - (hidesReady ? 0 : (queue.ready_dead_letters ?? 0)),
  };
  const hasFailedTab = queue && (showsFailedJobs(queue) || queue.expired_failed_jobs);
  const hidden = [hidesReady && 'ready', !hasFailedTab && 'failed', queue && !showsDeadLetters(queue) && 'dead'];
  const tab = (/** @type {[Tab, string]} */ [state, text]) =>
    html`<a href=${tabLink(name, state)} aria-current=${state === current ? 'true' : undefined}>${text} <span class="count">${count(counts?.[state])}</span></a>`;
  return html`<nav class="states" aria-label="State">${STATES.filter(([state]) => state === current || !hidden.includes(state)).map(tab)}</nav>`;
}

/** @param {{name: string, cluster?: Cluster, queue?: import('../types.js').Queue}} props */
export function MessagesPage({ name, cluster, queue }) {
  const { query } = route.value;
  const held = queue?.ready_dead_letters ?? 0;
  const holdsOnly = holdsOnlyDeadLetters(queue);
  const wanted = /** @type {State} */ (query.get('state') ?? 'ready');
  const state = holdsOnly && wanted === 'dead' ? 'ready' : wanted;
  const tab = holdsOnly && state === 'ready' ? 'dead' : state;
  const asked = new URLSearchParams(query);
  asked.set('state', state);
  const about = `${name}?${asked}`;
  const [chosen, setChosen] = useState(/** @type {Map<string, Message>} */ (new Map()));
  /** A plain tube disappears with its last job. @type {(error: unknown) => Messages & {note?: string}} */
  const emptyIfVanished = (error) => {
    if (queue?.managed !== false || problemOf(error).code !== 'queue_not_found') throw error;
    return { messages: [], examined: 0 };
  };
  const { data, problem, again } = useLive((stop) => load(name, asked, stop).catch(emptyIfVanished), about, {
    every: asked.has('order') ? 30_000 : 2_000,
    hold: chosen.size > 0,
  });
  useEffect(() => setChosen(new Map()), [about, generation.value]);
  useEffect(() => {
    // A refresh that was under way can remove a selected job.
    const isListed = (/** @type {[string, Message]} */ [id]) => data?.messages.some((message) => message.id === id);
    if (![...chosen].every(isListed)) setChosen(new Map([...chosen].filter(isListed)));
  }, [data]);
  const filter = new URLSearchParams(asked);
  for (const part of ['state', 'cursor', 'order']) filter.delete(part);
  const plan = (/** @type {import('./change.js').Verb} */ verb) =>
    openDialog(Change, {
      queue: name,
      verb,
      state,
      chosen: chosen.size ? [...chosen.values()] : undefined,
      filter,
      held: tab === 'ready' ? held : 0,
    });
  const planCause = (/** @type {import('./change.js').Verb} */ verb, /** @type {Record<string, string>} */ cause) =>
    openDialog(Change, { queue: name, verb, state, filter: new URLSearchParams(cause) });
  const listed = Math.max(data?.messages.length ?? 0, (filter.size === 0 && queue?.[state]) || 0);
  const whose = chosen.size ? plural(chosen.size, 'selected job') : filter.size ? 'all matches' : 'all jobs';
  return html`<${StateTabs} name=${name} queue=${queue} current=${tab} />
    ${held > 0 && !holdsOnly && html`<p class="quiet">${plural(held, 'dead letter')} of other queues can be found among the <a href=${tabLink(name, 'ready')}>ready jobs</a>.</p>`}
    <div>${tab === 'dead' && filter.size === 0 && html`<${Causes} name=${name} state=${state} act=${planCause} />`}</div>
    <${Filter} name=${name} tab=${tab} asked=${asked} messages=${data?.messages ?? []} />
    <${Fault} problem=${problem} again=${again} />
    <div>${
      data?.messages.length
        ? html`<div class="bulk">
            <span>Apply to ${whose}:</span>
            ${verbs(state, data.messages).map((verb) => html`<${Act} kind=${verb === 'delete' ? 'small minor' : 'small'} shortcut=${SHORTCUTS[verb]} does=${() => plan(verb)}>${LABELS[verb]}<//>`)}
            <${Save} name=${name} query=${new URLSearchParams([...filter, ['state', state]])} chosen=${[...chosen.values()]} listed=${listed} />
            ${chosen.size > 0 && html`<button type="button" class="small" onClick=${() => setChosen(new Map())}>Clear selection</button><small>The list does not refresh while jobs are selected.</small>`}
          </div>
          <${List} name=${name} state=${tab} messages=${data.messages} cluster=${cluster} chosen=${chosen} choose=${setChosen} />`
        : data &&
          html`<${Nothing} state=${state} data=${data} filter=${filter} name=${name} managed=${queue?.managed} />`
    }
    ${
      data &&
      html`<p class="pages">
      ${asked.get('cursor') && html`<a href=${to(['queues', name, 'messages'], { ...Object.fromEntries(asked), cursor: '' })}>First page</a>`}
      ${data.next && html`<a href=${to(['queues', name, 'messages'], { ...Object.fromEntries(asked), cursor: data.next })}>Next page</a>`}
      ${data.note && html`<span>${data.note}</span>`}
      <small class="shortcuts">Keys: j and k move, x selects, X selects a range, r retries, m moves, d deletes, / filters</small>
      ${filter.size > 0 && html`<span>${plural(data.examined, 'job')} scanned for this page</span>`}
    </p>`
    }</div>`;
}

/** @type {Record<import('./change.js').Verb, string>} */
export const LABELS = { retry: 'Retry…', redrive: 'Redrive…', move: 'Move…', delete: 'Delete…' };

/** Each key only opens a confirmation. @type {Record<import('./change.js').Verb, string>} */
export const SHORTCUTS = { retry: 'r', redrive: 'r', move: 'm', delete: 'd' };

const REASONS = { '': 'any', attempts: 'retries exhausted', rejected: 'rejected by a worker' };
const PERIODS = { 900: 'last 15 min', 3600: 'last hour', 86400: 'last day', 604800: 'last week', '': 'any time' };
const ORDERS = { '': 'oldest first', newest: 'newest first' };

/** @param {{name: string, tab: Tab, asked: URLSearchParams, messages: Message[]}} props */
export function Filter({ name, tab, asked, messages }) {
  const labels = [...asked].filter(([part]) => part.startsWith('label.'));
  const keys = new Set(messages.flatMap((message) => message.key ?? []));
  const known = new Set(messages.flatMap((message) => labelsOf(message).map((label) => label.join('='))));
  const filter = (/** @type {Record<string, string>} */ { label, age, ...fields }) => {
    const [labelName, ...value] = label.split('=');
    const kept = { state: asked.get('state') ?? '', cause: asked.get('cause') ?? '', ...Object.fromEntries(labels) };
    const older = age && String(parseDuration(age));
    go(
      to(['queues', name, 'messages'], {
        ...kept,
        ...fields,
        older_s: older,
        ...(label && { [`label.${labelName}`]: value.join('=') }),
      }),
    );
  };
  const without = (/** @type {string} */ part) => {
    const next = new URLSearchParams(asked);
    next.delete(part);
    next.delete('cursor');
    return to(['queues', name, 'messages'], next);
  };
  const minimumAge = asked.get('older_s') ? formatDuration(Number(asked.get('older_s'))) : '';
  const active = [...asked.keys()].filter((part) => !['state', 'cursor'].includes(part)).length;
  const [isExpanded, setExpanded] = useState(false);
  return html`<button type="button" class="small filter-toggle" aria-expanded=${isExpanded} onClick=${() => setExpanded(!isExpanded)}>
    Filters${active > 0 && ` (${active} active)`}
  </button>
  <${QueryForm} submit=${filter}>
    <label>Job name <input name="name" size="16" list="names" maxlength="200" aria-keyshortcuts="/" defaultValue=${asked.get('name') ?? ''} /></label>
    <datalist id="names">${[...new Set(messages.flatMap((message) => message.name ?? []))].map((its) => html`<option value=${its} />`)}</datalist>
    <label>Body contains <input name="text" size="12" maxlength="1000" defaultValue=${asked.get('text') ?? ''} /></label>
    <label>Key <input name="key" size="8" list="keys" defaultValue=${asked.get('key') ?? ''} /></label>
    <datalist id="keys">${[...keys].map((key) => html`<option value=${key} />`)}</datalist>
    <label>Label <input name="label" size="12" list="labels" placeholder="name=value" pattern="[^=]+=.*" /></label>
    <datalist id="labels">${[...known].map((label) => html`<option value=${label} />`)}</datalist>
    <label>Error contains <input name="error" size="14" maxlength="200" defaultValue=${asked.get('error') ?? ''} /></label>
    <label>Older than <input name="age" ...${DURATION_INPUT} size="7" placeholder="e.g. 2 h" defaultValue=${minimumAge} /></label>
    ${tab === 'failed' && html`<${QuerySelect} label="Period" name="period_s" options=${PERIODS} submits />`}
    ${tab === 'dead' && html`<${QuerySelect} label="Reason" name="reason" options=${REASONS} /><${QuerySelect} label="Order" name="order" options=${ORDERS} submits />`}
    <button>Filter</button>
    ${labels.map(([part, value]) => html`<a class="tag" href=${without(part)} title="Remove this filter">${part.slice(6)}=${value} ✕</a>`)}
    ${asked.has('cause') && html`<a class="tag" href=${without('cause')} title="Remove this filter">${asked.get('cause')} ✕</a>`}
  <//>`;
}

/**
 * @param {{name: string, state: Tab, messages: Message[], cluster?: Cluster, chosen: Map<string, Message>,
 *   choose: (chosen: Map<string, Message>) => void}} props
 */
export function List({ name, state, messages, cluster, chosen, choose }) {
  const rows = useRows(messages);
  const isAll = messages.every((message) => chosen.has(message.id));
  const all = () => choose(isAll ? new Map() : new Map(messages.map((message) => [message.id, message])));
  const anchor = useRef('');
  const toggle = (/** @type {number} */ index, /** @type {boolean} */ isRange) => {
    const [next, { id }] = [new Map(chosen), messages[index]];
    const previous = isRange ? messages.findIndex((message) => message.id === anchor.current) : -1;
    const start = previous < 0 ? index : previous;
    for (const message of messages.slice(Math.min(start, index), Math.max(start, index) + 1)) {
      if (chosen.has(id)) next.delete(message.id);
      else next.set(message.id, message);
    }
    anchor.current = id;
    choose(next);
  };
  return html`<table class="list messages">
    <thead>
      <tr>
        <th scope="col"><input type="checkbox" aria-label="Select all on this page" checked=${isAll} onChange=${all} /></th>
        <th scope="col">Job</th>
        <th scope="col">Sent</th>
        <th scope="col">${HEADINGS[state]}</th>
      </tr>
    </thead>
    <tbody ...${rows}>
      ${messages.map(
        (message, index) => html`<tr key=${message.id}>
          <td><input type="checkbox" aria-label=${`Select ${message.id}`} checked=${chosen.has(message.id)} onClick=${(/** @type {MouseEvent} */ event) => toggle(index, event.shiftKey)} /></td>
          <th scope="row">
            <${Name} message=${message} /><a href=${messageLink(name, message.id)}>${message.id}</a>
            <${Tags} name=${name} state=${state} message=${message} within=${route.value.query} />
            <code class="body">${preview(message) ?? `${bytes(message.body_bytes)}; open the job to view it`}</code>
          </th>
          <td class="sent"><${Moment} at=${message.sent_at} /></td>
          <td><${StateDetails} message=${message} cluster=${cluster} /></td>
        </tr>`,
      )}
    </tbody>
  </table>`;
}

/** @param {{message: Message}} props */
export const Name = ({ message: { name } }) => name && html`<strong class="job">${name}</strong> `;

/** @type {Record<Tab, string>} */
const HEADINGS = { ready: 'Attempts', failed: 'Error', delayed: 'Ready', in_flight: 'Worker', dead: 'Reason' };

/** The labels without the trace context, which is long and differs for every message. @param {Message} message */
const labelsOf = (message) => Object.entries(message.labels ?? {}).filter(([label]) => label !== 'traceparent');

/**
 * Each tag narrows the filter `within`. Without a state, the tags link to a search of all states.
 * @param {{name: string, state?: Tab, message: Message, within?: URLSearchParams}} props
 */
export function Tags({ name, state, message, within }) {
  const only = (/** @type {string} */ part, /** @type {string} */ value) =>
    to(['queues', name, state ? 'messages' : 'search'], {
      ...Object.fromEntries(within ?? []),
      ...(state && { state }),
      cursor: '',
      q: '',
      [part]: value,
    });
  const { key } = message;
  return html`${key && html`<a class="tag" href=${only('key', key)} title="Filter by this key">${key}</a>`}
  ${labelsOf(message).map(
    ([label, value]) =>
      html`<a class="tag" href=${only(`label.${label}`, value)} title="Filter by this label">${label}=${value}</a>`,
  )}`;
}

/**
 * The details that matter in a message's current state.
 * @param {{message: Message, cluster?: Cluster}} props
 */
export function StateDetails({ message, cluster }) {
  const { state, error, died, finished } = message;
  const failed = setbacks(message);
  const why = html`<${BriefError} error=${error} />`;
  if (finished) {
    const isSettled = finished.resolution || finished.retried_as_copy;
    const sequel = finished.resolution
      ? `, then ${finished.resolution}`
      : failed && !finished.failed && `, after ${failed}`;
    return html`<span class=${isSettled ? 'settled' : undefined}>
      ${outcome(finished)} <${Moment} at=${finished.at} />${sequel} ${outcome(finished) !== 'done' && why}
    </span>`;
  }
  if (state === 'delayed')
    return html`in <${Countdown} ms=${message.ready_in_ms} of=${message} /> ${failed && html`after ${failed}`} ${why}`;
  if (state === 'in_flight') {
    const left = html`<${Countdown} ms=${message.lease_ends_in_ms} of=${message} />`;
    return html`${holder(message, cluster)}, for <${Since} message=${message} />; ${left} left ${failed && html`after ${failed}`} ${why}`;
  }
  if (isDeadLetter(message)) {
    if (!died) return html`buried by a worker ${why}`;
    const reason = died.reason === 'rejected' ? 'rejected' : `failed ${plural(died.failures, 'time')}`;
    return html`${reason}, <${Moment} at=${died.at} /> ${why}`;
  }
  return html`${failed || 'no failures'} ${why}`;
}

/** How a message left a queue. @param {import('../types.js').Exit} exit */
export function outcome(exit) {
  if (exit.moved_to) return `moved to ${exit.moved_to}`;
  if (exit.replaced_by) return `replaced by ${exit.replaced_by}`;
  if (exit.retried_as_copy) return 'retried as a copy';
  if (exit.failed) return 'failed';
  return exit.outcome;
}

/** A message's state in a word or two. @param {{message: Message}} props */
export function StateTag({ message }) {
  const { state, finished } = message;
  const isDead = isDeadLetter(message);
  const text = finished
    ? finished.moved_to
      ? 'moved'
      : (finished.resolution ?? outcome(finished))
    : isDead
      ? 'dead'
      : state?.replace('in_flight', 'running');
  const tone = ['failed', 'dropped', 'expired'].includes(text ?? '') ? 'bad' : isDead ? 'warn' : '';
  return html`<span class=${`tag ${tone}`}>${text}</span>`;
}

/** How long a worker has held the message. @param {{message: Message}} props */
export function Since({ message: { held_since: since } }) {
  if (!since) return DASH;
  return html`<time datetime=${since} title=${dateTime(since)}>${span(secondsSince(Date.parse(since)))}</time>`;
}

/** @param {{state: State, data: Messages, filter: URLSearchParams, name: string, managed?: boolean}} props */
function Nothing({ state, data, filter, name, managed }) {
  if (data.next) return html`<${Empty}>No matches in the first ${count(data.examined)} jobs. Try the next page.<//>`;
  if (filter.size)
    return html`<${Empty}>No matching jobs. <a href=${to(['queues', name, 'messages'], { state })}>Show all</a><//>`;
  const texts = {
    ready: managed ? 'No ready jobs. Use “Send a job” to add one.' : 'No ready jobs.',
    delayed: 'No delayed jobs.',
    in_flight: 'No jobs are running.',
    dead: 'No dead letters. Jobs appear here when they are buried or exhaust their retries.',
  };
  const later = html` <a href=${to(['queues', name, 'messages'], { state: 'delayed' })}>Show pending retries</a>`;
  return html`<${Empty}>${texts[state] ?? 'No jobs.'}${state === 'dead' && managed && later}<//>`;
}
