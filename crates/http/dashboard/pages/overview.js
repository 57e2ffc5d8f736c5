// The first page: what needs attention, and the length, workers and wait of each queue. Job names
// and throughput follow.

import { at, get } from '../api.js';
import { staleFor, useLive } from '../live.js';
import { Command, Fault, Missing, Tile } from '../parts.js';
import { to } from '../route.js';
import { DASH, count, plural } from '../text.js';
import { token } from '../token.js';
import { html, useState } from '../ui.js';
import { loadTrend, sum } from './activity.js';
import { Throughput } from './chart.js';
import { clusterConcerns, useScheduleConcerns } from './health.js';
import { ByName, FindForm, QueueTable } from './queue_table.js';
import { Attention, backlog, showsFailedJobs, totalDeadLetters, useAttention } from './status.js';

/** @typedef {import('../types.js').Cluster} Cluster */
/** @typedef {import('../types.js').Queues} Queues */
/** @typedef {import('../types.js').Summary} Summary */
/** @typedef {import('./activity.js').Activity} Activity */

const QUEUES_SHOWN = 10;

/** Statistics take a request for each queue, so they are refreshed less often than the list. */
const STATS_REFRESH_MS = 15_000;

/** @param {{activity?: Activity, cluster?: Cluster, isClusterStale: boolean, Names?: unknown}} props `Names` is loaded later. */
export function OverviewPage({ activity, cluster, isClusterStale, Names }) {
  const { data, problem, again } = useLive(
    (signal) => /** @type {Promise<Queues>} */ (get(`/queues?sort=backlog&limit=${QUEUES_SHOWN}`, { signal })),
    'overview',
  );
  const attention = useAttention();
  const [failedNames, setFailedNames] = useState(/** @type {import('./status.js').FailedName[]} */ ([]));
  const others = useScheduleConcerns();
  const queues = data ? chooseQueues(attention.data?.queues ?? [], data.queues) : [];
  const stats = useStats(queues);
  const totals = data?.totals;
  const isPartial = queues.length < (totals?.queues ?? 0);
  const mayHaveFailedJobs = isPartial || [...stats.values()].some(({ queue }) => showsFailedJobs(queue));
  const hasOnlyTubes = queues.length === totals?.queues && queues.every((queue) => !queue.managed);
  const notable = [...new Set([...(activity?.failing ?? []), ...queues].map(({ name }) => name))]
    .slice(0, QUEUES_SHOWN)
    .sort();
  const failure = problem ?? attention.problem;
  return html`<div class="title"><h1>Overview</h1><${FindForm} /></div>
    <${Fault} problem=${failure} again=${problem ? again : attention.again} />
    <${Missing} shards=${data?.silent_groups} />
    ${problem?.code === 'not_allowed' && html`<${ByName} />`}
    <${Attention} data=${attention.data} nodes=${clusterConcerns(cluster)} others=${others} failedNames=${failedNames}>
      <${Verdict} list=${attention.data && data} hasFailed=${Boolean(failure) || staleFor.value !== undefined} cluster=${isClusterStale ? undefined : cluster} />
    <//>
    ${totals?.sent === 0 && !token.value && html`<${First} />`}
    ${
      totals &&
      html`<${Tiles} totals=${totals} trend=${activity?.trend} mayHaveFailedJobs=${mayHaveFailedJobs} hasOnlyTubes=${hasOnlyTubes} mayHaveTubes=${isPartial || queues.some((queue) => !queue.managed)} />
      <section aria-label="Queues">
        <${QueueTable} queues=${queues.map((queue) => ({ ...queue, wait: stats.get(queue.name)?.wait }))} />
        ${isPartial && html`<p class="pages"><small>These queues need attention or are longest. <a href=${to(['queues'])}>Show all ${count(totals.queues)}</a></small></p>`}
      </section>`
    }
    <div>${Names && totals && activity && html`<${Names} queues=${notable} total=${totals.queues} setFailedNames=${setFailedNames} />`}</div>
    <${Trend} activity=${activity} />`;
}

/**
 * Queues that need attention come first. The others are sorted by name, so that they keep their
 * places while their counts change.
 * @param {Summary[]} troubled
 * @param {Summary[]} longest
 */
function chooseQueues(troubled, longest) {
  const candidates = [...troubled.slice(0, QUEUES_SHOWN / 2), ...longest];
  const rank = (/** @type {Summary} */ queue) =>
    troubled.some(({ name }) => name === queue.name) ? backlog(queue) : -1;
  return [...new Map(candidates.map((queue) => [queue.name, queue])).values()]
    .slice(0, QUEUES_SHOWN)
    .sort((a, b) => rank(b) - rank(a) || a.name.localeCompare(b.name));
}

/**
 * Polls the statistics of managed queues. A queue whose request fails has no entry.
 * @param {Summary[]} queues
 * @returns {Map<string, import('../types.js').Stats>}
 */
