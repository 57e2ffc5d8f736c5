// The confirmation dialog for bulk actions. An action never affects messages that arrive after the selection was made.

import { request, at, problemOf } from '../api.js';
import { useLive } from '../live.js';
import { failedAttempts, succeeded } from '../outcomes.js';
import { Dialog, Fault, Field, dateTime } from '../parts.js';
import { bytes, count, plural, span } from '../text.js';
import { html, useEffect, useRef, useState } from '../ui.js';
import { preview } from './body.js';
import { checkDestination } from './destination.js';

/** @typedef {'retry' | 'redrive' | 'move' | 'delete'} Verb */
/** @typedef {import('../types.js').Message} Message */
/** @typedef {import('../types.js').Selection} Selection */

/**
 * @typedef {object} Plan
 * @property {string} queue
 * @property {Verb} verb
 * @property {import('../types.js').State} state
 * @property {Message[]} [chosen] The selected messages. The default is all messages in `state` that match `filter`.
 * @property {URLSearchParams} filter
 */

/** @type {Record<Verb, {title: string, past: string}>} */
const WORDS = {
  retry: { title: 'Retry', past: 'Retried' },
  redrive: { title: 'Redrive', past: 'Redrove' },
  move: { title: 'Move', past: 'Moved' },
  delete: { title: 'Delete', past: 'Deleted' },
};

/** @param {Plan} plan */
function consequence({ verb, state }) {
  if (verb === 'move') return 'The jobs are appended to another queue or tube. There is no automatic undo.';
  if (verb === 'redrive')
    return 'Dead letters return to their source queues with their failure counts reset. Other jobs stay here.';
  if (verb === 'retry') {
    return state === 'dead'
      ? 'The jobs become ready with their failure counts reset, including those in the dead-letter queue.'
      : 'The jobs become ready immediately, with their failure counts reset.';
  }
  if (state === 'in_flight')
    return 'Workers are not interrupted, but jobs that fail will not be retried. This cannot be undone.';
  return 'The jobs will not be delivered. This cannot be undone.';
}

/** Converts the filter of a URL to that of a request body. @param {Record<string, string>} filter */
export const filterJson = ({ older_s: older, ...rest }) =>
  older === undefined ? rest : { ...rest, older_s: Number(older) };

/** @param {Plan} plan */
async function select({ queue, state, filter }) {
  const json = filter.size ? { state, filter: filterJson(Object.fromEntries(filter)) } : { state, all: true };
  return /** @type {Promise<Selection>} */ (request('POST', at`/queues/${queue}/selections`, { json, bodies: 3 }));
}

/** @type {Record<string, string>} */
const CRITERIA = {
  name: 'Name',
  text: 'Body contains',
  state: 'State',
  cause: 'Cause',
  error: 'Error contains',
  key: 'Key',
  reason: 'Reason',
  older_s: 'Older than',
  since: 'Since',
  until: 'Until',
};

/** @param {string} field @param {string} value */
function describeCriterion(field, value) {
  if (field === 'older_s') return span(Number(value));
  const isTime = ['since', 'until'].includes(field) && !Number.isNaN(Date.parse(value));
  return isTime ? dateTime(value) : value;
}

/** Names the filter that selects the messages. @param {{filter: URLSearchParams}} props */
export function Criteria({ filter }) {
  if (filter.size === 0) return null;
  const row = (/** @type {[string, string]} */ [field, value]) =>
    html`<dt>${CRITERIA[field] ?? field.replace('label.', 'Label ')}</dt><dd>${describeCriterion(field, value)}</dd>`;
  return html`<dl>${[...filter].map(row)}</dl>`;
}

/** @typedef {import('../types.js').Stats} Stats */

/** @param {string} queue @returns {Promise<Stats>} */
const stats = (queue, /** @type {AbortSignal | undefined} */ stop = undefined) =>
  request('GET', at`/queues/${queue}/stats`, { signal: stop });

/**
 * Shows how many messages have completed or failed since a retry.
 * @param {{queue: string, before: Stats}} props
 */
function Outcome({ queue, before }) {
  const { data } = useLive((stop) => stats(queue, stop), queue);
  if (!data?.totals || !before.totals) return null;
  const done = Math.max(0, succeeded(data.totals) - succeeded(before.totals));
  const failed = Math.max(0, failedAttempts(data.totals) - failedAttempts(before.totals));
  const { ready, delayed, in_flight: held } = data.queue;
  return html`<p>Since the retry, ${queue} has finished ${plural(done, 'job')} with${' '}
    <strong>${plural(failed, 'failed attempt')}</strong>. Remaining: ${count(ready + delayed + held)}.</p>`;
}

