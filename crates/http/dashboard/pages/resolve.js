// The dialog that retries or dismisses failed jobs, or sends other finished jobs again. The service decides which
// of them still need to run.

import { ActionDialog, preview, useAction } from '../action.js';
import { at } from '../api.js';
import { Act, openDialog } from '../dialog.js';
import { withCode } from '../parts.js';
import { plural, sentence } from '../text.js';
import { html, useState } from '../ui.js';
import { Criteria, Progress as ProgressBar, bulkReport, filterJson } from './change.js';

/** @typedef {import('../types.js').FailedJobProgress} Progress */
/** @typedef {'retry' | 'dismiss' | 'resend'} Verb */

/**
 * Selects the expired jobs, those with `ids`, or else all that match `filter`. A resend has their `state`.
 * @typedef {{queue: string, verb: Verb, state?: string, expired?: boolean, ids?: string[], filter?: URLSearchParams}} Plan
 */

/** The maximum number of IDs that the API accepts in one request. */
const IDS_MAX = 250;

const IDS_SHOWN = 5;
const FULL_KEYS_SHOWN = 5;

export const DEADLINE_ADVICE =
  'Laravel fails a job without running it once its retryUntil has passed. ' +
  'Use “php artisan queue:retry”, which renews the deadline, or dispatch the job again.';

const WORDS = {
  retry: {
    title: 'Retry',
    past: 'Retried',
    effect: 'Each job is queued once more, unless a later job already does its work.',
  },
  dismiss: {
    title: 'Dismiss',
    past: 'Dismissed',
    effect: 'The jobs stay in history, but are no longer counted or retried. This cannot be undone.',
  },
  resend: {
    title: 'Resend',
    past: 'Resent',
    effect: 'Each becomes a new job with the same body. Those that were already sent again are skipped.',
  },
};

/** @type {Progress} */
const NOTHING = { done: 0, superseded: 0, unchecked: 0, without_body: 0 };

/** @param {Progress} sum @param {Progress} page @returns {Progress} */
const add = (sum, page) => ({
  done: sum.done + page.done,
  superseded: sum.superseded + page.superseded,
  unchecked: sum.unchecked + page.unchecked,
  without_body: sum.without_body + page.without_body,
  past_deadline: (sum.past_deadline ?? 0) + (page.past_deadline ?? 0),
  full_keys: [...(sum.full_keys ?? []), ...(page.full_keys ?? [])],
  unchecked_reason: sum.unchecked_reason ?? page.unchecked_reason,
  start: sum.start ?? page.start,
});

/** The number of jobs that were found, whatever became of them. @param {Progress} progress */
const matchesOf = ({
  done,
  superseded,
  unchecked,
  without_body: withoutBody,
  past_deadline: late = 0,
  full_keys: full = [],
}) => full.reduce((sum, { jobs }) => sum + jobs, done + superseded + unchecked + withoutBody + late);

/** @param {Plan} plan @returns {object[]} */
function selectionsOf({ expired, ids, filter }) {
  if (expired) return [{ expired }];
  if (ids)
    return Array.from({ length: Math.ceil(ids.length / IDS_MAX) }, (_, i) => ({
      ids: ids.slice(i * IDS_MAX, (i + 1) * IDS_MAX),
    }));
  if (!filter?.size) return [{ all: true }];
  const { since, until, ...conditions } = Object.fromEntries(filter);
  return [{ since, until, filter: filterJson(conditions) }];
}

/**
 * Yields the response to each of the requests that a plan takes.
 * @param {import('../action.js').Write} send
 * @param {Plan} plan
 * @param {{dry_run?: boolean, force?: boolean, cursor?: string}} options
 * @returns {AsyncGenerator<Progress>}
 */
async function* responses(send, plan, options) {
  const { queue, verb, state = '' } = plan;
  const path =
    verb === 'resend' ? at`/queues/${queue}/finished/resend?state=${state}` : at`/queues/${queue}/failed-jobs/${verb}`;
  for (const selection of selectionsOf(plan)) {
    let { cursor } = options;
    do {
      const json = { ...selection, ...options, cursor };
      const page = /** @type {Progress} */ (await send('POST', path, { json }));
      yield page;
      cursor = page.next;
    } while (cursor);
  }
}

/** @param {Plan} plan */
function effectOf({ verb, expired, ids, filter }) {
  if (expired) return 'This clears the count of expired failed jobs, and cannot be undone.';
  const includesExpired = verb === 'dismiss' && !ids && !filter?.size;
  return WORDS[verb].effect + (includesExpired ? ' Any expired failed jobs are dismissed too.' : '');
}

/** @param {{queue: import('../types.js').Summary}} props */
export function ExpiredJobs({ queue: { name, expired_failed_jobs: expired } }) {
  if (!expired) return null;
  return html`<p class="health neutral">
    <strong>${plural(expired, 'failed job')} of ${name} expired from history unresolved.</strong> Check your framework’s own
    list, such as <code>php artisan queue:failed</code>.${' '}
    <${Act} kind="small" queue=${name} does=${() => openDialog(Resolve, { queue: name, verb: 'dismiss', expired: true })}>Dismiss expired…<//>
  </p>`;
}

