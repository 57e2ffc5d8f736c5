// The dead letters or failed jobs of a queue, counted by the cause of their last error.

import { at, get } from '../api.js';
import { Act } from '../dialog.js';
import { useLive } from '../live.js';
import { Fault, Moment } from '../parts.js';
import { to } from '../route.js';
import { useShowMore } from '../some.js';
import { capitalize, count } from '../text.js';
import { html } from '../ui.js';

/** The actions offered for each state. Dead letters are `ready` in a dead-letter queue. */
const VERBS = { dead: ['retry', 'move', 'delete'], ready: ['redrive', 'move', 'delete'], failed: ['retry', 'dismiss'] };

/** Counting reads every message, so it is repeated less often than other requests. */
const REFRESH_MS = 15_000;
const LONG_LIST_REFRESH_MS = 60_000;
const LONG_LIST_JOBS = 10_000;

const NAMES_SHOWN = 5;

/** On a phone, more causes would push the list of jobs off the first screen. */
const CAUSES_SHOWN = matchMedia('(max-width: 700px)').matches ? 2 : 5;

/**
 * @param {object} props
 * @param {string} props.name
 * @param {keyof typeof VERBS} props.state
 * @param {number} [props.total] The number of messages.
 * @param {(verb: string, filter: Record<string, string>) => void} props.act
 * @param {boolean} [props.isNested] Whether to omit the heading, because the parent shows one.
 */
export function Causes({ name, state, total = 0, act, isNested }) {
  const isFailed = state === 'failed';
  const path = isFailed ? at`/queues/${name}/failed-jobs/causes` : at`/queues/${name}/causes?state=${state}`;
  /** @type {(signal: AbortSignal) => Promise<import('../types.js').Causes>} */
  const load = (signal) => get(path, { signal });
  const every = total > LONG_LIST_JOBS ? LONG_LIST_REFRESH_MS : REFRESH_MS;
  const { data, problem, again } = useLive(load, path, { every });
  const [causes, more] = useShowMore(data?.causes ?? [], CAUSES_SHOWN);
  if (!data?.causes.length) return problem?.status !== 404 && html`<${Fault} problem=${problem} again=${again} />`;
  const link = (/** @type {Record<string, string>} */ filter) =>
    to(['queues', name, 'messages'], { state: isFailed ? 'failed' : 'dead', ...filter });
  const item = (/** @type {typeof causes[0]} */ row) => {
    const { cause, count: messages, last_seen_at: lastSeen } = row;
    const names = Object.entries(row.names ?? {}).sort((a, b) => b[1] - a[1]);
    const onlyName = names.find(([, part]) => part === messages)?.[0];
    const filter = { cause, ...(onlyName && { name: onlyName }) };
    const nameLinks = names
      .slice(0, NAMES_SHOWN)
      .map(([job, part], i) => html`${i > 0 && ', '}<a href=${link({ cause, name: job })}>${job} (${count(part)})</a>`);
    return html`<li key=${cause}>
      <strong>${count(messages)}${data.at_least && '+'}</strong>
      <div>
        <a href=${link(filter)} title=${row.example_error}>${onlyName && html`<span class="job">${onlyName}</span> `}${cause}</a>
        ${!onlyName && html`<small>${nameLinks}${names.length > NAMES_SHOWN && ', …'}</small>`}
      </div>
      ${lastSeen && html`<small>last seen <${Moment} at=${lastSeen} />${data.at_least && ' or later'}</small>`}
      <span class="buttons">
        ${VERBS[state].map((verb, i) => html`<${Act} kind=${i ? 'small minor' : 'small'} queue=${name} does=${() => act(verb, filter)}>${capitalize(verb)} these<//>`)}
      </span>
    </li>`;
  };
  return html`<section class="causes" aria-label=${isNested ? undefined : 'Causes'}>
    ${!isNested && html`<h2>Causes</h2>`}
    <ul>${causes.map(item)}</ul>
    ${more || (data.other > 0 && html`<small>${count(data.other)} more with other causes.</small>`)}
    ${data.at_least && html` <small>Not all were counted, so these numbers are lower bounds.</small>`}
  </section>`;
}
