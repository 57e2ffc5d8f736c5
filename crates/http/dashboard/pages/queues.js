// All queues and plain tubes, one page at a time, sorted by the node.

import { request, at, problemOf } from '../api.js';
import { useLive } from '../live.js';
import { Act, Command, Empty, Fault, Field, Missing, Tile, Trend, notify } from '../parts.js';
import { go, route, to } from '../route.js';
import { count, pauseLeft, rate, span } from '../text.js';
import { html, useEffect, useState } from '../ui.js';
import { Attention, StatusTag, backlog, deadLetters } from './status.js';

/** @typedef {import('../types.js').Queues} Queues */
/** @typedef {import('../types.js').Summary} Summary */

/** The samples per sparkline: three minutes at one every 2 s. */
const SAMPLES = 90;

/** Each queue's message counts since the page opened. @type {Map<string, number[]>} */
const seen = new Map();

/** Samples of the total sent. @type {{at: number, sent: number}[]} */
let sent = [];

/** @param {Queues} found */
function remember({ totals, queues }) {
  for (const queue of queues) {
    const past = seen.get(queue.name) ?? [];
    seen.set(queue.name, [...past.slice(1 - SAMPLES), backlog(queue) + queue.delayed + queue.in_flight]);
  }
  sent = [...sent.slice(1 - SAMPLES), { at: Date.now(), sent: totals.sent }];
}

/** Messages sent per second; undefined without enough samples. */
function sendRate() {
  const [first, last] = [sent[0], sent.at(-1)];
  if (!first || !last || last.at - first.at < 1_000 || last.sent < first.sent) return undefined;
  return ((last.sent - first.sent) * 1_000) / (last.at - first.at);
}

/**
 * @param {string} name
 * @param {boolean} pause
 */
export async function setPaused(name, pause) {
  await request('POST', pause ? at`/queues/${name}/pause` : at`/queues/${name}/resume`);
  notify(pause ? `Paused ${name}: it accepts messages but delivers none` : `Resumed ${name}`);
}

/** @param {{NewQueue?: any}} props The dialog is loaded after this page. */
export function QueuesPage({ NewQueue }) {
  const { query } = route.value;
  const params = new URLSearchParams({ limit: '50' });
  for (const name of ['prefix', 'sort', 'cursor']) {
    const value = query.get(name);
    if (value) params.set(name, value);
  }
  const [isNew, setNew] = useState(false);
  const { data, problem, again } = useLive(async (stop) => {
    const found = /** @type {Queues} */ (await request('GET', `/queues?${params}`, { signal: stop }));
    remember(found);
    return found;
  }, params.toString());
  const totals = data?.totals;
  const dead = totals && totals.buried + (totals.ready_dead_letters ?? 0);
  return html`<div class="title">
      <h1>Queues</h1>
      <${Act} kind="first" does=${() => setNew(true)}>New queue<//>
    </div>
    <${Attention} prefix=${query.get('prefix') ?? ''} />
    <ul class="tiles">
      <${Tile} label="queues and tubes" value=${count(totals?.queues)} />
      <${Tile} label="ready" value=${count(totals && backlog(totals))} hint="Waiting for a worker" />
      <${Tile} label="delayed" value=${count(totals?.delayed)} hint="Scheduled for later delivery" />
      <${Tile} label="in flight" value=${count(totals?.in_flight)} hint="Being processed by workers" />
      <${Tile} label="dead letters" value=${count(dead)} tone=${dead ? 'warn' : ''} hint="Buried, or in a dead-letter queue" />
      <${Tile} label="consumers waiting" value=${count(totals?.waiting)} hint="Workers and webhook senders" />
      <${Tile} label="sent per second" value=${rate(sendRate())} hint="Average since this page was opened, over at most three minutes" />
    </ul>
    <div class="filters"><${Filter} query=${query} /><${ById} /></div>
    <${Fault} problem=${problem} again=${again} />
    <${Missing} groups=${data?.silent_groups} />
    ${problem?.code === 'not_allowed' && html`<${ByName} />`}
    ${data && html`<${List} found=${data} query=${query} again=${again} />`}
    ${isNew && NewQueue && html`<${NewQueue} close=${() => setNew(false)} />`}`;
}

/** For a token that can read some queues but not list them. */
function ByName() {
  const [name, setName] = useState('');
  const open = (/** @type {Event} */ event) => {
    event.preventDefault();
    go(to(['queues', name]));
  };
  return html`<form class="narrow" onSubmit=${open}>
    <${Field} label="Open a queue by name">
      <input required value=${name} onInput=${(/** @type {any} */ event) => setName(event.target.value)} />
    <//>
    <button class="first">Open</button>
  </form>`;
}

function ById() {
  const open = (/** @type {any} */ event) => {
    event.preventDefault();
    go(to(['messages', event.target.elements.message.value.trim()]));
  };
  return html`<form class="filter" onSubmit=${open}>
    <label>Message ID <input name="message" required placeholder="msg_41" size="12" /></label>
    <button>Show timeline</button>
  </form>`;
}

