// The workers that hold, await or poll for messages, of one queue or of all.

import { get } from '../api.js';
import { useLive } from '../live.js';
import { Empty, Fault, Missing, dateTime } from '../parts.js';
import { to } from '../route.js';
import { DASH, count, millis } from '../text.js';
import { html } from '../ui.js';
import { workerName } from './worker.js';

const MESSAGES_SHOWN = 3;

const PROTOCOLS = {
  beanstalk: 'beanstalkd',
  http: 'HTTP',
  websocket: 'WebSocket',
  webhook: 'webhook',
  sqs: 'SQS',
  unknown: DASH,
};

/** @param {{queue?: string}} props */
export function WorkersPage({ queue }) {
  const path = queue ? `/workers?${new URLSearchParams({ queue })}` : '/workers';
  const { data, problem, again } = useLive(
    (stop) => /** @type {Promise<import('../types.js').Workers>} */ (get(path, { signal: stop })),
    path,
  );
  const workers = data?.workers ?? [];
  return html`<p>Workers that hold, await or poll for jobs, longest-running first.</p>
    <${Fault} problem=${problem} again=${again} />
    <${Missing} shards=${data?.silent_groups} />
    ${data && workers.length === 0 && !data.more && !data.silent_groups?.length && html`<${Empty}>No worker holds, awaits or polls for a job.<//>`}
    ${
      workers.length > 0 &&
      html`<table class="list">
      <thead>
        <tr>
          <th scope="col">Worker</th><th scope="col">Protocol</th><th scope="col">Queues</th>
          <th scope="col" class="number">Waiting</th><th scope="col" class="number">Polling</th>
          <th scope="col" class="number">Running</th><th scope="col">Holds</th>
        </tr>
      </thead>
      <tbody>${workers.map((active) => html`<${Row} key=${JSON.stringify([active.worker, active.disconnected])} active=${active} />`)}</tbody>
    </table>`
    }
    ${data?.more && html`<p class="pages">The list is incomplete.${!queue && ' Open a queue to list only its workers.'}</p>`}`;
}

/** @param {{active: import('../types.js').ActiveWorker}} props */
function Row({ active: { worker, disconnected, queues, waiting, polling, in_flight: inFlight, messages } }) {
  const shown = messages.slice(0, MESSAGES_SHOWN);
  return html`<tr>
    <th scope="row">${workerName(worker)}${worker.token && html`<span class="tag">token ${worker.token}</span>`}${disconnected && html`<span class="tag">disconnected</span>`}</th>
    <td>${PROTOCOLS[worker.protocol] ?? worker.protocol}</td>
    <td class="wrap">${queues.map((name, i) => html`${i > 0 && ', '}<a href=${to(['queues', name])}>${name}</a>`)}</td>
    <td class="number" data-label="waiting" title="Connections that wait for a job">${count(waiting)}</td>
    <td class="number" data-label="polling" title="Connections that have polled in the last minute">${count(polling)}</td>
    <td class="number" data-label="running">${count(inFlight)}</td>
    <td class=${inFlight ? '' : 'nothing'}>
      ${shown.map(
        ({ id, queue, since, running_ms: running, returns_in_ms: returnsIn }) => html`<div key=${id}>
          <a href=${to(['queues', queue, 'messages', id])}>${id}</a> for <time datetime=${since} title=${dateTime(since)}>${millis(running)}</time>${returnsIn !== undefined && `, returns in ${millis(returnsIn)}`}
        </div>`,
      )}
      ${inFlight > shown.length && html`<small>and ${count(inFlight - shown.length)} more</small>`}
    </td>
  </tr>`;
}
