// Downloads the messages of a list as a JSON file, with their exact bodies.

import { request, at, problemOf } from '../api.js';
import { notify } from '../parts.js';
import { count } from '../text.js';
import { html, useEffect, useRef, useState } from '../ui.js';
import { readAll } from './scan.js';

/**
 * @typedef {{name: string, query: URLSearchParams, chosen: import('../types.js').Message[]}} Source
 * The messages to download: those in `chosen`, or all that match `query` if `chosen` is empty.
 */

/** @param {Source} source @param {AbortSignal} signal @param {(read: number) => void} report */
async function download({ name, query, chosen }, signal, report) {
  const parts = [];
  const path = query.get('state') === 'failed' ? at`/queues/${name}/search` : at`/queues/${name}/messages`;
  const messages =
    chosen.length > 0 ? chosen : readAll(path, new URLSearchParams([...query, ['encoding', 'base64']]), signal);
  for await (let message of messages) {
    // Fetch the exact body if it is missing. Lists omit long bodies, and the messages in `chosen`
    // were loaded with JSON bodies instead of base64. A JSON body beside base64 is not exact.
    if (message.body_base64 === undefined || message.body !== undefined) {
      const { message: full } = await request('GET', at`/messages/${message.id}?encoding=base64`, {
        signal,
        bodies: 2,
      });
      message = { ...message, body: undefined, body_base64: full?.body_base64, attributes: full?.attributes };
    }
    report(parts.push(`${parts.length ? ',\n' : ''}${JSON.stringify(message)}`));
  }
  const href = URL.createObjectURL(new Blob(['{"messages":[\n', ...parts, '\n]}\n'], { type: 'application/json' }));
  Object.assign(document.createElement('a'), { href, download: `${name}-${query.get('state')}.json` }).click();
  URL.revokeObjectURL(href);
}

/** @param {Source} source */
export function Save(source) {
  const [read, setRead] = useState(/** @type {number | undefined} */ (undefined));
  const stop = useRef(new AbortController()).current;
  useEffect(() => () => stop.abort(), []);
  const save = async () => {
    setRead(0);
    try {
      await download(source, stop.signal, setRead);
    } catch (error) {
      notify(stop.signal.aborted ? 'Nothing was saved' : `Nothing was saved. ${problemOf(error).detail}`);
    }
    setRead(undefined);
  };
  return html`<button type="button" class="small" disabled=${read !== undefined} onClick=${save}>${read === undefined ? 'Download' : `Reading… ${count(read)}`}</button>`;
}
