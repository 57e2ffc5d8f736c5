// The failed jobs of all queues, grouped by queue and cause.

import { request } from '../api.js';
import { useLive } from '../live.js';
import { Act, Empty, Fault, Missing, withCode } from '../parts.js';
import { to } from '../route.js';
import { useShowMore } from '../some.js';
import { count, plural } from '../text.js';
import { html, useState } from '../ui.js';
import { Causes } from './causes.js';
import { ExpiredJobs, Resolve } from './resolve.js';
import { failedJobsLink } from './status.js';

/** The number of queues shown. It is small, because counting each queue's causes takes a scan. */
const SHOWN = 5;

/** @typedef {import('../types.js').Queues} Queues */

/** @param {AbortSignal} signal */
async function load(signal) {
  /** @type {(query: string) => Promise<Queues>} */
  const list = (query) => request('GET', `/queues?${query}`, { signal });
  const [first, attention] = await Promise.all([list('limit=1'), list('needs_attention=true')]);
  // Earlier releases count no failed jobs, and refuse this order.
  const hasAny = first.totals.failed_jobs || first.totals.expired_failed_jobs;
  const { queues } = hasAny ? await list('sort=failed_jobs&limit=100') : { queues: [] };
  return {
    ...first,
    queues: queues.filter((queue) => queue.failed_jobs),
    expired: queues.filter((queue) => queue.expired_failed_jobs),
    unrecorded: attention.queues.filter((queue) => queue.status?.code === 'unrecorded_failures'),
  };
}

export function FailedQueuesPage() {
  const { data, problem, again } = useLive(load, 'failed', { every: 5_000 });
  const [queues, more] = useShowMore(data?.queues ?? [], SHOWN);
  const [plan, setPlan] = useState(/** @type {import('./resolve.js').Plan | undefined} */ (undefined));
  const [changes, setChanges] = useState(/** @type {Map<string, number>} */ (new Map()));
  const closed = (/** @type {boolean} */ isChanged) => {
    if (plan && isChanged) setChanges(new Map(changes).set(plan.queue, (changes.get(plan.queue) ?? 0) + 1));
    setPlan(undefined);
    again();
  };
  const section = (
    /** @type {import('../types.js').Summary} */ { name, failed_jobs: failed = 0, last_failure: last },
  ) => {
    const act = (/** @type {import('./resolve.js').Verb} */ verb, cause = {}) =>
      setPlan({ queue: name, verb, filter: new URLSearchParams(cause) });
    return html`<section key=${name} class="block" aria-label=${name}>
      <div class="title">
        <h2>${name}</h2>
        <a href=${failedJobsLink(name)}>${plural(failed, 'failed job')}</a>
        <${Act} kind="small" queue=${name} does=${() => act('retry')}>Retry all…<//>
      </div>
      <${Causes} name=${name} state="failed" total=${failed} failedAt=${last?.at} changes=${changes.get(name) ?? 0} act=${act} isNested />
    </section>`;
  };
  const total = data?.totals.failed_jobs ?? 0;
  const unlisted = (data?.queues ?? []).reduce((rest, queue) => rest - (queue.failed_jobs ?? 0), total);
  const expired = data?.totals.expired_failed_jobs ?? 0;
  const unlistedExpired = (data?.expired ?? []).reduce(
    (rest, queue) => rest - (queue.expired_failed_jobs ?? 0),
    expired,
  );
  const isEmpty = total === 0 && expired === 0 && data?.unrecorded.length === 0;
  const dead = data ? data.totals.buried + (data.totals.ready_dead_letters ?? 0) : 0;
  return html`<div class="title">
      <h1>Failed jobs</h1>
      ${total > 0 && html`<span class="quiet">${count(total)} unresolved</span>`}
      ${expired > 0 && html`<span class="quiet">${count(expired)} expired</span>`}
      ${dead > 0 && html`<a class="end" href=${to(['queues'], { sort: 'dead' })}>Also ${plural(dead, 'dead letter')}</a>`}
    </div>
    <${Fault} problem=${problem} again=${again} />
    <${Missing} shards=${data?.silent_groups} />
    <div>${data?.expired.map((queue) => html`<${ExpiredJobs} key=${queue.name} queue=${queue} open=${setPlan} />`)}</div>
    ${unlistedExpired > 0 && html`<p class="quiet">Not listed: ${plural(unlistedExpired, 'expired failed job')} in other queues.</p>`}
    <div>${data?.unrecorded.map(({ name, status }) => html`<p key=${name} class="health warn"><a href=${to(['queues', name])}>${name}</a>: ${withCode(status?.detail ?? '')}</p>`)}</div>
    ${
      isEmpty &&
      html`<${Empty}>
      <strong>No failed jobs are recorded.</strong> A job appears here when its framework gives up on it. Its queue must keep history,
      and its worker must report the error. Plain tubes record no failures.
    <//>`
    }
    <div>${queues.map(section)}</div>
    <p class="pages">${more || (unlisted > 0 && `Not listed: ${plural(unlisted, 'failed job')} in other queues.`)}</p>
    ${plan && html`<${Resolve} plan=${plan} closed=${closed} />`}`;
}
