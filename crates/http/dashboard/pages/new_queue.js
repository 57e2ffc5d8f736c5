// The dialog that creates a queue.

import { request, at, problemOf } from '../api.js';
import { Dialog, Fault, Field, notify } from '../parts.js';
import { go, to } from '../route.js';
import { plural } from '../text.js';
import { html, useState } from '../ui.js';

/** @param {{close: () => void}} props */
export function NewQueue({ close }) {
  const [name, setName] = useState('');
  const [problem, setProblem] = useState(/** @type {import('../api.js').Problem | undefined} */ (undefined));
  const make = async (/** @type {Event} */ event) => {
    event.preventDefault();
    try {
      await request('PUT', at`/queues/${name}`, { json: {}, headers: { 'if-none-match': '*' } });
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
      <p>By default, a failed message is retried ${plural(3, 'time')}. You can change this on the next page.</p>
      <${Fault} problem=${problem} />
      <div class="buttons">
        <button type="button" onClick=${close}>Cancel</button>
        <button class="first">Create</button>
      </div>
    </form>
  <//>`;
}
