// Finds the messages of one queue or all, in any state, including finished ones. The query is part of the URL.

import { Act, openDialog } from '../dialog.js';
import { isUnresolved } from '../outcomes.js';
import { Empty, Fault, Missing, Moment, QueryForm, QuerySelect, dateTime } from '../parts.js';
import { go, route, to } from '../route.js';
import { bytes, count, plural } from '../text.js';
import { html, useLayoutEffect, useRef } from '../ui.js';
import { preview } from './body.js';
import { Name, StateDetails, StateTag, Tags } from './messages.js';
import { Resolve } from './resolve.js';
import { SkippedQueues, useSearch } from './scan.js';
import { messageLink, useRows } from './triage.js';

/** @typedef {import('../types.js').Cluster} Cluster */

const STATES = {
  '': 'any',
  in_flight: 'running',
  ready: 'ready',
  delayed: 'delayed',
  dead: 'dead',
  finished: 'finished',
  done: 'done',
  failed: 'failed',
  dropped: 'dropped',
  expired: 'expired',
};

/** @param {{cluster?: Cluster}} props */
export const SearchAllPage = ({ cluster }) =>
  html`<h1>Search all queues</h1><${SearchPage} name="" cluster=${cluster} />`;

/** @param {{name: string, cluster?: Cluster, isPlain?: boolean}} props `name` is empty for all queues. */
export function SearchPage({ name, cluster, isPlain }) {
  const { path, query } = route.value;
  const { found, silent, skipped, problem, isRunning, restart, resume } = useSearch(name, query);
  const search = (/** @type {Record<string, string>} */ next) => {
    const address = to(path, next);
    if (address === to(path, query)) restart();
    else go(address);
  };
  const hasVanished = isPlain && problem?.code === 'queue_not_found';
  const nothing = found?.next ? 'No matches so far. The search is not complete.' : 'No matching jobs.';
  return html`<${Form} query=${query} search=${search} />
    ${hasVanished ? html`<${Empty}>This plain tube is empty, and keeps no finished jobs.<//>` : html`<${Fault} problem=${problem} again=${resume} />`}
    <${Missing} shards=${silent} />
    <${SkippedQueues} names=${skipped} />
    ${
      found?.messages.length
        ? html`<p class="quiet"><${Coverage} name=${name} history=${found.history} /></p>
          <${Actions} name=${name} messages=${found.messages} query=${query} />
          <${Results} name=${name} messages=${found.messages} cluster=${cluster} />`
        : found && html`<${Empty}><strong>${nothing}</strong> <${Coverage} name=${name} history=${found.history} /><//>`
    }
    <p class="pages" role="status">
      ${isRunning && html`<span>Searching…</span>`}
      ${found && html`<span>${count(found.messages.length)} found${found.next && ' so far'}, ${plural(found.examined, 'record')} scanned</span>`}
      ${found?.without_body ? html`<span>${plural(found.without_body, 'job')} not searched, because the body was not kept</span>` : ''}
      ${found?.next && !isRunning && !problem && html`<button type="button" onClick=${resume}>Continue search</button>`}
    </p>`;
}

/** @param {{query: URLSearchParams, search: (query: Record<string, string>) => void}} props */
function Form({ query, search }) {
  const first = useRef(/** @type {HTMLInputElement | null} */ (null));
  // Browsers honor `autofocus` only once per page load.
  useLayoutEffect(() => first.current?.focus(), []);
  const submit = (/** @type {Record<string, string>} */ { label, ...next }) => {
    const [labelName, ...value] = label.split('=');
    search(label ? { ...next, [`label.${labelName}`]: value.join('=') } : next);
  };
  const label = [...query]
    .find(([field]) => field.startsWith('label.'))
    ?.join('=')
    .slice('label.'.length);
  const text = (/** @type {string} */ field) => query.get(field) ?? '';
  return html`<${QueryForm} submit=${submit}>
    <label>Body contains <input name="text" size="14" ref=${first} maxlength="1000" aria-keyshortcuts="/" defaultValue=${text('text')} /></label>
    <label>Job name <input name="name" size="16" maxlength="200" defaultValue=${text('name')} /></label>
    <label>Label <input name="label" size="14" placeholder="name=value" pattern="[^=]+=.+" defaultValue=${label ?? ''} /></label>
    <label>Key <input name="key" size="10" defaultValue=${text('key')} /></label>
    <label>Error contains <input name="error" size="14" maxlength="200" defaultValue=${text('error')} /></label>
    <label>Job ID <input name="id" size="10" defaultValue=${text('id')} /></label>
    <${QuerySelect} label="State" name="state" options=${STATES} />
    <button class="first">Search</button>
  <//>`;
}