function useStats(queues) {
  const managed = queues.filter((queue) => queue.managed);
  const load = (/** @type {AbortSignal} */ signal) =>
    Promise.allSettled(managed.map(async ({ name }) => get(at`/queues/${name}/stats`, { signal })));
  const { data = [] } = useLive(load, managed.length > 0 ? 'some' : 'none', { every: STATS_REFRESH_MS });
  return new Map(
    data.flatMap((result) => (result.status === 'fulfilled' ? [[result.value.queue.name, result.value]] : [])),
  );
}

/**
 * Shown while no concern is known. It is green only if both queues and nodes have been checked.
 * @param {{list?: Queues, hasFailed: boolean, cluster?: Cluster}} props
 */
function Verdict({ list, hasFailed, cluster }) {
  const box = (/** @type {string} */ tone, /** @type {string} */ title, detail = '') =>
    html`<p class=${`health verdict ${tone}`}><strong>${title}</strong> ${detail}</p>`;
  if (hasFailed || list?.silent_groups || list?.queues.some((queue) => !queue.status))
    return box('neutral', 'The status of the queues is unknown.');
  if (!list) return box('neutral', 'Checking the queues…');
  const { queues, totals } = list;
  const areNodesKnown = Boolean(cluster?.ready && cluster.leader);
  const hasNoWorkers = queues.length === totals.queues && queues.every((queue) => queue.workers === 0);
  const caveats = [
    !areNodesKnown && 'The status of the nodes is unknown.',
    hasNoWorkers && 'No workers are connected.',
    totals.failed_jobs && `Still unresolved: ${plural(totals.failed_jobs, 'failed job')}.`,
  ].filter(Boolean);
  const scope = queues.some((queue) => !queue.managed) ? ['Plain tubes record no failures.'] : [];
  const title = areNodesKnown ? 'No queue or node needs attention.' : 'No queue needs attention.';
  return box(caveats.length > 0 ? 'neutral' : 'good', title, [...caveats, ...scope].join(' '));
}

/** @param {{totals: import('../types.js').Totals, trend?: Queues, mayHaveFailedJobs: boolean, hasOnlyTubes: boolean, mayHaveTubes: boolean}} props */
function Tiles({ totals, trend, mayHaveFailedJobs, hasOnlyTubes, mayHaveTubes }) {
  const { failed_jobs: failed, expired_failed_jobs: expired } = totals;
  const dead = totalDeadLetters(totals);
  const isSentKnown = trend?.series && !trend.silent_groups;
  const sent = isSentKnown ? `${count(sum(trend.series, 'sent'))}${mayHaveTubes ? '+' : ''}` : DASH;
  return html`<ul class="tiles totals">
    <${Tile} label="ready to run" value=${count(backlog(totals))} hint="Waiting for a worker" />
    <${Tile} label="running now" value=${count(totals.in_flight)} href=${to(['busy'])} hint="Being processed by workers" />
    ${!hasOnlyTubes && html`<${Tile} label="dispatched in the last hour" value=${sent} hint="A + means that jobs sent to plain tubes are not counted" />`}
    ${(mayHaveFailedJobs || Boolean(failed)) && html`<${Tile} label="failed jobs" value=${count(failed)} href=${to(['failed'])} tone=${failed ? 'bad' : ''} hint="Given up by their framework, and not yet retried or dismissed. Only queues with history count them." />`}
    ${Boolean(expired) && html`<${Tile} label="expired failed jobs" value=${count(expired)} href=${to(['failed'])} />`}
    ${dead > 0 && html`<${Tile} label="dead letters now" value=${count(dead)} href=${to(['failed'])} tone="warn" hint="Buried, or in a dead-letter queue" />`}
  </ul>`;
}

/** @param {{activity?: Activity}} props */
function Trend({ activity }) {
  const [range, setRange] = useState('1h');
  const longer = useLive(async (stop) => (range === '1h' ? undefined : loadTrend(range, stop)), range, {
    every: 30_000,
  });
  const trend = range === '1h' ? activity?.trend : longer.data;
  const missing = trend?.silent_groups ?? [];
  return html`<div class="block">
    <${Throughput} series=${trend?.series} range=${range} setRange=${setRange} />
    <${Fault} problem=${longer.problem} again=${longer.again} />
    <small>${missing.map((shard) => ` Shard ${shard} is not included: it is unreachable.`)}</small>
  </div>`;
}

/** Shown until the first message is sent. Its commands work only where no token is needed. */
function First() {
  const url = new URL('v1/queues/example', location.href.split('#')[0]).href;
  return html`<section class="empty">
    <h2>No jobs yet</h2>
    <p>Put a job with any beanstalkd client (port 11300 by default), and its tube appears here. Or create a
      managed queue, which retries a failed job and then keeps it as a dead letter, and send it a job:</p>
    <${Command} text=${`curl -X PUT ${url}\ncurl ${url}/messages -H 'content-type: application/json' -d '{"body": {"to": "ann"}}'`} />
  </section>`;
}
