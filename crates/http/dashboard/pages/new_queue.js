// Creates queues. Unlike the API's default, none of them drops messages.

import { ActionDialog, preview, useAction, useFields } from '../action.js';
import { at } from '../api.js';
import { Act } from '../dialog.js';
import { Fault, Field } from '../parts.js';
import { to } from '../route.js';
import { html } from '../ui.js';

const DAY_S = 86_400;

/** What each kind of queue does with a job that fails. */
export const POLICIES = {
  tube: 'As in beanstalkd, there is no retry limit or backoff. The queue keeps a history of its jobs and their failures.',
  retries:
    'Each release or timeout is a failure, and is retried with backoff. After 4 failures, a job is kept as a dead letter.',
};

/** The settings of `trellis tubes convert`. */
const TUBE_SETTINGS = { max_retries: null, retry_delay_s: 0, history_s: DAY_S };

/** Adds a week for failed jobs if the cluster cannot keep them until they are resolved. @param {string} name */
async function tubeSettings(name) {
  const effect = await preview('POST', at`/queues/${name}/preview`, { json: { settings: TUBE_SETTINGS } });
  return effect.keeps_failed_jobs ? TUBE_SETTINGS : { ...TUBE_SETTINGS, failed_history_s: 7 * DAY_S };
}

/**
 * Creates a queue, or converts the plain tube of that name.
 * @param {import('../action.js').Write} write
 * @param {string} name
 * @param {keyof typeof POLICIES} policy
 * @returns {Promise<import('../types.js').Queue>}
 */
export async function createQueue(write, name, policy) {
  const settings = policy === 'tube' ? await tubeSettings(name) : {};
  return write('PUT', at`/queues/${name}`, {
    json: { ...settings, exhausted: 'bury' },
    ifTaken: `A queue named ${name} already exists`,
  });
}

/** Creates a queue that a form needs. The name may be that of a tube, whose jobs must be delivered as before. @param {{name: string, created: () => void}} props */
export function CreateMissingQueue({ name, created }) {
  const submit = async (/** @type {import('../action.js').Attempt} */ { write }) => {
    const queue = await createQueue(write, name, 'tube');
    created();
    return { notice: `Created ${queue.name}. Now try again.` };
  };
  // A notice would be hidden behind the form's dialog.
  const { run, isBusy, problem } = useAction({ submit });
  return html`<${Fault} problem=${problem} />
    <${Act} queue=${name} hint=${POLICIES.tube} isBusy=${isBusy} does=${run}>Create queue ${name}<//>`;
}

export function NewQueue() {
  const [{ name, policy }, field] = useFields({ name: '', policy: /** @type {keyof typeof POLICIES} */ ('tube') });
  const action = useAction({
    submit: async ({ write }) => {
      const queue = await createQueue(write, name, policy);
      return { notice: `Created ${queue.name}`, next: to(['queues', queue.name, 'settings']) };
    },
  });
  return html`<${ActionDialog} action=${action} title="New queue" label="Create">
    <${Field} label="Name" hint="Letters, digits and + / ; . $ _ ( ) -. An existing tube with this name is converted and keeps its jobs.">
      <input required maxlength="200" autofocus ...${field('name')} />
    <//>
    <${Field} label="Retries are decided by" hint=${POLICIES[policy]}>
      <select ...${field('policy')}>
        <option value="tube">the workers, as in Laravel</option>
        <option value="retries">Trellis, as for webhooks</option>
      </select>
    <//>
  <//>`;
}
