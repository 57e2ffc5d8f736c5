// One message, live or finished: its state, its timeline and its body.

import { at, get, now } from '../api.js';
import { Act, openDialog } from '../dialog.js';
import { FullError } from '../errors.js';
import { useLive } from '../live.js';
import { isDeadLetter, isUnresolved } from '../outcomes.js';
import { Fault, Moment } from '../parts.js';
import { route, to } from '../route.js';
import { bytes, capitalize, count } from '../text.js';
import { html, useRef } from '../ui.js';
import { Arguments } from './arguments.js';
import { Body } from './body.js';
import { Change } from './change.js';
import { StateDetails, LABELS, SHORTCUTS, StateTag, Tags, verbs } from './messages.js';
import { Resend } from './resend.js';
import { DEADLINE_ADVICE, Resolve } from './resolve.js';
import { SendCopy } from './send.js';
import { TimelineTable } from './timeline.js';
import { listLink } from './triage.js';

/** @typedef {import('../types.js').Message} Message */
/** @typedef {import('../types.js').Timeline} Timeline */
/** @typedef {import('../types.js').Cluster} Cluster */

/** @type {Record<import('./change.js').Verb, string>} */
const KINDS = { retry: 'first', redrive: 'first', move: '', delete: 'minor' };

/** A worker reports a failure after it has deleted the job, usually within this time. */
const REPORT_MS = 30_000;

/** The outcomes that count as a failed attempt, unless the job was only postponed. */
const FAILED_OUTCOMES = ['failed', 'timed_out', 'disconnected'];

/** @param {Message} message */
function canChange(message) {
  const { finished } = message;
  return (
    !finished || Boolean(finished.moved_to) || isUnresolved(message) || now() - Date.parse(finished.at) < REPORT_MS
  );
}

/**
 * On the page of its source queue, a message in a dead-letter queue is a dead letter of that source.
 * @param {Message} message
 * @param {string} [name]
 * @returns {Message}
 */
const seenFrom = (message, name) =>
  name && message.queue !== name && message.died?.queue === name ? { ...message, queue: name, state: 'dead' } : message;

/** For an ID without a queue. @param {{id: string, cluster?: Cluster}} props */
export function MessageByIdPage({ id, cluster }) {
  return html`<p class="way"><a href=${to(['queues'])}>Queues</a></p>
    <div class="title"><h1>Job</h1></div>
    <${MessagePage} id=${id} cluster=${cluster} />`;
}

/** @param {{name?: string, id: string, cluster?: Cluster}} props */
export function MessagePage({ name, id, cluster }) {
  // Without history, a message leaves no trace when it finishes.
  const last = useRef(/** @type {Message | undefined} */ (undefined));
  const isFinal = last.current !== undefined && !canChange(last.current);
  const { data, problem, again } = useLive(
    async (stop) => {
      /** @type {Timeline} */
      const timeline = await get(at`/messages/${id}`, { signal: stop, bodies: 2 });
      last.current = timeline.message ?? last.current;
      return timeline;
    },
    `${name}/${id}`,
    { hold: isFinal },
  );
  if (!data) return html`<${Fault} problem=${problem} again=${again} />`;
  const message = last.current && seenFrom(last.current, name);
  const queue = message?.queue ?? '';
  const state = data.status === 'live' ? message?.state : undefined;
  const isFailedJob = Boolean(message?.finished?.failed);
  // Resending does not check whether the job has run again since. It is therefore not offered for a
  // job that its framework may have retried.
  const canResend = message?.finished?.has_body && !isFailedJob && !message.finished.retried_as_copy;
  const list = listLink(name ?? queue, isFailedJob ? 'failed' : message?.state);
  const listName = route.value.query.has('from')
    ? 'Search results'
    : isFailedJob
      ? 'Failed jobs'
      : message && isDeadLetter(message)
        ? 'Dead letters'
        : 'Jobs';
  const plan = (/** @type {import('./change.js').Verb} */ verb) => {
    const next = verb === 'retry' ? undefined : listLink(name ?? queue, state);
    if (message && state)
      openDialog(Change, { queue, verb, state, chosen: [message], filter: new URLSearchParams(), next });
  };
  const resolve = (/** @type {import('./resolve.js').Verb} */ verb) =>
    openDialog(Resolve, { queue, verb, ids: [data.id] });
  const job = { name: queue, id: data.id };
  return html`${name && (state || isFailedJob || route.value.query.size > 0) && html`<p class="way"><a href=${list} aria-keyshortcuts="u">${listName}</a></p>`}
    <div class="title">
      <h2>${message?.name && `${message.name} `}${data.id}</h2>
      ${data.status === 'gap' ? html`<span class="tag warn">outcome unknown</span>` : html`<${StateTag} message=${message} />`}
      ${
        message &&
        html`<span class="buttons">
        <${Act} queue=${queue} does=${() => openDialog(SendCopy, job)}>Edit and send…<//>
        ${
          isUnresolved(message) &&
          html`<${Act} kind="first" queue=${queue} disabled=${message.past_deadline} shortcut="r" does=${() => resolve('retry')}>Retry…<//>
          <${Act} kind="minor" queue=${queue} shortcut="d" does=${() => resolve('dismiss')}>Dismiss…<//>`
        }
        ${canResend && html`<${Act} queue=${queue} disabled=${message.past_deadline} shortcut="r" does=${() => openDialog(Resend, job)}>Send again…<//>`}
        ${state && verbs(state, [message]).map((verb) => html`<${Act} kind=${KINDS[verb]} queue=${queue} shortcut=${SHORTCUTS[verb]} does=${() => plan(verb)}>${LABELS[verb]}<//>`)}
      </span>`
      }
    </div>
    <${Fault} problem=${problem} again=${again} />
    ${
      data.status === 'gap' &&
      html`<p class="health warn" role="status">${data.message ? data.summary : capitalize(data.summary)}.${message && ' Its last known state is shown.'}</p>`
    }
    ${message?.past_deadline && (canResend || isUnresolved(message)) && html`<p class="quiet">This job cannot be sent again from here. ${DEADLINE_ADVICE}</p>`}
    ${message && html`<${Facts} message=${message} timeline=${data} name=${name} cluster=${cluster} />`}
    ${message?.finished && html`<${Copies} key=${message.finished.resolution} isRetry=${isFailedJob} queue=${queue} id=${data.id} />`}
    ${message?.arguments && html`<${Arguments} text=${message.arguments} />`}
    <${TimelineTable} timeline=${data} cluster=${cluster} />
    ${
      message?.finished?.has_body === false
        ? html`<p class="quiet">History did not keep the body (${bytes(message.body_bytes)}).</p>`
        : message && html`<${Body} message=${message} />`
    }`;
}

