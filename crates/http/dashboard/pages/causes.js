// The dead letters or failed jobs of a queue, counted by the cause of their last error.

import { request, at } from '../api.js';
import { useLive } from '../live.js';
import { Act, Fault } from '../parts.js';
import { to } from '../route.js';
import { useShowMore } from '../some.js';
import { capitalize, count } from '../text.js';
import { html, useEffect, useRef } from '../ui.js';

/** The actions offered for each state. Dead letters are `ready` in a dead-letter queue. */
const VERBS = { dead: ['retry', 'move', 'delete'], ready: ['redrive', 'move', 'delete'], failed: ['retry', 'dismiss'] };

/** Counting reads every message, so it is repeated less often than other requests. */
const REFRESH_MS = 15_000;

/**
 * @param {object} props
 * @param {string} props.name
 * @param {keyof VERBS} props.state
 * @param {number} [props.total] The number of messages. Causes are not reloaded until it changes.
 * @param {number} props.changes The number of user actions so far. Each one triggers a reload.
 * @param {(verb: string, filter: Record<string, string>) => void} props.act
 * @param {boolean} [props.isNested] Whether to omit the heading, because the parent shows one.
 */
export function Causes({ name, state, total, changes, act, isNested }) {
  const isFailed = state === 'failed';
  const path = isFailed ? at`/queues/${name}/failed-jobs/causes` : at`/queues/${name}/causes?state=${state}`;
  const counted = useRef(-1);
  const load = async (/** @type {AbortSignal} */ signal) => {
    const found = /** @type {import('../types.js').Causes} */ (await request('GET', path, { signal }));
    counted.current = found.at_least
      ? (total ?? -1)
      : found.causes.reduce((sum, cause) => sum + cause.count, found.other);
    return found;
  };
  const { data, problem, again } = useLive(load, path, { every: REFRESH_MS, hold: counted.current === total });
  useEffect(() => void (changes && again()), [changes]);
  const rows = (data?.causes ?? []).flatMap((row) =>
    row.names ? Object.entries(row.names).map(([job, part]) => ({ ...row, job, count: part })) : { ...row, job: '' },
  );
  const [causes, more] = useShowMore(
    rows.sort((a, b) => b.count - a.count),
    5,
  );
  if (!data?.causes.length) return problem?.status !== 404 && html`<${Fault} problem=${problem} again=${again} />`;
  const item = (/** @type {typeof rows[0]} */ { cause, job, count: messages, example_error: example }) => {
    const filter = { cause, ...(job && { name: job }) };
    return html`<li key=${`${cause} ${job}`}>
      <strong>${count(messages)}${data.at_least && '+'}</strong>
      <a href=${to(['queues', name, 'messages'], { state: isFailed ? 'failed' : 'dead', ...filter })} title=${example}>
        ${job && html`<span class="job">${job}</span> `}${cause}
      </a>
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
