// A job's decoded arguments.

import { html } from '../ui.js';
import { Json } from './body.js';

/**
 * The properties that Laravel's traits add to every job. Unused ones are hidden from the arguments,
 * but remain visible in the body.
 */
const FRAMEWORK_FIELD =
  /^(job|connection|queue|delay|afterCommit|middleware|chained|chain(Connection|Queue|CatchCallbacks)|messageGroup|deduplicator|debounceOwner|uniqueLockOwner|batchId|fakeBatch)$/;

/** @param {{name?: string, value: import('../json.js').Value}} member */
function isUnusedFrameworkField({ name = '', value }) {
  const isEmpty = value.members?.length === 0 || ['null', '""'].includes(value.text);
  return isEmpty && FRAMEWORK_FIELD.test(name);
}

/** @param {{text: string}} props `text` is JSON. */
export function Arguments({ text }) {
  return html`<section class="content" aria-label="Arguments">
    <div class="title"><h3>Arguments</h3></div>
    <${Json} text=${text} omit=${isUnusedFrameworkField} />
  </section>`;
}
