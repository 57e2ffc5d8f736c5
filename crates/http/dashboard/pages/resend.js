// Sends a copy of a finished message.

import { request, at, idempotencyKey, problemOf } from '../api.js';
import { Dialog, Fault, notify } from '../parts.js';
import { go, to } from '../route.js';
import { html, useState } from '../ui.js';

/** @param {{name: string, id: string, close: () => void}} props */
export function Resend({ name, id, close }) {
  // One key per dialog, so that a retry after a lost response sends no second copy.
  const [key] = useState(idempotencyKey);
  const [isBusy, setBusy] = useState(false);
  const [problem, setProblem] = useState(/** @type {import('../api.js').Problem | undefined} */ (undefined));
  const send = async () => {
    setBusy(true);
    try {
      const { messages } = await request('POST', at`/queues/${name}/messages/${id}/resend`, { headers: { 'idempotency-key': key } });
      notify(`Sent ${id} again as ${messages[0].id}`);
      close();
      go(to(['queues', name, 'messages', messages[0].id]));
    } catch (error) {
      setProblem(problemOf(error));
      setBusy(false);
    }
  };
  return html`<${Dialog} title=${`Send ${id} again`} close=${close} busy=${isBusy}>
    <p>This sends a new message with the same body, key, labels and priority to ${name}. Workers process it even if the original succeeded.</p>
    <${Fault} problem=${problem} />
    <div class="buttons">
      <button type="button" disabled=${isBusy} onClick=${close}>Cancel</button>
      <button type="button" class="first" disabled=${isBusy} onClick=${send}>Send again</button>
    </div>
  <//>`;
}