/**
 * Without this, an empty result would suggest that the message never existed.
 * @param {{name: string, history: import('../types.js').Coverage}} props
 */
export function Coverage({ name, history: { complete_since: since, suspended } }) {
  if (!name) return 'Finished jobs can be found only in queues that keep history.';
  if (suspended) return 'History is suspended for lack of disk space, so finished jobs are not being kept.';
  if (since) return `History is complete since ${dateTime(since)}. Jobs that finished earlier may be missing.`;
  return html`${name} keeps no history, so finished jobs cannot be found. <a href=${to(['queues', name, 'settings'])}>Turn on history</a>`;
}

/**
 * Offers an action on all matches for each queue and state among the results.
 * @param {{name: string, messages: import('../types.js').Message[], query: URLSearchParams}} props
 */
function Actions({ name, messages, query }) {
  if (query.has('id')) return null;
  const actionable = messages.filter((message) => !message.finished?.failed || isUnresolved(message));
  const groups = new Set(
    actionable.map(
      ({ queue = name, state, finished }) => `${queue} ${state ?? (finished?.failed ? 'failed' : finished?.outcome)}`,
    ),
  );
  const offers = [...groups].flatMap((group) => {
    const [queue, state] = group.split(' ');
    const [matches, where] = [new URLSearchParams({ ...Object.fromEntries(query), state }), name ? '' : ` in ${queue}`];
    if (['ready', 'delayed', 'dead'].includes(state))
      return html`<a href=${to(['queues', queue, 'messages'], matches)}>Act on the ${state} matches${where}</a>`;
    for (const part of ['state', 'unresolved']) matches.delete(part);
    if (state === 'failed') {
      const retry = () => openDialog(Resolve, { queue, verb: 'retry', filter: matches });
      return html`<${Act} kind="small" queue=${queue} does=${retry}>Retry the failed matches${where}…<//>`;
    }
    if (!['dropped', 'expired'].includes(state)) return [];
    const open = () => openDialog(Resolve, { queue, verb: 'resend', state, filter: matches });
    return html`<${Act} kind="small" queue=${queue} does=${open}>Send the ${state} matches${where} again…<//>`;
  });
  return html`<div class="bulk">${offers}</div>`;
}

/** @param {{name: string, messages: import('../types.js').Message[], cluster?: Cluster}} props */
export function Results({ name, messages, cluster }) {
  const rows = useRows(messages);
  return html`<table class="list messages">
    <thead><tr><th scope="col">Job</th><th scope="col">State</th><th scope="col">Sent</th><th scope="col">Details</th></tr></thead>
    <tbody ...${rows}>
      ${messages.map(
        (message) => html`<tr key=${message.id}>
          <th scope="row">
            <${Name} message=${message} /><a href=${messageLink(message.queue ?? name, message.id)}>${message.id}</a>
            ${!name && html` <span class="tag">${message.queue}</span>`}
            <${Tags} name=${message.queue ?? name} message=${message} within=${route.value.query} />
            <code class="body">${preview(message) ?? `${bytes(message.body_bytes)}; ${message.finished?.has_body === false ? 'not kept' : 'open the job to view it'}`}</code>
          </th>
          <td class="state"><${StateTag} message=${message} /></td>
          <td class="sent"><${Moment} at=${message.sent_at} /></td>
          <td><${StateDetails} message=${message} cluster=${cluster} /></td>
        </tr>`,
      )}
    </tbody>
  </table>`;
}
