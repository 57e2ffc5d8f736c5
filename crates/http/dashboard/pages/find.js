// Looks for a text in every role that it could have: a queue's name, an ID, part of a body or error, a key or a label.

import { at, get, problemOf } from '../api.js';
import { useLive } from '../live.js';
import { Fault, Missing } from '../parts.js';
import { route, to } from '../route.js';
import { useShowMore } from '../some.js';
import { count } from '../text.js';
import { html } from '../ui.js';
import { FindForm, QueueTable } from './queue_table.js';
import { loadQueues } from './queues.js';
import { SkippedQueues, useSearch } from './scan.js';
import { Results } from './search.js';

/** @typedef {import('../types.js').Cluster} Cluster */

const SHOWN = 10;

/** The API refuses longer filters. */
const [KEY_BYTES_MAX, FILTER_BYTES_MAX] = [128, 200];

/**
 * Returns the searches to run for `text`. Each search may read all history, so searches that cannot
 * match are left out.
 * @param {string} text
 */
function searchesFor(text) {
  const size = new TextEncoder().encode(text).length;
  const label = /^([\w.-]+)=(.+)$/.exec(text);
  return [
    { title: 'Body contains', query: { text }, applies: true },
    { title: 'Error contains', query: { error: text }, applies: size <= FILTER_BYTES_MAX },
    { title: 'Key', query: { key: text }, applies: size <= KEY_BYTES_MAX },
    { title: 'Label', query: label && { [`label.${label[1]}`]: label[2] }, applies: label !== null },
  ].filter(({ applies }) => applies);
}

/** @param {{cluster?: Cluster}} props */
export function FindPage({ cluster }) {
  const text = route.value.query.get('q') ?? '';
  const couldBeId = /^[1-9]\d{0,18}$/.test(text);
  const couldBeQueue = /^[\w+/;.$()-]{1,200}$/.test(text);
  return html`<div class="title"><h1>Find${text && ` “${text}”`}</h1><${FindForm} /></div>
    ${
      text &&
      html`<div key=${text}>
      ${couldBeQueue && html`<${QueueMatches} name=${text} />`}
      ${couldBeId && html`<${IdMatch} id=${text} cluster=${cluster} />`}
      ${searchesFor(text).map(({ title, query }) => html`<${MessageMatches} title=${title} query=${query} cluster=${cluster} />`)}
    </div>`
    }
    <p class="quiet">Finished jobs can be found only in queues that keep history.</p>`;
}

/** @param {{title: string, matches?: number, isPartial?: boolean, href?: string, problem?: import('../api.js').Problem, children?: unknown}} props */
function Section({ title, matches, isPartial, href, problem, children }) {
  const result = `${matches ? `${count(matches)} found` : 'No match'}${isPartial ? ' so far' : ''}`;
  return html`<section class="block" aria-label=${title}>
    <div class="title">
      <h2>${title}</h2>
      <span class="quiet" role="status">${!problem && (matches === undefined ? 'Searching…' : result)}</span>
      ${href && Boolean(matches || isPartial) && html`<a class="end" href=${href}>${isPartial ? 'Search further' : 'Refine'}</a>`}
    </div>
    <${Fault} problem=${problem} />
    ${children}
  </section>`;
}

/** @param {{name: string}} props */
function QueueMatches({ name }) {
  const { data, problem } = useLive((stop) => loadQueues({ name }, stop), name, { hold: true });
  const [queues, more] = useShowMore(data?.queues ?? [], SHOWN);
  return html`<${Section} title="Queue name" matches=${data?.queues.length} isPartial=${Boolean(data?.next)} href=${to(['queues'], { name })} problem=${problem}>
    <${Missing} shards=${data?.silent_groups} />
    ${queues.length > 0 && html`<${QueueTable} queues=${queues} />`}${more}
  <//>`;
}

/** @param {{id: string, cluster?: Cluster}} props */
function IdMatch({ id, cluster }) {
  /** @type {(signal: AbortSignal) => Promise<import('../types.js').Timeline[]>} */
  const load = async (signal) => {
    try {
      return [await get(at`/messages/${id}`, { signal, bodies: 2 })];
    } catch (error) {
      if (![400, 404].includes(problemOf(error).status)) throw error;
      return [];
    }
  };
  const { data, problem } = useLive(load, id, { hold: true });
  const [timeline] = data ?? [];
  return html`<${Section} title="Job ID" matches=${data?.length} problem=${problem}>
    ${timeline?.message && html`<${Results} name="" messages=${[timeline.message]} cluster=${cluster} />`}
    ${timeline && !timeline.message && html`<p>The outcome of <a href=${to(['messages', id])}>${timeline.id}</a> is unknown.</p>`}
  <//>`;
}

/** @param {{title: string, query: Record<string, string>, cluster?: Cluster}} props */
function MessageMatches({ title, query, cluster }) {
  const { found, silent, skipped, problem, isRunning } = useSearch('', new URLSearchParams(query));
  const [messages, more] = useShowMore(found?.messages ?? [], SHOWN);
  return html`<${Section} title=${title} matches=${isRunning ? undefined : found?.messages.length}
    isPartial=${!isRunning && Boolean(found?.next)} href=${to(['search'], query)} problem=${problem}>
    <${Missing} shards=${silent} />
    <${SkippedQueues} names=${skipped} />
    ${messages.length > 0 && html`<${Results} name="" messages=${messages} cluster=${cluster} />`}${more}
  <//>`;
}
