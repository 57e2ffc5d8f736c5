// The consumer settings of a queue: pulling workers, WebSocket workers or a webhook.

import { ActionButton, ActionDialog, outdated, useAction, useFields } from '../action.js';
import { at, get } from '../api.js';
import { Act, openDialog } from '../dialog.js';
import { Copy, Field, withCode } from '../parts.js';
import { to } from '../route.js';
import { span } from '../text.js';
import { html, useState } from '../ui.js';
import { DURATION_INPUT, formatDuration, parseDuration } from '../units.js';
import { Group } from './group.js';

/** @typedef {import('../types.js').Queue} Queue */
/** @typedef {import('../types.js').Consumer} Consumer */

const DAY_S = 86_400;

/** The name prefix of a webhook schedule's dedicated queue. */
export const WEBHOOK_QUEUE_PREFIX = 'schedule/';

/** The limit of running jobs that a new webhook gives a queue without one. */
const WEBHOOK_CONCURRENCY = 10;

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

/** @param {{queue: Queue}} props */
export function ConsumerSettings({ queue: { name, consumer, version } }) {
  const isUrl = consumer?.kind === 'url';
  const resume = async (/** @type {import('../action.js').Attempt} */ { write }) => {
    const json = { kind: 'url', url: consumer?.url };
    const { url } = await write('PUT', at`/queues/${name}/consumer`, { json, version });
    return { notice: `Resumed delivery to ${url}` };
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
    <div class="buttons start">
      ${isUrl && consumer.stopped && html`<${ActionButton} kind="first" submit=${resume}>Resume delivery<//>`}
      <${Act} does=${() => openDialog(WebhookForm, { name })}>${isUrl ? 'Edit webhook…' : 'Add webhook…'}<//>
      ${isUrl && html`<${Act} does=${() => openDialog(Rotate, { name })}>Rotate secret…<//>`}
      ${consumer && html`<${Act} kind="danger" does=${() => openDialog(Remove, { name })}>Remove consumer…<//>`}
    </div>
  <//>`;
}

/** Shows a signing secret. It cannot be viewed again, so Escape does not dismiss it. @param {string} text */
export const secretReport = (text) => ({
  title: 'Webhook signing secret',
  isLocked: true,
  content: html`<p>The receiver uses this secret to verify requests, with any Standard Webhooks library.${' '}
      <strong>It will not be shown again.</strong></p>
    <div class="command"><pre class="secret">${text}</pre><${Copy} text=${text} /></div>`,
});

/** @param {string} name @param {AbortSignal} signal @returns {Promise<Queue>} */
const readQueue = (name, signal) => get(at`/queues/${name}`, { signal });

/** @param {string} name @param {AbortSignal} signal */
async function readConsumer(name, signal) {
  const { consumer, version, settings } = await readQueue(name, signal);
  if (!consumer) throw outdated(`${name} has no consumer anymore.`);
  return { ...consumer, version, concurrency: settings?.concurrency };
}

/** @param {{name: string}} props */
function WebhookForm({ name }) {
  const [removesHeaders, setRemovesHeaders] = useState(false);
  const action = useAction({
    read: (signal) => readQueue(name, signal),
    submit: async ({ write }, { consumer: old, version }) => {
      /** @type {string} */
      const own = values.secret.trim();
      /** @type {object} */
      const json = {
        kind: 'url',
        url: values.url.trim(),
        ...(own && { secret: own }),
        ...(removesHeaders && { headers: {} }),
        ...(values.grace !== grace && { outage_grace_s: parseDuration(values.grace) }),
      };
      const condition = old ? { version } : { ifTaken: `Someone else has given ${name} a consumer` };
      const { url, secret } = await write('PUT', at`/queues/${name}/consumer`, { json, ...condition });
      const kept = secret || own ? '' : '. The secret is unchanged; use “Rotate secret…” to replace it';
      return { notice: `Jobs in ${name} are now sent to ${url}${kept}`, report: secret && secretReport(secret) };
    },
  });
  /** @type {Consumer | undefined} */
  const consumer = action.subject?.consumer;
  const grace = formatDuration(consumer?.outage_grace_s ?? DAY_S);
  const [values, field] = useFields({ url: consumer?.url ?? '', secret: '', grace });
  return html`<${ActionDialog} action=${action} title=${`Webhook for ${name}`} label="Save webhook">
    <p>Waiting jobs are sent immediately.${!consumer?.url && ' HTTP workers can no longer pull from this queue.'}</p>
    ${!consumer?.url && action.subject?.settings?.concurrency === null && html`<p>This also sets “Maximum running jobs” to ${WEBHOOK_CONCURRENCY}.</p>`}
    <${Field} label="URL" hint="Must be public and use https, unless the push_allow setting includes its network.">
      <input type="url" required autofocus maxlength="2048" placeholder="https://" ...${field('url')} />
    <//>
    ${
      consumer?.headers &&
      html`<label class="tick"><input type="checkbox" checked=${removesHeaders} onChange=${() => setRemovesHeaders(!removesHeaders)} /> Remove the custom headers (${consumer.headers.join(', ')})</label>`
    }
    <${Field} label="Secret" hint=${consumer?.url ? 'Leave empty to keep the current secret.' : 'Leave empty to generate a secret, which is shown once.'}>
      <input autocomplete="off" spellcheck="false" placeholder="whsec_…" ...${field('secret')} />
    <//>
    <${Field} label="Outage grace period" hint=${graceText({ kind: 'url', outage_grace_s: parseDuration(values.grace) })}>
      <input ...${DURATION_INPUT} required ...${field('grace')} />
    <//>
  <//>`;
}

/** @param {{name: string}} props */
function Rotate({ name }) {
  const [{ overlap }, field] = useFields({ overlap: String(DAY_S) });
  const action = useAction({
    read: (signal) => readConsumer(name, signal),
    submit: async ({ write }, { version }) => {
      const json = { overlap_s: Number(overlap) };
      const { secret } = await write('POST', at`/queues/${name}/consumer/rotate-secret`, { json, version });
      return { report: secretReport(secret) };
    },
  });
  return html`<${ActionDialog} action=${action} title=${`Rotate the secret for ${name}`} label="Rotate secret">
    <p>Requests to <code>${action.subject?.url}</code> are signed with both secrets until the old one expires, so the receiver has time to switch.</p>
    <${Field} label="The old secret expires">
      <select ...${field('overlap')}>
        <option value=${DAY_S}>in one day</option>
        <option value=${7 * DAY_S}>in one week</option>
        <option value="0">immediately (if compromised)</option>
      </select>
    <//>
  <//>`;
}

/** @param {{name: string}} props */
function Remove({ name }) {
  const action = useAction({
    read: (signal) => readConsumer(name, signal),
    submit: async ({ write }, { version }) => {
      await write('DELETE', at`/queues/${name}/consumer`, { version });
      return { notice: `Removed the consumer of ${name}` };
    },
  });
  const url = action.subject?.url;
  return html`<${ActionDialog} action=${action} title=${`Remove the consumer of ${name}`} label="Remove consumer" kind="danger">
    <p>Jobs stay in the queue until a worker pulls them.${url && html` The URL <code>${url}</code> and its secret are deleted; a new webhook gets a new secret.`}</p>
    ${url && action.subject?.concurrency === WEBHOOK_CONCURRENCY && html`<p>If the webhook has set “Maximum running jobs”, that limit is removed too.</p>`}
    ${url && name.startsWith(WEBHOOK_QUEUE_PREFIX) && html`<p class="health warn">This is the queue of a schedule. Its runs would pile up here, and none would be delivered.</p>`}
  <//>`;
}