/** @param {{progress: Partial<Progress>}} props */
function Skipped({ progress }) {
  const { superseded = 0, without_body: withoutBody = 0, past_deadline: late = 0, full_keys: full = [] } = progress;
  const refused = full.reduce((sum, { jobs }) => sum + jobs, 0);
  const keys = [...new Set(full.map(({ key, first_id: id }) => (key ? `“${key}”` : `that of ${id}`)))];
  const named = keys.slice(0, FULL_KEYS_SHOWN).join(', ') + (keys.length > FULL_KEYS_SHOWN ? ' and others' : '');
  return html`${superseded > 0 && html`<p><strong>${plural(superseded, 'job')} skipped:</strong> a later job does the same work.</p>`}
    ${withoutBody > 0 && html`<p><strong>${plural(withoutBody, 'job')} skipped:</strong> history has no body to send.</p>`}
    ${late > 0 && html`<p><strong>${plural(late, 'job')} skipped:</strong> ${DEADLINE_ADVICE}</p>`}
    ${refused > 0 && html`<p class="wrap"><strong>${plural(refused, 'job')} skipped:</strong> the key is full (${named}). Try again when it has room.</p>`}`;
}

/** @param {{progress: Progress, children?: import('../parts.js').Content}} props */
function Unchecked({ progress: { unchecked, unchecked_reason: reason = '' }, children }) {
  if (unchecked === 0) return null;
  return html`<div class="health warn">
    <strong>${plural(unchecked, 'job')} may have run again already.</strong> ${withCode(sentence(reason))} ${children}
  </div>`;
}

/** @param {Plan} plan */
export function Resolve(plan) {
  const [actual, setActual] = useState(/** @type {Progress | undefined} */ (undefined));
  const [force, setForce] = useState(false);
  const words = WORDS[plan.verb];
  const action = useAction({
    read: async (signal) => {
      /** @type {import('../action.js').Write} */
      const send = (method, path, options) => preview(method, path, { ...options, signal });
      let sum = NOTHING;
      for await (const page of responses(send, plan, { dry_run: true })) sum = add(sum, page);
      return sum;
    },
    submit: async (attempt, counted) => {
      // After an error, the action restarts from the beginning. It counts the skipped jobs again, so
      // their counts are reset. Resolved jobs are not selected again, so their counts are kept.
      let sum = { ...NOTHING, done: actual?.done ?? 0, superseded: actual?.superseded ?? 0 };
      setActual(sum);
      // This cursor leaves out the jobs that have failed since the user saw the count.
      for await (const page of responses(attempt.write, plan, { force, cursor: counted.start })) {
        sum = add(sum, page);
        setActual(sum);
        if (attempt.isStopped()) break;
      }
      const gone = attempt.wasLost || attempt.isStopped() ? 0 : matchesOf(counted) - matchesOf(sum);
      const details = html`${gone > 0 && html`<p><strong>${plural(gone, 'job')} skipped:</strong> already sent again, dismissed or expired since the count.</p>`}
        <${Skipped} progress=${sum} /><${Unchecked} progress=${sum}>Such jobs were not retried.<//>`;
      return { report: bulkReport(attempt, words.past, sum.done, details) };
    },
  });
  const expected = action.subject ?? NOTHING;
  const matches = matchesOf(expected);
  const total = expected.done + (force ? expected.unchecked : 0);
  const onlySupersedes = total === 0 && expected.superseded > 0;
  const first = onlySupersedes ? 'Mark as superseded' : total ? `${words.title} ${plural(total, 'job')}` : words.title;
  const label = actual && !action.isBusy ? 'Continue' : first;
  const { state = 'failed' } = plan;
  const none = plan.verb === 'resend' ? 'No match is left that can be sent again.' : 'No matching failed jobs remain.';
  return html`<${ActionDialog} action=${action} title=${`${words.title} ${state} jobs in ${plan.queue}`} label=${matches > 0 && label}
    kind=${plan.verb === 'dismiss' ? 'danger' : 'first'} disabled=${total === 0 && !onlySupersedes} canStop>
    ${plan.filter && html`<${Criteria} filter=${plan.filter} />`}
    ${plan.ids && html`<p class="quiet wrap">${plan.ids.slice(0, IDS_SHOWN).join(', ')}${plan.ids.length > IDS_SHOWN && ' and others'}</p>`}
    <p>${matches === 0 ? none : effectOf(plan)}</p>
    <${Skipped} progress=${expected} />
    <${Unchecked} progress=${expected}>
      <label class="tick">
        <input type="checkbox" checked=${force} disabled=${action.isBusy} onChange=${() => setForce(!force)} /> Retry anyway, at the risk of repeating work
      </label>
    <//>
    ${Boolean(actual?.done) && html`<${ProgressBar} done=${actual?.done} total=${total} />`}
  <//>`;
}
