// The failed jobs, dead letters and buried jobs of all queues, grouped by queue and cause.

import { request, at, isDotName } from '../api.js';
import { useLive } from '../live.js';
import { Act, Empty, Fault, Missing, withCode } from '../parts.js';
import { to } from '../route.js';
import { useShowMore } from '../some.js';
import { count, plural } from '../text.js';
import { html, useState } from '../ui.js';
import { Causes } from './causes.js';
import { Change } from './change.js';
import { ExpiredJobs, Resolve } from './resolve.js';
import { SkippedQueues } from './scan.js';
import { totalDeadLetters } from './status.js';

/** The number of queues shown for each state. It is small, because counting each queue's causes takes a scan. */
const SHOWN = 5;

/** The most queues whose dead letters are read to find their source. */
const INSPECTED_MAX = 10;

/** @typedef {import('../types.js').Queues} Queues */
/** @typedef {import('../types.js').Summary} Summary */
/** @typedef {import('./resolve.js').Plan | import('./change.js').Plan} Plan */

/** @param {Summary[] | undefined} queues @param {'failed_jobs' | 'expired_failed_jobs' | 'dead'} field */
const sum = (queues = [], field) => queues.reduce((total, queue) => total + (queue[field] ?? 0), 0);

/**
 * `dead` counts a dead letter for its source. If a worker buries it in the dead-letter queue, that queue counts it
 * too, and the sum exceeds the totals. Such a queue is left out, unless it also has dead letters of its own.
 * @param {Queues} list
 * @param {AbortSignal} signal
 */
async function sourcesOfDeadLetters({ queues, totals }, signal) {
  const sources = new Map(queues.filter(({ dead }) => dead).map((queue) => [queue.name, queue]));
  const excess = sum(queues, 'dead') - totalDeadLetters(totals);
  const suspects = queues.filter(({ managed, buried }) => managed && buried > 0 && buried <= excess);
  const inspect = async (/** @type {Summary} */ { name }) => {
    /** @type {import('../types.js').Messages} */
    const { messages, next } = await request('GET', at`/queues/${name}/messages?state=dead`, { signal, bodies: 3 });
    if (!next && messages.every(({ died }) => died && died.queue !== name && sources.has(died.queue)))
      sources.delete(name);
  };
  // A queue that cannot be inspected stays listed.
  await Promise.allSettled(suspects.slice(0, INSPECTED_MAX).map(inspect));
  return [...sources.values()];
}

/** @param {AbortSignal} signal */
async function load(signal) {
  /** @type {(query: string) => Promise<Queues>} */
  const list = (query) => request('GET', `/queues?${query}`, { signal });
  const [first, attention] = await Promise.all([list('sort=dead&limit=100'), list('needs_attention=true')]);
  const hasAny = first.totals.failed_jobs || first.totals.expired_failed_jobs;
  const { queues } = hasAny ? await list('sort=failed_jobs&limit=100') : { queues: [] };
  return {
    ...first,
    failed: queues.filter((queue) => queue.failed_jobs),
    dead: await sourcesOfDeadLetters(first, signal),
    expired: queues.filter((queue) => queue.expired_failed_jobs),
    unrecorded: attention.queues.filter((queue) => queue.status?.code === 'unrecorded_failures'),
  };
}