/** @param {{plan: Plan, closed: (isChanged: boolean) => void}} props `isChanged` is false after a cancellation. */
export function Change({ plan, closed }) {
  const { queue, verb, state, chosen } = plan;
  const [selection, setSelection] = useState(
    /** @type {Selection | undefined} */ (
      chosen && { selection: '', count: chosen.length, sample: chosen.slice(0, 5) }
    ),
  );
  const [problem, setProblem] = useState(/** @type {import('../api.js').Problem | undefined} */ (undefined));
  const [step, setStep] = useState(/** @type {'asks' | 'works' | 'over'} */ ('asks'));
  const [done, setDone] = useState(0);
  const [typed, setTyped] = useState('');
  const [to, setTo] = useState('');
  const [checked, setChecked] = useState({ to: '', warning: '' });
  const isWarned = checked.to === to && checked.warning !== '';
  const [before, setBefore] = useState(/** @type {Stats | undefined} */ (undefined));
  const isStopped = useRef(false);
  const close = () => closed(step === 'over' || done > 0 || selection?.count === 0);
  useEffect(() => {
    if (!chosen) select(plan).then(setSelection, (error) => setProblem(problemOf(error)));
  }, []);
  const words = WORDS[verb];
  const all = selection && `${selection.at_least ? 'at least ' : ''}${plural(selection.count, 'job')}`;

  const execute = async (/** @type {Event} */ event) => {
    event.preventDefault();
    if (!selection) return;
    setStep('works');
    setProblem(undefined);
    isStopped.current = false;
    const action = {
      action: verb,
      ...(verb === 'move' && { to }),
      ...(verb === 'delete' && state === 'in_flight' && { in_flight: true }),
    };
    const target = chosen ? { ids: chosen.map((message) => message.id) } : { selection: selection.selection };
    try {
      if (verb === 'move' && checked.to !== to) {
        const warning = await checkDestination(to);
        setChecked({ to, warning });
        if (warning || isStopped.current) {
          setStep('asks');
          return;
        }
      }
      if (verb === 'retry' && !before) setBefore(await stats(queue));
      for (let rest = target, sum = done; ; ) {
        const result = await request('POST', at`/queues/${queue}/actions`, { json: { ...action, ...rest } });
        sum += result.done;
        setDone(sum);
        if (result.left === 0 || isStopped.current) break;
        rest = { selection: result.selection };
        // Save the remaining selection, so that the user can continue after an error.
        setSelection({ ...selection, selection: result.selection });
      }
      setStep('over');
    } catch (error) {
      setProblem(problemOf(error));
      setStep('asks');
    }
  };

  if (step === 'over') {
    const left = selection && !isStopped.current ? selection.count - done : 0;
    // The new key remounts the dialog, so that its button gets the focus.
    return html`<${Dialog} key="over" title=${`${words.past} ${plural(done, 'job')}`} close=${close}>
      ${left > 0 && html`<p>Skipped ${plural(left, 'job')} that had changed or did not qualify.</p>`}
      ${isStopped.current && html`<p>Stopped. The remaining jobs are unchanged.</p>`}
      ${before && html`<${Outcome} queue=${queue} before=${before} />`}
      <div class="buttons"><button type="button" class="first" autofocus onClick=${close}>Close</button></div>
    <//>`;
  }
  const mayMatchFewer = !chosen && (plan.filter.has('text') || plan.filter.has('name'));
  const isConfirmed = verb !== 'delete' || chosen || typed === queue;
  return html`<${Dialog} title=${all ? `${words.title} ${all} in ${queue}` : 'Counting…'} close=${close} busy=${step === 'works'}>
    ${
      mayMatchFewer &&
      html`<p>This action matches only full job names and the stored body. The list also matches short names and decoded
      arguments, such as User#3. To act on those jobs, select them in the list.</p>`
    }
    ${
      selection?.count === 0 && !selection.at_least
        ? html`<p>${mayMatchFewer ? 'This action matches no jobs.' : 'No matching jobs remain.'}</p>
          <div class="buttons"><button type="button" class="first" onClick=${close}>Close</button></div>`
        : html`<form onSubmit=${execute}>
          ${!chosen && html`<${Criteria} filter=${plan.filter} />`}
          <p>${consequence(plan)}</p>
          ${['retry', 'redrive'].includes(verb) && html`<p class="quiet">Deadlines are not checked. Laravel fails a job whose retryUntil has passed; php artisan queue:retry then renews it.</p>`}
          <ul class="sample">
            ${selection?.sample.map((message) => html`<li key=${message.id}>${message.name} ${message.id} <code class="body">${preview(message) ?? bytes(message.body_bytes)}</code></li>`)}
            ${selection && selection.count > selection.sample.length && html`<li>and ${count(selection.count - selection.sample.length)} more</li>`}
          </ul>
          ${
            verb === 'move' &&
            html`<${Field} label="Destination queue">
            <input required autofocus value=${to} onInput=${(/** @type {any} */ event) => setTo(event.target.value)} />
          <//>`
          }
          ${
            verb === 'delete' &&
            !chosen &&
            html`<${Field} label=${`Type ${queue} to confirm`}>
            <input required autofocus autocomplete="off" value=${typed} onInput=${(/** @type {any} */ event) => setTyped(event.target.value)} />
          <//>`
          }
          ${
            (step === 'works' || done > 0) &&
            html`<p><progress max=${selection?.count} value=${done} aria-label="Progress"></progress> ${count(done)} of ${all}</p>`
          }
          ${isWarned && html`<p class="health warn" role="alert">${checked.warning}</p>`}
          <${Fault} problem=${problem} />
          <div class="buttons">
            ${
              step === 'works'
                ? html`<button type="button" onClick=${() => (isStopped.current = true)}>Stop</button>`
                : html`<button type="button" onClick=${close}>Cancel</button>
                  <button class=${verb === 'delete' ? 'danger' : 'first'} disabled=${!selection || !isConfirmed}>
                    ${done > 0 ? 'Continue' : isWarned ? 'Move anyway' : `${words.title} ${all ?? ''}`}
                  </button>`
            }
          </div>
        </form>`
    }
  <//>`;
}
