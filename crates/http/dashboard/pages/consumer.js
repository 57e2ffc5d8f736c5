// The consumer settings of a queue: pulling workers, WebSocket workers or a webhook.

import { request, at, problemOf } from '../api.js';
import { Act, Copy, Dialog, Fault, Field, Group, notify, withCode } from '../parts.js';
import { to } from '../route.js';
import { span } from '../text.js';
import { html, useState } from '../ui.js';
import { DURATION_INPUT, formatDuration, parseDuration } from '../units.js';

/** @typedef {import('../types.js').Queue} Queue */
/** @typedef {import('../types.js').Consumer} Consumer */
/** @typedef {import('../api.js').Problem} Problem */

const DAY_S = 86_400;

/** @param {Consumer} consumer */
function graceText({ outage_grace_s: grace }) {
  if (grace === undefined) return '';
  if (Number.isNaN(grace)) return DURATION_INPUT.title;
  return grace
    ? `An outage of the receiver costs no retries for up to ${span(grace)}.`
    : 'Every failed delivery costs a retry.';
}

/** Explains why a webhook is not receiving messages. @param {{consumer: Consumer}} props */
function DeliveryWarning({ consumer: { stopped, rests_s: rests } }) {
  if (stopped) {
    return html`<p class="health warn"><strong>Delivery has stopped:</strong> ${withCode(stopped)}. Jobs wait until you resume delivery.</p>`;
  }
  if (!rests) return null;
  return html`<p class="health warn"><strong>The receiver is unavailable.</strong> This node will send a trial
    job in ${span(rests)}. Other jobs wait, and lose no retries during the outage grace period.</p>`;
}

/** Names the consumer on the queue's overview, unless workers pull. @param {{queue: Queue}} props */
export function ConsumerLine({ queue: { name, consumer } }) {
  if (!consumer || consumer.kind === 'pull') return null;
  const who =
    consumer.kind === 'url'
      ? html`Each job is sent to <code>${consumer.url}</code>.`
      : 'Jobs are delivered to WebSocket workers on /v1/work.';
  return html`<p>${who} <a href=${to(['queues', name, 'settings'])}>Change consumer</a></p><${DeliveryWarning} consumer=${consumer} />`;
}

/** @param {{queue: Queue, again: () => void}} props */
export function ConsumerSettings({ queue: { name, consumer }, again }) {
  const [open, setOpen] = useState('');
  const [problem, setProblem] = useState(/** @type {Problem | undefined} */ (undefined));
  const close = () => {
    setOpen('');
    again();
  };
  const isUrl = consumer?.kind === 'url';
  const sendAgain = async () => {
    try {
      await request('PUT', at`/queues/${name}/consumer`, { json: { kind: 'url', url: consumer?.url } });
      setProblem(undefined);
      notify(`Resumed delivery to ${consumer?.url}`);
    } catch (error) {
      setProblem(problemOf(error));
    }
    again();
  };
  return html`<${Group} title="Webhook or WebSocket consumer" isSet=${Boolean(consumer)}>
    ${
      isUrl
        ? html`<p>Each job is sent to <code>${consumer.url}</code> as a signed <code>POST</code> (a webhook). A 2xx response acknowledges it. ${graceText(consumer)}</p>`
        : consumer?.kind === 'function'
          ? html`<p>WebSocket workers on <code>/v1/work</code> receive jobs in batches. beanstalkd clients can also reserve them.</p>`
          : html`<p>Workers pull jobs over HTTP or the beanstalkd protocol. A webhook can deliver them to a URL instead.</p>`
    }
    ${consumer && html`<${DeliveryWarning} consumer=${consumer} />`}
    <${Fault} problem=${problem} />
    <div class="buttons start">
      ${isUrl && consumer.stopped && html`<${Act} kind="first" does=${sendAgain}>Resume delivery<//>`}
      <${Act} does=${() => setOpen('address')}>${isUrl ? 'Edit webhook…' : 'Add webhook…'}<//>
      ${isUrl && html`<${Act} does=${() => setOpen('secret')}>Rotate secret…<//>`}
      ${consumer && html`<${Act} kind="danger" does=${() => setOpen('remove')}>Remove consumer…<//>`}
    </div>
    ${open === 'address' && html`<${WebhookForm} name=${name} consumer=${consumer} close=${close} />`}
    ${open === 'secret' && html`<${Rotate} name=${name} close=${close} />`}
    ${open === 'remove' && html`<${Remove} name=${name} isUrl=${isUrl} close=${close} />`}
  <//>`;
}

/** Shows a signing secret, which cannot be viewed again. @param {{text: string, close: () => void}} props */
export function Secret({ text, close }) {
  // `busy` disables Escape, so that the user does not dismiss the secret by accident.
  return html`<${Dialog} key="secret" title="Webhook signing secret" close=${close} busy=${true}>
    <p>The receiver uses this secret to verify requests, with any Standard Webhooks library.${' '}
      <strong>It will not be shown again.</strong></p>
    <div class="command"><pre class="secret">${text}</pre><${Copy} text=${text} /></div>
    <div class="buttons"><button type="button" class="first" onClick=${close}>Done</button></div>
  <//>`;
}

