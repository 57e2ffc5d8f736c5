// The failed jobs, dead letters and buried jobs of all queues, grouped by queue and cause.

import { at, get, isDotName } from '../api.js';
import { Act, openDialog } from '../dialog.js';
import { useLive } from '../live.js';
import { Empty, Fault, Missing } from '../parts.js';
import { to } from '../route.js';
import { useShowMore } from '../some.js';
import { count, plural } from '../text.js';
import { html } from '../ui.js';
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

/** @param {Summary[] | undefined} queues */
const sumDead = (queues = []) => queues.reduce((total, queue) => total + (queue.dead ?? 0), 0);

/**
 * `dead` counts a dead letter for its source. If a worker buries it in the dead-letter queue, that queue counts it
 * too, and the sum exceeds the totals. Such a queue is left out, unless it also has dead letters of its own.
 * @param {Queues} list
 * @param {AbortSignal} signal
 */
async function sourcesOfDeadLetters({ queues, totals }, signal) {
  const sources = new Map(queues.filter(({ dead }) => dead).map((queue) => [queue.name, queue]));
  const excess = sumDead(queues) - totalDeadLetters(totals);
  const suspects = queues.filter(({ managed, buried }) => managed && buried > 0 && buried <= excess);
  const inspect = async (/** @type {Summary} */ { name }) => {
    /** @type {import('../types.js').Messages} */
    const { messages, next } = await get(at`/queues/${name}/messages?state=dead`, { signal, bodies: 3 });
    if (!next && messages.every(({ died }) => died && died.queue !== name && sources.has(died.queue)))
      sources.delete(name);
  };
  // A queue that cannot be inspected stays listed.
  await Promise.allSettled(suspects.slice(0, INSPECTED_MAX).map(inspect));
  return [...sources.values()];
}

/** @param {AbortSignal} signal */
async function load(signal) {
  /** @type {Queues[]} */
  const pages = [];
  do {
    const query = new URLSearchParams({ has_failures: 'true', cursor: pages.at(-1)?.next ?? '' });
    pages.push(await get(`/queues?${query}`, { signal }));
  } while (pages.at(-1)?.next);
  const { totals } = pages[0];
  const queues = pages.flatMap((page) => page.queues);
  /** @type {(field: 'failed_jobs' | 'expired_failed_jobs' | 'dead' | 'held_dead_letters') => Summary[]} */
  const mostFirst = (field) => queues.filter((queue) => queue[field]).sort((a, b) => (b[field] ?? 0) - (a[field] ?? 0));
  return {
    totals,
    silent: [...new Set(pages.flatMap((page) => page.silent_groups ?? []))],
    failed: mostFirst('failed_jobs'),
    dead: await sourcesOfDeadLetters({ queues: mostFirst('dead'), totals }, signal),
    holders: mostFirst('held_dead_letters'),
    expired: mostFirst('expired_failed_jobs'),
    unrecorded: queues.filter((queue) => queue.unrecorded_failures),
  };
}

/** Quotes a tube's name, which may have characters such as `$` and `;` but no quotation mark. @param {string} name */
const shellWord = (name) => (/^[\w+/.-]+$/.test(name) ? name : `'${name}'`);

/** @param {{name: string}} props */
const Unrecorded = ({ name }) => html`<p class="health warn">
  Workers have reported failures in <a href=${to(['queues', name])}>${name}</a>, but a plain tube records none. Convert it on its page, or run${' '}
  <code>trellis tubes convert ${shellWord(name)}</code>.
</p>`;

export function FailedQueuesPage() {
  const { data, problem, again } = useLive(load, 'failed', { every: 5_000 });
  const total = data?.totals.failed_jobs ?? 0;
  const listedDead = sumDead(data?.dead);
  // The totals omit the dead letters that are delayed or running, and the list omits those of deleted queues.
  const dead = Math.max(listedDead, data ? totalDeadLetters(data.totals) : 0);
  const expired = data?.totals.expired_failed_jobs ?? 0;
  const isEmpty =
    total === 0 && dead === 0 && expired === 0 && data?.unrecorded.length === 0 && data.holders.length === 0;
  const counts = Object.entries({ reported: total, 'dead or buried': dead, expired }).filter(([, jobs]) => jobs > 0);
  const names = new Set([...(data?.failed ?? []), ...(data?.dead ?? [])].map(({ name }) => name));
  return html`<div class="title">
      <h1>Failed jobs</h1>
      <span class="quiet">${counts.map(([kind, jobs]) => `${count(jobs)} ${kind}`).join(', ')}</span>
    </div>
    <${Fault} problem=${problem} again=${again} />
    <${Missing} shards=${data?.silent} />
    <${SkippedQueues} names=${[...names]} />
    <div>${data?.expired.map((queue) => html`<${ExpiredJobs} key=${queue.name} queue=${queue} />`)}</div>
    <div>${data?.unrecorded.map(({ name }) => html`<${Unrecorded} key=${name} name=${name} />`)}</div>
    ${
      isEmpty &&
      html`<${Empty}>
      <strong>No failed jobs are recorded.</strong> Dead letters and buried jobs appear here. So does a job that its framework
      gives up on, if its queue keeps history and its worker reports the error.
    <//>`
    }
    <${Sections} state="failed" all=${data?.failed} />
    <${Sections} state="dead" all=${data?.dead} />
    ${
      data &&
      data.holders.length > 0 &&
      (dead > listedDead || dead === 0) &&
      html`<p class="health warn">Some dead letters come from queues that have been deleted, or that you may not read. Look for them in${' '}
        ${data.holders.map(({ name }, i) => html`${i > 0 && ', '}<a href=${to(['queues', name, 'messages'], { state: 'dead' })}>${name}</a>`)}.</p>`
    }`;
}

/**
 * The causes in each queue. Each state has its own limit, so that one cannot hide the other.
 * @param {{state: 'failed' | 'dead', all?: Summary[]}} props
 */
function Sections({ state, all = [] }) {
  const [queues, more] = useShowMore(
    all.filter(({ name }) => !isDotName(name)),
    SHOWN,
  );
  const isDead = state === 'dead';
  const section = (/** @type {Summary} */ queue) => {
    const { name, managed } = queue;
    const total = (isDead ? queue.dead : queue.failed_jobs) ?? 0;
    const kind = isDead ? (managed ? 'dead letter' : 'buried job') : 'failed job';
    const act = (/** @type {any} */ verb, cause = {}) => {
      const plan = { queue: name, verb, filter: new URLSearchParams(cause) };
      if (isDead) openDialog(Change, { ...plan, state });
      else openDialog(Resolve, plan);
    };
    return html`<section key=${name} class="block" aria-label=${`${name}: ${kind}s`}>
      <div class="title">
        <h2>${name}</h2>
        <a href=${to(['queues', name, 'messages'], { state })}>${plural(total, kind)}</a>
        <${Act} kind="small" queue=${name} does=${() => act('retry')}>Retry all…<//>
      </div>
      <${Causes} name=${name} state=${state} total=${total} act=${act} isNested />
    </section>`;
  };
  return html`<div>${queues.map(section)}</div>${more && html`<p class="pages">${more}</p>`}`;
}
