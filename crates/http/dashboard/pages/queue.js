// The page of one queue or plain tube: its overview, tabs and actions.

import { at, get } from '../api.js';
import { Act, openDialog } from '../dialog.js';
import { BriefError, brief } from '../errors.js';
import { useLive } from '../live.js';
import { Empty, Fault, Moment, Tile, withCode } from '../parts.js';
import { route, to } from '../route.js';
import { bytes, count, pauseLeft, span } from '../text.js';
import { html, useRef } from '../ui.js';
import { ConsumerLine } from './consumer.js';
import { FailedJobsPage } from './failed_jobs.js';
import { History, Totals } from './history.js';
import { KeysPage } from './keys.js';
import { MessagePage } from './message.js';
import { MessagesPage } from './messages.js';
import { JobNames } from './names.js';
import { PauseButton } from './pause.js';
import { Percentiles } from './percentiles.js';
import { SearchPage } from './search.js';
import { Send } from './send.js';
import { Plain, SettingsPage } from './settings_form.js';
import {
  StatusTag,
  backlog,
  deadLetters,
  isSettled,
  longestWait,
  showsDeadLetters,
  showsFailedJobs,
  tone,
  workerCount,
} from './status.js';
import { WorkersPage } from './workers.js';

/** @typedef {import('../types.js').Stats} Stats */
/** @typedef {import('../types.js').Queue} Queue */