/** @param {{query: URLSearchParams}} props */
function Filter({ query }) {
  const prefix = query.get('prefix') ?? '';
  const [text, setText] = useState(prefix);
  useEffect(() => setText(prefix), [prefix]);
  const sort = query.get('sort') ?? '';
  const filter = (/** @type {Event} */ event) => {
    event.preventDefault();
    go(to(['queues'], { prefix: text.trim(), sort }));
  };
  return html`<form class="filter" role="search" onSubmit=${filter}>
    <label>Name prefix
      <input type="search" value=${text} onInput=${(/** @type {any} */ event) => setText(event.target.value)} />
    </label>
    <label>Sort
      <select value=${sort} onChange=${(/** @type {any} */ event) => go(to(['queues'], { prefix, sort: event.target.value }))}>
        <option value="">by name</option>
        <option value="backlog">most ready first</option>
        <option value="oldest">longest wait first</option>
        <option value="failures">most failures first</option>
      </select>
    </label>
    <button>Filter</button>
  </form>`;
}

/** @param {{found: Queues, query: URLSearchParams, again: () => void}} props */
function List({ found, query, again }) {
  const prefix = query.get('prefix') ?? '';
  const sort = query.get('sort') ?? '';
  const isFirst = !query.get('cursor');
  if (found.queues.length === 0) {
    return html`<${Empty}>No queue name starts with “${prefix}”. <a href=${to(['queues'])}>Show all</a><//>`;
  }
  return html`<table class="list">
      <thead>
        <tr>
          <th scope="col">Name</th>
          <th scope="col" class="number">Ready</th>
          <th scope="col" class="number">Delayed</th>
          <th scope="col" class="number">In flight</th>
          <th scope="col" class="number">Dead</th>
          <th scope="col" class="number" >Failed in 1 h</th>
          <th scope="col" class="number">Consumers waiting</th>
          <th scope="col" class="number">Longest wait</th>
          <th scope="col">Trend</th>
          <th scope="col"><span class="hidden">Actions</span></th>
        </tr>
      </thead>
      <tbody>${found.queues.map((queue) => html`<${Row} key=${queue.name} queue=${queue} again=${again} />`)}</tbody>
    </table>
    <p class="pages">
      ${!isFirst && html`<a href=${to(['queues'], { prefix, sort })}>First page</a>`}
      ${found.next && html`<a href=${to(['queues'], { prefix, sort, cursor: found.next })}>Next page</a>`}
      ${sort && found.queues.length >= 50 && html`<span>Showing the first 50.</span>`}
    </p>
    ${found.totals.sent === 0 && html`<${First} />`}`;
}

/** @param {{queue: Summary, again: () => void}} props */
function Row({ queue, again }) {
  const { name, failures_last_hour: failures } = queue;
  const isPaused = queue.pause_left_s > 0;
  const inState = (/** @type {string} */ state) => to(['queues', name, 'messages'], { state });
  const toggle = async () => {
    try {
      await setPaused(name, !isPaused);
    } catch (error) {
      notify(`${problemOf(error).title}. ${problemOf(error).detail}`);
    }
    again();
  };
  const number = (/** @type {string} */ label, /** @type {number} */ value, /** @type {string} */ state) =>
    html`<td class="number" data-label=${label}>${value ? html`<a href=${inState(state)}>${count(value)}</a>` : '0'}</td>`;
  return html`<tr>
    <th scope="row">
      <a href=${to(['queues', name])}>${name}</a>
      ${!queue.managed && html` <span class="tag" title="A plain beanstalkd tube, without a queue policy">tube</span>`}
      ${isPaused && html` <span class="tag warn">${pauseLeft(queue.pause_left_s)}</span>`}
      <${StatusTag} status=${queue.status} />
    </th>
    ${number('ready', backlog(queue), 'ready')}
    ${number('delayed', queue.delayed, 'delayed')}
    ${number('in flight', queue.in_flight, 'in_flight')}
    ${number('dead', deadLetters(queue), 'dead')}
    <td class=${`number ${failures ? 'error' : 'nothing'}`} data-label="failed" title="Failures in the last hour">
      ${failures ? html`<a href=${inState('dead')}>${count(failures)}</a>` : count(failures)}
    </td>
    <td class="number" data-label="consumers waiting">${count(queue.waiting)}</td>
    <td class="number" data-label="longest wait">${span(backlog(queue) ? queue.oldest_age_s : null)}</td>
    <td class="chart"><${Trend} values=${seen.get(name) ?? []} label=${`Messages in ${name} since this page was opened`} /></td>
    <td class="actions">
      <a href=${to(['queues', name, 'search'])} aria-label=${`Search ${name}`}>Search</a>
      <${Act} kind="small" queue=${name} does=${toggle} hint=${isPaused ? 'Resume delivery' : 'Stop delivery, but keep accepting messages'}>
        ${isPaused ? 'Resume' : 'Pause'}<span class="hidden"> ${name}</span>
      <//>
    </td>
  </tr>`;
}

/** Shown until the first message is sent. */
function First() {
  const url = new URL('v1/queues/emails', location.href.split('#')[0]).href;
  return html`<section class="empty">
    <h2>No messages yet</h2>
    <p>Put a job with any beanstalkd client (port 11300 by default), and its tube appears here. Or create a
      managed queue, which has retries and dead letters, and send it a message:</p>
    <${Command} text=${`curl -X PUT ${url}\ncurl ${url}/messages -H 'content-type: application/json' -d '{"body": {"to": "ann"}}'`} />
  </section>`;
}