/** @param {{name: string, consumer?: Consumer, close: () => void}} props */
function WebhookForm({ name, consumer, close }) {
  const [url, setUrl] = useState(consumer?.url ?? '');
  const currentGrace = formatDuration(consumer?.outage_grace_s ?? DAY_S);
  const [grace, setGrace] = useState(currentGrace);
  const [own, setOwn] = useState('');
  const [removesHeaders, setRemovesHeaders] = useState(false);
  const [secret, setSecret] = useState('');
  const [problem, setProblem] = useState(/** @type {Problem | undefined} */ (undefined));
  const save = async (/** @type {Event} */ event) => {
    event.preventDefault();
    try {
      const json = {
        kind: 'url',
        url,
        ...(own && { secret: own }),
        ...(removesHeaders && { headers: {} }),
        ...(grace !== currentGrace && { outage_grace_s: parseDuration(grace) }),
      };
      const response = await request('PUT', at`/queues/${name}/consumer`, { json });
      const isKept = !response.secret && !own;
      notify(
        `Jobs in ${name} are now sent to ${url}${isKept ? '. The secret is unchanged; use “Rotate secret…” to replace it' : ''}`,
      );
      if (response.secret) setSecret(response.secret);
      else close();
    } catch (error) {
      setProblem(problemOf(error));
    }
  };
  if (secret) return html`<${Secret} text=${secret} close=${close} />`;
  const input = (/** @type {(text: string) => void} */ set) => (/** @type {any} */ event) =>
    set(event.target.value.trim());
  return html`<${Dialog} title=${`Webhook for ${name}`} close=${close}>
    <form onSubmit=${save}>
      <p>Waiting jobs are sent immediately.${!consumer?.url && ' HTTP workers can no longer pull from this queue.'}</p>
      <${Field} label="URL" hint="Must be public and use https, unless the push_allow setting includes its network.">
        <input type="url" required autofocus maxlength="2048" placeholder="https://" value=${url} onInput=${input(setUrl)} />
      <//>
      ${
        consumer?.headers &&
        html`<label class="tick"><input type="checkbox" checked=${removesHeaders} onChange=${() => setRemovesHeaders(!removesHeaders)} /> Remove the custom headers (${consumer.headers.join(', ')})</label>`
      }
      <${Field} label="Secret" hint=${consumer?.url ? 'Leave empty to keep the current secret.' : 'Leave empty to generate a secret, which is shown once.'}>
        <input autocomplete="off" spellcheck="false" placeholder="whsec_…" value=${own} onInput=${input(setOwn)} />
      <//>
      <${Field} label="Outage grace period" hint=${graceText({ kind: 'url', outage_grace_s: parseDuration(grace) })}>
        <input ...${DURATION_INPUT} required value=${grace} onInput=${(/** @type {any} */ event) => setGrace(event.target.value)} />
      <//>
      <${Fault} problem=${problem} />
      <div class="buttons"><button type="button" onClick=${close}>Cancel</button><button class="first">Save webhook</button></div>
    </form>
  <//>`;
}

/** @param {{name: string, close: () => void}} props */
function Rotate({ name, close }) {
  const [overlap, setOverlap] = useState(String(DAY_S));
  const [secret, setSecret] = useState('');
  const [problem, setProblem] = useState(/** @type {Problem | undefined} */ (undefined));
  const rotate = async (/** @type {Event} */ event) => {
    event.preventDefault();
    try {
      const response = await request('POST', at`/queues/${name}/consumer/rotate-secret`, {
        json: { overlap_s: Number(overlap) },
      });
      setSecret(response.secret);
    } catch (error) {
      setProblem(problemOf(error));
    }
  };
  if (secret) return html`<${Secret} text=${secret} close=${close} />`;
  return html`<${Dialog} title=${`Rotate the secret for ${name}`} close=${close}>
    <form onSubmit=${rotate}>
      <p>Requests are signed with both secrets until the old one expires, so the receiver has time to switch.</p>
      <${Field} label="The old secret expires">
        <select autofocus value=${overlap} onChange=${(/** @type {any} */ event) => setOverlap(event.target.value)}>
          <option value=${DAY_S}>in one day</option>
          <option value=${7 * DAY_S}>in one week</option>
          <option value="0">immediately (if compromised)</option>
        </select>
      <//>
      <${Fault} problem=${problem} />
      <div class="buttons"><button type="button" onClick=${close}>Cancel</button><button class="first">Rotate secret</button></div>
    </form>
  <//>`;
}

/** @param {{name: string, isUrl: boolean, close: () => void}} props */
function Remove({ name, isUrl, close }) {
  const [problem, setProblem] = useState(/** @type {Problem | undefined} */ (undefined));
  const remove = async (/** @type {Event} */ event) => {
    event.preventDefault();
    try {
      await request('DELETE', at`/queues/${name}/consumer`);
      notify(`Removed the consumer of ${name}`);
      close();
    } catch (error) {
      setProblem(problemOf(error));
    }
  };
  return html`<${Dialog} title=${`Remove the consumer of ${name}`} close=${close}>
    <form onSubmit=${remove}>
      <p>Jobs stay in the queue until a worker pulls them.${isUrl && ' The URL and its secret are deleted; a new webhook gets a new secret.'}</p>
      <${Fault} problem=${problem} />
      <div class="buttons"><button type="button" onClick=${close}>Cancel</button><button class="danger" autofocus>Remove consumer</button></div>
    </form>
  <//>`;
}
