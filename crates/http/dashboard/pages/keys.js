// The message keys of a queue, with the waiting and in-flight messages of each.

import { request, at } from '../api.js';
import { useLive } from '../live.js';
import { Empty, Fault } from '../parts.js';
import { route, to } from '../route.js';
import { count } from '../text.js';
import { html } from '../ui.js';

/** The server stops counting a key's waiting messages at this number. */
const COUNTED_MAX = 1_000;

/** @param {{name: string}} props */
export function KeysPage({ name }) {
  const cursor = route.value.query.get('cursor') ?? '';
  const params = new URLSearchParams({ limit: '50', ...(cursor && { cursor }) });
  const { data, problem, again } = useLive(
    (stop) => /** @type {Promise<import('../types.js').Keys>} */ (request('GET', `${at`/queues/${name}/keys`}?${params}`, { signal: stop })),
    `${name}?${params}`,
  );
  if (data?.keys.length === 0 && !cursor) {
    return html`<${Empty}>No messages have a key. Use keys, such as customer IDs, for FIFO ordering
      or fair scheduling.<//>`;
  }
  const messages = (/** @type {string} */ key, /** @type {string} */ state) => to(['queues', name, 'messages'], { state, key });
  return html`<${Fault} problem=${problem} again=${again} />
    ${data &&
    html`<table class="list">
      <thead>
        <tr><th scope="col">Key</th><th scope="col" class="number">Waiting</th><th scope="col" class="number">In flight</th><th scope="col">Next message</th></tr>
      </thead>
      <tbody>
        ${data.keys.map(
          (key) => html`<tr key=${key.key}>
            <th scope="row"><a href=${messages(key.key, 'ready')}>${key.key}</a></th>
            <td class="number" data-label="waiting">${count(key.waiting)}${key.waiting >= COUNTED_MAX && ' or more'}</td>
            <td class="number" data-label="in flight"><a href=${messages(key.key, 'in_flight')}>${count(key.in_flight)}</a></td>
            <td>${key.blocked ? html`<span class="tag">blocked by an earlier message</span>` : 'ready'}</td>
          </tr>`,
        )}
      </tbody>
    </table>
    <p class="pages">
      ${cursor && html`<a href=${to(['queues', name, 'keys'])}>First page</a>`}
      ${data.next && html`<a href=${to(['queues', name, 'keys'], { cursor: data.next })}>Next page</a>`}
    </p>`}`;
}
