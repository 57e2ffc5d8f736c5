// Creates queues. Unlike the API's default, none of them drops messages.

import { request, at, problemOf } from '../api.js';
import { Dialog, Fault, Field, notify } from '../parts.js';
import { go, to } from '../route.js';
import { html, useState } from '../ui.js';

const DAY_S = 86_400;

/** What each kind of queue does with a job that fails. */
export const POLICIES = {
  tube: 'As in beanstalkd, there is no retry limit or backoff. The queue keeps a history of its jobs and their failures.',
  retries:
    'Each release or timeout is a failure, and is retried with backoff. After 4 failures, a job is kept as a dead letter.',
};

/** The settings of `trellis tubes convert`. */
const TUBE_SETTINGS = { max_retries: null, retry_delay_s: 0, history_s: DAY_S, failed_history_s: 7 * DAY_S };

/** Creates a queue, or converts the plain tube of that name. @param {string} name @param {keyof POLICIES} policy */
export async function createQueue(name, policy) {
  const settings = policy === 'tube' ? TUBE_SETTINGS : {};
  await request('PUT', at`/queues/${name}`, {
    json: { ...settings, exhausted: 'bury' },
    headers: { 'if-none-match': '*' },
  });
}

/** @param {{close: () => void}} props */
export function NewQueue({ close }) {
  const [name, setName] = useState('');
  const [policy, setPolicy] = useState(/** @type {keyof POLICIES} */ ('tube'));
  const [problem, setProblem] = useState(/** @type {import('../api.js').Problem | undefined} */ (undefined));
  const make = async (/** @type {Event} */ event) => {
    event.preventDefault();
    try {
      await createQueue(name, policy);
      notify(`Created ${name}`);
      close();
      go(to(['queues', name, 'settings']));
    } catch (error) {
      setProblem(problemOf(error));
    }
  };
  return html`<${Dialog} title="New queue" close=${close}>
    <form onSubmit=${make}>
      <${Field} label="Name" hint="Letters, digits and + / ; . $ _ ( ) -. An existing tube with this name is converted and keeps its jobs.">
        <input required maxlength="200" autofocus value=${name} onInput=${(/** @type {any} */ event) => setName(event.target.value)} />
      <//>
      <${Field} label="Retries are decided by" hint=${POLICIES[policy]}>
        <select value=${policy} onChange=${(/** @type {any} */ event) => setPolicy(event.target.value)}>
          <option value="tube">the workers, as in Laravel</option>
          <option value="retries">Trellis, as for webhooks</option>
        </select>
      <//>
      <${Fault} problem=${problem} />
      <div class="buttons">
        <button type="button" onClick=${close}>Cancel</button>
        <button class="first">Create</button>
      </div>
    </form>
  <//>`;
}
