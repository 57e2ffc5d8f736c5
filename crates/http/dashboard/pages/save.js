// Downloads the messages of a list as a JSON file, with their exact bodies.

import { at, get, problemOf } from '../api.js';
import { Dialog, closeDialog, openDialog } from '../dialog.js';
import { Fault, notify } from '../parts.js';
import { count, cut, plural } from '../text.js';
import { html, useEffect, useState } from '../ui.js';
import { readAll } from './scan.js';

/** @typedef {import('../types.js').Message} Message */

/**
 * @typedef {object} Source
 * @property {string} name
 * @property {Message[]} chosen The messages to download. If it is empty, they are all that match `query`.
 * @property {URLSearchParams} query
 * @property {number} listed The least number of matches that the page has shown.
 */

/**
 * Saves the messages whose bytes can still be read. Returns their number, and the IDs of the others.
 * @param {Source} source
 * @param {AbortSignal} signal
 * @param {(read: number) => void} report
 */
async function download({ name, query, chosen }, signal, report) {
  const parts = [];
  const missing = [];
  const path = query.get('state') === 'failed' ? at`/queues/${name}/search` : at`/queues/${name}/messages`;
  const messages =
    chosen.length > 0 ? chosen : readAll(path, new URLSearchParams([...query, ['encoding', 'base64']]), signal);
  for await (const message of messages) {
    // The messages in `chosen` were loaded with JSON bodies, which are not exact.
    const isExact = chosen.length === 0 && message.body_base64 !== undefined;
    const exact = isExact
      ? message
      : (await get(at`/messages/${message.id}?encoding=base64`, { signal, bodies: 2 })).message;
    if (exact?.body_base64 === undefined) {
      missing.push(message.id);
      continue;
    }
    const whole = { ...message, body: undefined, body_base64: exact.body_base64, attributes: exact.attributes };
    report(parts.push(`${parts.length ? ',\n' : ''}${JSON.stringify(whole)}`));
  }
  if (parts.length > 0) {
    const href = URL.createObjectURL(new Blob(['{"messages":[\n', ...parts, '\n]}\n'], { type: 'application/json' }));
    Object.assign(document.createElement('a'), { href, download: `${name}-${query.get('state')}.json` }).click();
    URL.revokeObjectURL(href);
  }
  return { saved: parts.length, missing };
}

/** The dialog stays open unless the file is complete. @param {Source} source */
function Download(source) {
  const [saved, setSaved] = useState(0);
  const [end, setEnd] = useState(
    /** @type {{missing?: string[], left?: number, problem?: import('../api.js').Problem} | undefined} */ (undefined),
  );
  useEffect(() => {
    const stop = new AbortController();
    const finish = (/** @type {{saved: number, missing: string[]}} */ result) => {
      const left = (source.chosen.length || source.listed) - result.saved - result.missing.length;
      if (left > 0 || result.missing.length > 0) return setEnd({ missing: result.missing, left });
      notify(`Saved ${plural(result.saved, 'job')}`);
      closeDialog();
    };
    download(source, stop.signal, setSaved).then(finish, (error) => setEnd({ problem: problemOf(error) }));
    return () => stop.abort();
  }, []);
  const { missing = [], left = 0, problem } = end ?? {};
  const title = !end ? 'Download' : problem || saved === 0 ? 'Nothing was saved' : 'The file is incomplete';
  return html`<${Dialog} title=${title} close=${closeDialog}>
    ${!problem && html`<p>${end ? `Saved ${plural(saved, 'job')}.` : `Reading… ${count(saved)}`}</p>`}
    ${missing.length > 0 && html`<p class="health warn" role="alert"><strong>${plural(missing.length, 'job')} missing:</strong> the body is no longer stored (${cut(missing.join(', '), 200)}).</p>`}
    ${left > 0 && html`<p class="health warn" role="alert"><strong>${plural(left, 'job')} missing:</strong> no longer in this list when it was read.</p>`}
    <${Fault} problem=${problem} />
    <div class="buttons"><button type="button" onClick=${closeDialog}>${end ? 'Close' : 'Cancel'}</button></div>
  <//>`;
}

/** @param {Source} source */
export const Save = (source) =>
  html`<button type="button" class="small" onClick=${() => openDialog(Download, source)}>Download</button>`;
