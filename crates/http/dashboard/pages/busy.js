// The in-flight messages of all queues and tubes, longest-running first.

import { get } from '../api.js';
import { BriefError } from '../errors.js';
import { useLive } from '../live.js';
import { setbacks } from '../outcomes.js';
import { Empty, Fault, Missing } from '../parts.js';
import { route, to } from '../route.js';
import { count, span } from '../text.js';
import { html } from '../ui.js';
import { Name, Since, Tags } from './messages.js';
import { holder } from './worker.js';
import { WorkersPage } from './workers.js';

const SHOWN = 100;

/** @param {{cluster?: import('../types.js').Cluster}} props */
export function BusyPage({ cluster }) {
  const isWorkers = route.value.path[1] === 'workers';
  return html`<h1>Running</h1>
    <nav class="tabs" aria-label="Running">
      <a href=${to(['busy'])} aria-current=${isWorkers ? undefined : 'page'}>Jobs</a>
      <a href=${to(['busy', 'workers'])} aria-current=${isWorkers ? 'page' : undefined}>Workers</a>
    </nav>
    ${isWorkers ? html`<${WorkersPage} />` : html`<${InFlight} cluster=${cluster} />`}`;
}

/** @param {{cluster?: import('../types.js').Cluster}} props */
function InFlight({ cluster }) {
  const { data, problem, again } = useLive(
    (stop) =>
      /** @type {Promise<import('../types.js').InFlight>} */ (get(`/in-flight?limit=${SHOWN}`, { signal: stop })),
    'in-flight',
  );
  const messages = data?.messages ?? [];
  return html`<p>Jobs that workers are processing, longest-running first. A job that times out returns to its queue.</p>
    <${Fault} problem=${problem} again=${again} />
    <${Missing} shards=${data?.silent_groups} />
    ${data && messages.length === 0 && html`<${Empty}>No jobs are running. <a href=${to(['queues'], { sort: 'oldest' })}>Show the oldest backlogs</a><//>`}
    ${
      messages.length > 0 &&
      html`<table class="list busy">
      <thead>
        <tr>
          <th scope="col">Job</th><th scope="col">Queue</th><th scope="col">Worker</th>
          <th scope="col" class="number">Duration</th><th scope="col" class="number">Time left</th><th scope="col">Earlier attempts</th>
        </tr>
      </thead>
      <tbody>
        ${messages.map((message) => {
          const { id, queue = '', failures, error } = message;
          return html`<tr key=${id}>
            <th scope="row"><${Name} message=${message} /><a href=${to(['queues', queue, 'messages', id])}>${id}</a> <${Tags} name=${queue} state="in_flight" message=${message} />
              ${message.arguments_summary && html`<code class="body">${message.arguments_summary}</code>`}</th>
            <td><span class="before">in </span><a href=${to(['queues', queue])}>${queue}</a></td>
            <td class="wrap"><span class="before">held by </span>${holder(message, cluster)}</td>
            <td class="number"><span class="before">for </span><${Since} message=${message} /></td>
            <td class="number" data-label="left">${span((message.lease_ends_in_ms ?? 0) / 1_000)}</td>
            <td class=${failures ? '' : 'nothing'}>${setbacks(message) || 'none'} <${BriefError} error=${error} /></td>
          </tr>`;
        })}
      </tbody>
    </table>`
    }
    ${messages.length === SHOWN && html`<p class="pages">Showing the first ${count(SHOWN)}${data?.more && ' among the oldest 100,000'}.</p>`}`;
}
