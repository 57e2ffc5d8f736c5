// Sends a copy of one finished message.

import { ActionDialog, useAction } from '../action.js';
import { at } from '../api.js';
import { to } from '../route.js';
import { html } from '../ui.js';
import { describeSent } from './send.js';

/** @param {{name: string, id: string}} props */
export function Resend({ name, id }) {
  const action = useAction({
    submit: async ({ write }) => {
      const [sent] = (await write('POST', at`/queues/${name}/messages/${id}/resend`)).messages;
      return {
        notice: describeSent(sent, `Sent ${id} again as ${sent.id}`),
        next: to(['queues', name, 'messages', sent.id]),
      };
    },
  });
  return html`<${ActionDialog} action=${action} title=${`Send ${id} again`} label="Send again">
    <p>This sends a new job with the same body, key, labels and priority to ${name}. Workers process it even if the original succeeded.</p>
  <//>`;
}
