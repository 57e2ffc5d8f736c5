// The sections of a queue's settings.

import { html, useRef } from '../ui.js';

/**
 * A group that is collapsed unless it is in use. Only the user closes it again.
 * @param {{title: string, isSet: boolean, children?: import('../parts.js').Content}} props
 */
export function Group({ title, isSet, children }) {
  const wasSet = useRef(isSet);
  wasSet.current ||= isSet;
  // The browser cannot point out an invalid field that is hidden.
  const reveal = (/** @type {any} */ event) => (event.currentTarget.open = true);
  return html`<details class="group" open=${wasSet.current} onInvalidCapture=${reveal}>
    <summary>${title}${!isSet && html` <small>not set</small>`}</summary>
    ${children}
  </details>`;
}
