// Lists the messages of a queue in one state. The filter is part of the URL.

import { request, at, now } from '../api.js';
import { useLive } from '../live.js';
import { Act, Empty, Fault, Moment, dateTime } from '../parts.js';
import { go, route, to } from '../route.js';
import { DASH, bytes, count, plural, span } from '../text.js';
import { html, useEffect, useState } from '../ui.js';
import { preview } from './body.js';
import { Causes } from './causes.js';
import { Change } from './change.js';
import { holder } from './worker.js';

/** @typedef {import('../types.js').Message} Message */
/** @typedef {import('../types.js').Messages} Messages */
/** @typedef {import('../types.js').State} State */
/** @typedef {import('../types.js').Cluster} Cluster */

/** @type {[State, string][]} */
const STATES = [
  ['ready', 'Ready'],
  ['delayed', 'Delayed'],
  ['in_flight', 'In flight'],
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

/** @param {{name: string, cluster?: Cluster, queue?: import('../types.js').Queue}} props */
export function MessagesPage({ name, cluster, queue }) {
  const { query } = route.value;
  const state = /** @type {State} */ (query.get('state') ?? 'ready');
  const asked = new URLSearchParams(query);
  asked.set('state', state);
  const about = `${name}?${asked}`;
  const [chosen, setChosen] = useState(/** @type {Map<string, Message>} */ (new Map()));
  const [change, setChange] = useState(/** @type {import('./change.js').Plan | undefined} */ (undefined));
  const { data, problem, again } = useLive(
    (stop) =>
      /** @type {Promise<Messages>} */ (request('GET', `${at`/queues/${name}/messages`}?${asked}&limit=50`, { signal: stop, bodies: 3 })),
    about,
    { hold: chosen.size > 0 || change !== undefined },
  );
  useEffect(() => setChosen(new Map()), [about]);
  const filter = new URLSearchParams(asked);
  filter.delete('state');
  filter.delete('cursor');
  const plan = (/** @type {import('./change.js').Verb} */ verb) =>
    setChange({ queue: name, verb, state, chosen: chosen.size ? [...chosen.values()] : undefined, filter });
  const planCause = (/** @type {import('./change.js').Verb} */ verb, /** @type {string} */ cause) =>
    setChange({ queue: name, verb, state, filter: new URLSearchParams({ cause }) });
  const [changes, setChanges] = useState(0);
  const close = () => {
    setChanges(changes + 1);
    setChange(undefined);
    setChosen(new Map());
    again();
  };
  const inState = (/** @type {State} */ other) => to(['queues', name, 'messages'], { ...Object.fromEntries(filter), reason: '', state: other });
  const whose = chosen.size ? plural(chosen.size, 'selected message') : filter.size ? 'all matches' : 'all messages';
  return html`<nav class="states" aria-label="State">
      ${STATES.map(([its, text]) => html`<a href=${inState(its)} aria-current=${its === state ? 'true' : undefined}>${text}</a>`)}
    </nav>
    ${state === 'dead' && filter.size === 0 && html`<${Causes} key=${changes} name=${name} act=${planCause} />`}
    <${Filter} name=${name} asked=${asked} messages=${data?.messages ?? []} />
    <${Fault} problem=${problem} again=${again} />
    ${data?.messages.length
      ? html`<div class="bulk">
            <span>Apply to ${whose}:</span>
            ${verbs(state, data.messages).map((verb) => html`<${Act} kind=${verb === 'delete' ? 'danger small' : 'small'} does=${() => plan(verb)}>${LABELS[verb]}<//>`)}
            ${chosen.size > 0 && html`<button type="button" class="small" onClick=${() => setChosen(new Map())}>Clear selection</button>`}
          </div>
          <${List} name=${name} state=${state} messages=${data.messages} cluster=${cluster} chosen=${chosen} choose=${setChosen} />`
      : data && html`<${Nothing} state=${state} data=${data} filter=${filter} name=${name} managed=${queue?.managed} />`}
    ${data &&
    html`<p class="pages">
      ${asked.get('cursor') && html`<a href=${to(['queues', name, 'messages'], { ...Object.fromEntries(asked), cursor: '' })}>First page</a>`}
      ${data.next && html`<a href=${to(['queues', name, 'messages'], { ...Object.fromEntries(asked), cursor: data.next })}>Next page</a>`}
      ${filter.size > 0 && html`<span>${plural(data.examined, 'message')} scanned for this page</span>`}
    </p>`}
    ${change && html`<${Change} plan=${change} close=${close} />`}`;
}

/** @type {Record<import('./change.js').Verb, string>} */
export const LABELS = { retry: 'Retry…', redrive: 'Redrive…', move: 'Move…', delete: 'Delete…' };

/** @param {{name: string, asked: URLSearchParams, messages: Message[]}} props */
function Filter({ name, asked, messages }) {
  const labels = [...asked].filter(([part]) => part.startsWith('label.'));
  const keys = new Set(messages.flatMap((message) => message.key ?? []));
  const known = new Set(messages.flatMap((message) => Object.entries(message.labels ?? {}).map((label) => label.join('='))));
  const isDead = asked.get('state') === 'dead';
  const filter = (/** @type {any} */ event) => {
    event.preventDefault();
    const form = new FormData(event.target);
    const text = (/** @type {string} */ field) => String(form.get(field) ?? '').trim();
    const next = new URLSearchParams(labels);
    next.set('state', asked.get('state') ?? '');
    next.set('key', text('key'));
    next.set('reason', text('reason'));
    next.set('error', text('error'));
    next.set('cause', asked.get('cause') ?? '');
    if (text('minutes')) next.set('older_s', String(Math.round(Number(text('minutes')) * 60)));
    const [label, ...value] = text('label').split('=');
    if (label) next.set(`label.${label}`, value.join('='));
    event.target.elements.label.value = '';
    go(to(['queues', name, 'messages'], next));
  };
  const without = (/** @type {string} */ part) => {
    const next = new URLSearchParams(asked);
    next.delete(part);
    next.delete('cursor');
    return to(['queues', name, 'messages'], next);
  };
  const minutes = asked.get('older_s') ? String(Number(asked.get('older_s')) / 60) : '';
  return html`<form class="filter" role="search" key=${asked.toString()} onSubmit=${filter}>
    <label>Key <input name="key" list="keys" defaultValue=${asked.get('key') ?? ''} /></label>
    <datalist id="keys">${[...keys].map((key) => html`<option value=${key} />`)}</datalist>
    <label>Label <input name="label" list="labels" placeholder="name=value" pattern="[^=]+=.*" /></label>
    <datalist id="labels">${[...known].map((label) => html`<option value=${label} />`)}</datalist>
    <label>Error contains <input name="error" maxlength="200" defaultValue=${asked.get('error') ?? ''} /></label>
    <label>Older than <input name="minutes" type="number" min="0" step="any" size="5" placeholder="minutes" defaultValue=${minutes} /></label>
    ${isDead &&
    html`<label>Reason
      <select name="reason" defaultValue=${asked.get('reason') ?? ''}>
        <option value="">any</option>
        <option value="attempts" selected=${asked.get('reason') === 'attempts'}>retries exhausted</option>
        <option value="rejected" selected=${asked.get('reason') === 'rejected'}>rejected by a worker</option>
      </select>
    </label>`}
    <button>Filter</button>
    ${labels.map(([part, value]) => html`<a class="tag" href=${without(part)} title="Remove this filter">${part.slice(6)}=${value} ✕</a>`)}
    ${asked.has('cause') && html`<a class="tag" href=${without('cause')} title="Remove this filter">${asked.get('cause')} ✕</a>`}
  </form>`;
}

/**
 * @param {{name: string, state: State, messages: Message[], cluster?: Cluster, chosen: Map<string, Message>,
 *   choose: (chosen: Map<string, Message>) => void}} props
 */
function List({ name, state, messages, cluster, chosen, choose }) {
  const isAll = messages.every((message) => chosen.has(message.id));
  const all = () => choose(isAll ? new Map() : new Map(messages.map((message) => [message.id, message])));
  const one = (/** @type {Message} */ message) => {
    const next = new Map(chosen);
    if (!next.delete(message.id)) next.set(message.id, message);
    choose(next);
  };
  return html`<table class="list messages">
    <thead>
      <tr>
        <th scope="col"><input type="checkbox" aria-label="Select all on this page" checked=${isAll} onChange=${all} /></th>
        <th scope="col">Message</th>
        <th scope="col">Sent</th>
        <th scope="col">${HEADINGS[state]}</th>
      </tr>
    </thead>
    <tbody>
      ${messages.map(
        (message) => html`<tr key=${message.id}>
          <td><input type="checkbox" aria-label=${`Select ${message.id}`} checked=${chosen.has(message.id)} onChange=${() => one(message)} /></td>
          <th scope="row">
            <a href=${to(['queues', name, 'messages', message.id])}>${message.id}</a>
            <${Tags} name=${name} state=${state} message=${message} />
            <code class="body">${preview(message) ?? `${bytes(message.body_bytes)}; open the message to view it`}</code>
          </th>
          <td class="sent"><${Moment} at=${message.sent_at} /></td>
          <td><${StateDetails} message=${message} cluster=${cluster} /></td>
        </tr>`,
      )}
    </tbody>
  </table>`;
}

/** @type {Record<State, string>} */
const HEADINGS = { ready: 'Failures', delayed: 'Ready', in_flight: 'Worker', dead: 'Reason' };

/** @param {{name: string, state?: State, message: Message}} props Without a state, the tags link to a search of all states. */
export function Tags({ name, state, message }) {
  const only = (/** @type {string} */ part, /** @type {string} */ value) =>
    state ? to(['queues', name, 'messages'], { state, [part]: value }) : to(['queues', name, 'search'], { [part]: value });
  const { key } = message;
  return html`${key && html`<a class="tag" href=${only('key', key)} title="Filter by this key">${key}</a>`}
  ${Object.entries(message.labels ?? {}).map(
    ([label, value]) => html`<a class="tag" href=${only(`label.${label}`, value)} title="Filter by this label">${label}=${value}</a>`,
  )}`;
}

/**
 * The details that matter in a message's current state.
 * @param {{message: Message, cluster?: Cluster}} props
 */
export function StateDetails({ message, cluster }) {
  const { state, failures, error, died, finished } = message;
  const failed = failures > 0 && plural(failures, 'failure');
  const why = error && html`<span class="error">${error}</span>`;
  if (finished) return html`${outcome(finished)} <${Moment} at=${finished.at} />${failed && `, after ${failed}`} ${finished.outcome !== 'done' && why}`;
  if (state === 'delayed') return html`in ${span((message.ready_in_ms ?? 0) / 1_000)} ${failed && html`after ${failed}`} ${why}`;
  if (state === 'in_flight') {
    const left = span((message.lease_ends_in_ms ?? 0) / 1_000);
    return html`${holder(message, cluster)}, for <${Since} message=${message} />; ${left} left ${failed && html`after ${failed}`} ${why}`;
  }
  if (isDeadLetter(message)) {
    if (!died) return html`buried by a worker ${why}`;
    const reason = died.reason === 'rejected' ? 'rejected' : `failed ${plural(died.failures, 'time')}`;
    return html`${reason}, <${Moment} at=${died.at} /> ${why}`;
  }
  return html`${failed || 'no failures'} ${why}`;
}

/**
 * A message that has moved to a dead-letter queue is ready there, with its failure count reset.
 * @param {Message} message
 */
export const isDeadLetter = ({ state, died, failures }) => state === 'dead' || (state === 'ready' && died !== undefined && failures === 0);

/** How a message left a queue. @param {import('../types.js').Exit} exit */
export const outcome = (exit) => (exit.moved_to ? `moved to ${exit.moved_to}` : exit.outcome === 'done' ? 'completed' : exit.outcome);

/** A message's state in a word or two. @param {{message: Message}} props */
export function StateTag({ message }) {
  const { state, finished } = message;
  const isDead = isDeadLetter(message);
  const text = finished ? (finished.moved_to ? 'moved' : outcome(finished)) : isDead ? 'dead' : state?.replace('_', ' ');
  return html`<span class=${isDead || text === 'dropped' || text === 'expired' ? 'tag warn' : 'tag'}>${text}</span>`;
}

/** How long a worker has held the message. @param {{message: Message}} props */
export function Since({ message: { held_since: since } }) {
  if (!since) return DASH;
  return html`<time datetime=${since} title=${dateTime(since)}>${span((now() - Date.parse(since)) / 1_000)}</time>`;
}

/** @param {{state: State, data: Messages, filter: URLSearchParams, name: string, managed?: boolean}} props */
function Nothing({ state, data, filter, name, managed }) {
  if (data.next) return html`<${Empty}>No matches in the first ${count(data.examined)} messages. Try the next page.<//>`;
  if (filter.size) return html`<${Empty}>No matching messages. <a href=${to(['queues', name, 'messages'], { state })}>Show all</a><//>`;
  const texts = {
    ready: managed ? 'No ready messages. Use “Send a message” to add one.' : 'No ready messages.',
    delayed: 'No delayed messages.',
    in_flight: 'No messages are in flight.',
    dead: 'No dead letters. Messages appear here when they are buried or exhaust their retries.',
  };
  const later = html` <a href=${to(['queues', name, 'messages'], { state: 'delayed' })}>Show pending retries</a>`;
  return html`<${Empty}>${texts[state] ?? 'No messages.'}${state === 'dead' && managed && later}<//>`;
}