export function FailedQueuesPage() {
  const { data, problem, again } = useLive(load, 'failed', { every: 5_000 });
  const [plan, setPlan] = useState(/** @type {Plan | undefined} */ (undefined));
  const [changes, setChanges] = useState(/** @type {Map<string, number>} */ (new Map()));
  const closed = (/** @type {boolean} */ isChanged) => {
    if (plan && isChanged) setChanges(new Map(changes).set(plan.queue, (changes.get(plan.queue) ?? 0) + 1));
    setPlan(undefined);
    again();
  };
  const total = data?.totals.failed_jobs ?? 0;
  const unlisted = total - sum(data?.failed, 'failed_jobs');
  const listedDead = sum(data?.dead, 'dead');
  // The totals omit the dead letters that are delayed or running, and the list omits those of deleted queues.
  const dead = Math.max(listedDead, data ? totalDeadLetters(data.totals) : 0);
  const expired = data?.totals.expired_failed_jobs ?? 0;
  const unlistedExpired = expired - sum(data?.expired, 'expired_failed_jobs');
  const isEmpty = total === 0 && dead === 0 && expired === 0 && data?.unrecorded.length === 0;
  const counts = Object.entries({ reported: total, 'dead or buried': dead, expired }).filter(([, jobs]) => jobs > 0);
  const names = new Set([...(data?.failed ?? []), ...(data?.dead ?? [])].map(({ name }) => name));
  return html`<div class="title">
      <h1>Failed jobs</h1>
      <span class="quiet">${counts.map(([kind, jobs]) => `${count(jobs)} ${kind}`).join(', ')}</span>
    </div>
    <${Fault} problem=${problem} again=${again} />
    <${Missing} shards=${data?.silent_groups} />
    <${SkippedQueues} names=${[...names]} />
    <div>${data?.expired.map((queue) => html`<${ExpiredJobs} key=${queue.name} queue=${queue} open=${setPlan} />`)}</div>
    ${unlistedExpired > 0 && html`<p class="quiet">Not listed: ${plural(unlistedExpired, 'expired failed job')} in other queues.</p>`}
    <div>${data?.unrecorded.map(({ name, status }) => html`<p key=${name} class="health warn"><a href=${to(['queues', name])}>${name}</a>: ${withCode(status?.detail ?? '')}</p>`)}</div>
    ${
      isEmpty &&
      html`<${Empty}>
      <strong>No failed jobs are recorded.</strong> Dead letters and buried jobs appear here. So does a job that its framework
      gives up on, if its queue keeps history and its worker reports the error.
    <//>`
    }
    <${Sections} state="failed" all=${data?.failed} changes=${changes} open=${setPlan}>
      ${unlisted > 0 && html`<p class="pages">Not listed: ${plural(unlisted, 'failed job')} in other queues.</p>`}
    <//>
    <${Sections} state="dead" all=${data?.dead} changes=${changes} open=${setPlan}>
      ${
        dead > listedDead &&
        html`<p class="pages">Not listed: ${plural(dead - listedDead, 'dead letter')} of other or deleted queues.
          <a href=${to(['queues'], { sort: 'backlog' })}>Show the queues</a></p>`
      }
    <//>
    ${plan && html`<${'state' in plan ? Change : Resolve} plan=${plan} closed=${closed} />`}`;
}

/**
 * The causes in each queue. Each state has its own limit, so that one cannot hide the other.
 * @param {{state: 'failed' | 'dead', all?: Summary[], changes: Map<string, number>, open: (plan: Plan) => void,
 *   children?: unknown}} props `children` follow the last queue.
 */
function Sections({ state, all = [], changes, open, children }) {
  const [queues, more] = useShowMore(
    all.filter(({ name }) => !isDotName(name)),
    SHOWN,
  );
  const isDead = state === 'dead';
  const section = (/** @type {Summary} */ queue) => {
    const { name, managed, last_failure: last } = queue;
    const total = (isDead ? queue.dead : queue.failed_jobs) ?? 0;
    const kind = isDead ? (managed ? 'dead letter' : 'buried job') : 'failed job';
    const act = (/** @type {any} */ verb, cause = {}) =>
      open({ queue: name, verb, filter: new URLSearchParams(cause), ...(isDead && { state }) });
    return html`<section key=${name} class="block" aria-label=${`${name}: ${kind}s`}>
      <div class="title">
        <h2>${name}</h2>
        <a href=${to(['queues', name, 'messages'], { state })}>${plural(total, kind)}</a>
        <${Act} kind="small" queue=${name} does=${() => act('retry')}>Retry all…<//>
      </div>
      <${Causes} name=${name} state=${state} total=${total} failedAt=${last?.at} changes=${changes.get(name) ?? 0} act=${act} isNested />
    </section>`;
  };
  return html`<div>${queues.map(section)}</div>${more ? html`<p class="pages">${more}</p>` : children}`;
}
