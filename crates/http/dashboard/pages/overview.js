// The first page: what needs attention, throughput, recent failures and the longest queues.

import { request } from '../api.js';
import { useLive } from '../live.js';
import { failedAttemptsLastHour } from '../outcomes.js';
import { Command, Fault, Missing, Moment, Tile } from '../parts.js';
import { brief } from '../errors.js';
import { to } from '../route.js';
import { count, plural, rate } from '../text.js';
import { html, useRef, useState } from '../ui.js';
import { loadTrend } from './activity.js';
import { Throughput } from './chart.js';
import { clusterConcerns, useScheduleConcerns } from './health.js';
import { MemoryTile } from './memory.js';
import { ByName, FindForm, QueueTable } from './queue_table.js';
import { Attention, backlog, failuresLink, isSettled } from './status.js';

/** @typedef {import('../types.js').Queues} Queues */
/** @typedef {import('./activity.js').Activity} Activity */

const QUEUES_SHOWN = 10;
const FAILURES_SHOWN = 5;

/** The send rate is averaged over this many responses: a minute at one every 2 s. */
const SAMPLES = 30;

/** @param {{activity?: Activity, cluster?: import('../types.js').Cluster, Names?: unknown}} props `Names` is loaded later. */
export function OverviewPage({ activity, cluster, Names }) {
  const samples = useRef(/** @type {{at: number, sent: number}[]} */ ([]));
  const { data, problem, again } = useLive(async (stop) => {
    const found = /** @type {Queues} */ (
      await request('GET', `/queues?sort=backlog&limit=${QUEUES_SHOWN}`, { signal: stop })
    );
    samples.current = [...samples.current.slice(1 - SAMPLES), { at: Date.now(), sent: found.totals.sent }];
    return found;
  }, 'overview');
  const totals = data?.totals;
  const dead = totals && totals.buried + (totals.ready_dead_letters ?? 0);
  const notable = [...new Set([...(activity?.failing ?? []), ...(data?.queues ?? [])].map(({ name }) => name))]
    .slice(0, QUEUES_SHOWN)
    .sort();
  const others = useScheduleConcerns();
  return html`<div class="title"><h1>Overview</h1><${FindForm} /></div>
    <${Fault} problem=${problem} again=${again} />
    <${Missing} shards=${data?.silent_groups} />
    ${problem?.code === 'not_allowed' && html`<${ByName} />`}
    <${Attention} nodes=${clusterConcerns(cluster)} others=${others} />
    ${totals?.sent === 0 && html`<${First} />`}
    <ul class="tiles">
      <${Tile} label="ready" value=${count(totals && backlog(totals))} hint="Waiting for a worker" />
      <${Tile} label="delayed" value=${count(totals?.delayed)} hint="Scheduled for later delivery" />
      <${Tile} label="in flight" value=${count(totals?.in_flight)} href=${to(['busy'])} hint="Being processed by workers" />
      <${Tile} label="failed jobs" value=${count(totals?.failed_jobs)} href=${to(['failed'])} tone=${totals?.failed_jobs ? 'bad' : ''} hint="Given up by their framework, and unresolved. Plain tubes are not counted." />
      ${Boolean(totals?.expired_failed_jobs) && html`<${Tile} label="expired failed jobs" value=${count(totals?.expired_failed_jobs)} href=${to(['failed'])} tone="bad" />`}
      <${Tile} label="dead letters" value=${count(dead)} href=${to(['search'], { state: 'dead' })} tone=${dead ? 'warn' : ''} hint="Buried, or in a dead-letter queue" />
      <${Tile} label="sent per second" value=${rate(sendRate(samples.current))} hint="Queues and plain tubes, over at most a minute" />
      <${MemoryTile} cluster=${cluster} />
    </ul>
    <div class="panels"><${Trend} activity=${activity} /><${Failures} activity=${activity} /></div>
    <div>${Names && data && activity && html`<${Names} queues=${notable} total=${data.totals.queues} />`}</div>
    ${
      data &&
      html`<div class="title block"><h2>Longest queues</h2><a class="end" href=${to(['queues'])}>All queues and tubes (${count(data.totals.queues)})</a></div>
      <${QueueTable} queues=${data.queues.toSorted((a, b) => backlog(b) - backlog(a))} />`
    }`;
}

/** Messages sent per second; undefined without enough samples. @param {{at: number, sent: number}[]} samples */
function sendRate(samples) {
  const [first, last] = [samples[0], samples.at(-1)];
  if (!first || !last || last.at - first.at < 1_000 || last.sent < first.sent) return undefined;
  return ((last.sent - first.sent) * 1_000) / (last.at - first.at);
}

/** @param {{activity?: Activity}} props */
function Trend({ activity }) {
  const [range, setRange] = useState('1h');
  const longer = useLive(async (stop) => (range === '1h' ? undefined : loadTrend(range, stop)), range, {
    every: 30_000,
  });
  const trend = range === '1h' ? activity?.trend : longer.data;
  const missing = trend?.silent_groups ?? [];
  return html`<div>
    <${Throughput} series=${trend?.series} range=${range} setRange=${setRange} />
    <${Fault} problem=${longer.problem} again=${longer.again} />
    <small>${activity && !activity.trend && 'This node runs an earlier release, which has no chart of all queues.'}
      ${missing.map((shard) => ` Shard ${shard} is not included: it is unreachable or runs an earlier release.`)}</small>
  </div>`;
}

/** The latest failure of each queue, newest first. @param {{activity?: Activity}} props */
function Failures({ activity }) {
  const failing = activity?.failing ?? [];
  return html`<section class="failures" aria-label="Recent failures">
    <div class="title">
      <h2>Recent failures</h2>
      ${failing.length > FAILURES_SHOWN && html`<a class="end" href=${to(['queues'], { sort: 'failures' })}>More queues</a>`}
    </div>
    <ul>
      ${activity && failing.length === 0 && html`<li class="quiet">No failure was recorded in the last hour. Plain tubes record none.</li>`}
      ${failing.slice(0, FAILURES_SHOWN).map((queue) => {
        const { name, last_failure: last } = queue;
        const attempts = failedAttemptsLastHour(queue);
        const summary = queue.failed_jobs
          ? plural(queue.failed_jobs, 'failed job')
          : attempts
            ? `${plural(attempts, 'failed attempt')} in 1 h`
            : '';
        return html`<li key=${name} class=${isSettled(queue) ? 'settled' : undefined}>
          <div class="line">
            <a href=${failuresLink(queue)}>${name}</a>
            <small>${summary}</small>
            ${last && html`<small class="end"><${Moment} at=${last.at} /></small>`}
          </div>
          ${last && html`<div class="line"><a class="error" href=${to(['queues', name, 'messages', last.message_id])} title=${last.error}>${brief(last.error) || 'no error text'}</a></div>`}
        </li>`;
      })}
    </ul>
  </section>`;
}

/** Shown until the first message is sent. */
function First() {
  const url = new URL('v1/queues/example', location.href.split('#')[0]).href;
  return html`<section class="empty">
    <h2>No messages yet</h2>
    <p>Put a job with any beanstalkd client (port 11300 by default), and its tube appears here. Or create a
      managed queue, which retries a failed message and then keeps it as a dead letter, and send it a message:</p>
    <${Command} text=${`curl -X PUT ${url} -H 'content-type: application/json' -d '{"exhausted": "bury"}'\ncurl ${url}/messages -H 'content-type: application/json' -d '{"body": {"to": "ann"}}'`} />
  </section>`;
}