/** @param {{name: string, rest: string[], cluster?: import('../types.js').Cluster}} props */
export function QueuePage({ name, rest, cluster }) {
  const { data, problem, again } = useLive(
    (stop) => /** @type {Promise<Stats>} */ (get(at`/queues/${name}/stats`, { signal: stop })),
    name,
  );
  const [page = '', id] = rest;
  const tab = (/** @type {string} */ its, /** @type {string} */ text, query = {}) =>
    html`<a href=${to(['queues', name, ...(its ? [its] : [])], query)} aria-current=${page === its ? 'page' : undefined}>${text}</a>`;
  const queue = data?.queue;
  const firstState = queue?.failed_jobs ? 'failed' : queue && deadLetters(queue) ? 'dead' : 'ready';
  const isPlain = queue?.managed === false;
  const FailedPage = isPlain ? Plain : FailedJobsPage;
  const ListPage = route.value.query.get('state') === 'failed' ? FailedPage : MessagesPage;
  const wasPlain = useRef(false);
  const unsavedSettings = useRef(undefined);
  if (queue) wasPlain.current = isPlain;
  const isGone = ['queue_not_found', 'name'].includes(problem?.code ?? '');
  // The page of a finished job does not refresh, but its history is deleted with the queue.
  const messageKey = `${id} ${isGone && !wasPlain.current}`;
  return html`<p class="way"><a href=${to(['queues'])}>Queues</a></p>
    <${Heading} name=${name} queue=${queue} />
    ${
      !isGone &&
      html`<nav class="tabs" aria-label=${name}>
        ${tab('', 'Overview')}${tab('messages', 'Jobs', { state: firstState })}${tab('search', 'Search')}
        ${tab('workers', 'Workers')}${queue?.managed && tab('keys', 'Keys')}${tab('settings', 'Settings')}
      </nav>`
    }
    ${
      isGone && wasPlain.current
        ? html`<${Empty}>This plain tube has no jobs left. It reappears with its next job.<//>`
        : html`<${Fault} problem=${problem} again=${again} />`
    }
    ${page === 'messages' && id && html`<${MessagePage} key=${messageKey} name=${name} id=${id} cluster=${cluster} />`}
    ${
      !problem?.isRefusal &&
      html`${page === 'messages' && !id && (queue || problem) && html`<${ListPage} name=${name} cluster=${cluster} queue=${queue} />`}
        ${page === 'search' && html`<${SearchPage} name=${name} isPlain=${isPlain} cluster=${cluster} />`}
        ${page === 'workers' && html`<${WorkersPage} queue=${name} />`}
        ${page === 'keys' && queue && (queue.managed ? html`<${KeysPage} queue=${queue} />` : html`<${Plain} name=${name} />`)}
        ${page === 'settings' && queue && html`<${SettingsPage} queue=${queue} unsaved=${unsavedSettings} />`}
        ${page === '' && data && html`<${Overview} stats=${data} />`}`
    }`;
}

/** @param {{name: string, queue?: Queue}} props */
function Heading({ name, queue }) {
  const isPaused = Boolean(queue?.pause_left_s);
  return html`<div class="title">
      <h1>${name}</h1>
      ${queue && !queue.managed && html`<span class="tag" title="A plain beanstalkd tube, without a queue policy">tube</span>`}
      ${queue && isPaused && html`<span class="tag warn">${pauseLeft(queue.pause_left_s)}</span>`}
      <${StatusTag} status=${queue?.status} />
      ${queue?.settings?.closed && queue.status?.code !== 'closed' && html`<span class="tag warn">closed</span>`}
      ${
        queue &&
        html`<span class="buttons">
        <${Act} needs="produce" does=${() => openDialog(Send, { name })}>Send a job<//>
        <${PauseButton} queue=${queue} />
      </span>`
      }
    </div>`;
}

/** @param {{stats: Stats}} props */
function Overview({ stats: { queue, totals, per_minute: rates, wait, run } }) {
  const { name, settings, status, last_failure: last } = queue;
  const inState = (/** @type {string} */ state) => to(['queues', name, 'messages'], { state });
  const dead = deadLetters(queue);
  const facts = html`<dl>
    <dt>Total body size</dt><dd>${bytes(queue.bytes)}</dd>
  </dl>`;
  const lost = (/** @type {'dropped' | 'expired'} */ state, /** @type {string} */ hint) =>
    Boolean(totals?.[state]) &&
    html`<${Tile} label=${`${state} since creation`} value=${count(totals?.[state])} tone="bad" hint=${hint} href=${settings?.history_s && to(['queues', name, 'search'], { state })} />`;
  const keysLink = status?.flooding_key && html` <a href=${to(['queues', name, 'keys'])}>Show keys</a>`;
  return html`${status && html`<p class=${`health ${tone(status)}`}>${withCode(brief(status.detail, Infinity))}${keysLink}</p>`}
    <ul class="tiles">
      ${lost('dropped', 'Discarded after their last failure, since the queue was created')}
      ${lost('expired', 'Discarded by retention, since the queue was created')}
      <${Tile} label="ready to run" value=${count(backlog(queue))} href=${inState('ready')} hint="Waiting for a worker" />
      <${Tile} label="workers now" value=${workerCount(queue)} hint="Waiting, polling or working, on all nodes" />
      <${Tile} label="longest wait now" value=${span(longestWait(queue))} hint="How long a ready job has been waiting" />
      <${Tile} label="delayed now" value=${count(queue.delayed)} href=${inState('delayed')} hint="Scheduled for later delivery" />
      <${Tile} label="running now" value=${count(queue.in_flight)} href=${inState('in_flight')} hint="Being processed by workers" />
      ${showsFailedJobs(queue) && html`<${Tile} label="failed jobs" value=${count(queue.failed_jobs)} href=${inState('failed')} tone=${queue.failed_jobs ? 'bad' : ''} hint="Given up by their framework, and not yet retried or dismissed" />`}
      ${Boolean(queue.expired_failed_jobs) && html`<${Tile} label="expired failed jobs" value=${count(queue.expired_failed_jobs)} href=${inState('failed')} />`}
      ${showsDeadLetters(queue) && html`<${Tile} label="dead letters now" value=${count(dead)} href=${inState('dead')} tone=${dead ? 'warn' : ''} hint="Buried, or in a dead-letter queue" />`}
    </ul>
    ${
      last &&
      html`<p class=${isSettled(queue) ? 'wrap settled' : 'wrap'}>Latest failure: <a href=${to(['queues', name, 'messages', last.message_id])}>${last.message_id}</a>,${' '}
      <${Moment} at=${last.at} /> <${BriefError} error=${last.error} /></p>`
    }
    <${ConsumerLine} queue=${queue} />
    ${
      settings?.dead_letter_queue &&
      html`<p>${settings.max_retries === null ? 'There is no retry limit, so only jobs that a worker rejects' : 'Jobs that exhaust their retries'} move to <a href=${to(['queues', settings.dead_letter_queue])}>${settings.dead_letter_queue}</a>.${' '}
      <a href=${inState('dead')}>View dead letters</a></p>`
    }
    <${JobNames} key=${queue.managed} queues=${[name]} />
    <${History} name=${name} isPlain=${!queue.managed} />
    ${
      queue.managed && totals
        ? html`<div class="panels block"><${Totals} totals=${totals} rates=${rates} /><div><${Percentiles} wait=${wait} run=${run} />${facts}</div></div>`
        : html`${facts}<${Plain} name=${name} />`
    }`;
}