/** The copies that were sent of a finished message. @param {{queue: string, id: string, isRetry: boolean}} props */
function Copies({ queue, id, isRetry }) {
  const { data } = useLive(
    (stop) =>
      /** @type {Promise<import('../types.js').Messages>} */ (
        get(at`/queues/${queue}/search?label.resent_from=${id}`, { signal: stop, bodies: 3 })
      ),
    id,
    { every: 15_000 },
  );
  if (!data?.messages.length) return null;
  const copies = data.messages.map(
    (copy) =>
      html` <a href=${to(['queues', queue, 'messages', copy.id])}>${copy.id}</a> <${StateTag} message=${copy} />`,
  );
  return html`<p class=${isRetry ? 'health' : 'health warn'}>${isRetry ? 'Retried' : 'Already sent again'} as${copies}</p>`;
}

/** @param {{message: Message, timeline: Timeline, name?: string, cluster?: Cluster}} props */
function Facts({ message, timeline: { attempts, missing_attempts: missing }, name, cluster }) {
  const { queue = '', state, died, failures_left: left } = message;
  const { traceparent: trace, ...labels } = message.labels ?? {};
  const isDead = isDeadLetter(message);
  const error = message.error && (attempts.findLast((attempt) => attempt.error)?.full_error ?? message.error);
  // Prefer to count failures from the recorded attempts. `message.failures` includes postponements,
  // and lacks the last attempt of a failed job.
  const isRecorded = missing === 0 && attempts.length > 0;
  const postponed = attempts.filter((attempt) => attempt.postponed).length;
  const failed = attempts.filter(
    (attempt) => FAILED_OUTCOMES.includes(attempt.outcome) || (attempt.outcome === 'buried' && attempt.error),
  );
  const recorded = failed.length - postponed;
  const mayIncludePostponed = !isRecorded && left === undefined && !died && message.failures > 0;
  const counted = isDead && died ? died.failures : Math.max(message.failures, Number(isDead && Boolean(error)));
  return html`<dl>
    ${queue !== name && html`<dt>Queue</dt><dd><a href=${to(['queues', queue])}>${queue}</a></dd>`}
    <dt>Status</dt><dd><${StateDetails} message=${{ ...message, error: undefined }} cluster=${cluster} /></dd>
    ${error && html`<dt>Last error</dt><dd class=${message.finished?.resolution && 'settled'}><${FullError} error=${error} open /></dd>`}
    <dt>Sent</dt><dd><${Moment} at=${message.sent_at} /></dd>
    <dt>Deliveries</dt><dd>${count(message.attempt)}</dd>
    <dt>${mayIncludePostponed ? 'Failed or postponed' : 'Failed attempts'}</dt>
    <dd>${count(isRecorded ? recorded : counted)}${left !== undefined && !isDead && ` (retries left: ${count(left)})`}</dd>
    ${postponed > 0 && html`<dt>Postponed</dt><dd>${count(postponed)}</dd>`}
    <dt>Priority</dt><dd>${count(message.priority)}</dd>
    ${(message.key || Object.keys(labels).length > 0) && html`<dt>Key and labels</dt><dd><${Tags} name=${queue} state=${state} message=${message} /></dd>`}
    ${trace && html`<dt>Trace</dt><dd><a href=${to(['queues', queue, 'search'], { 'label.traceparent': trace })}><code>${trace}</code></a></dd>`}
    ${
      message.attributes &&
      html`<dt>SQS attributes</dt>
    <dd>${Object.entries(message.attributes).map(([key, { type, value }]) => html`<div>${key} (${type}): <code title=${value}>${value.length > 200 ? `${value.slice(0, 200)}…` : value}</code></div>`)}</dd>`
    }
    ${died && html`<dt>Source queue</dt><dd><a href=${to(['queues', died.queue])}>${died.queue}</a>, <${Moment} at=${died.at} /></dd>`}
  </dl>`;
}
