// Shows errors, which can be whole tracebacks or HTML pages, as text.

import { cut } from './text.js';
import { html } from './ui.js';

const LINE_MAX = 200;
const TRACEBACK = 'Traceback (most recent call last)';

/** An HTML page, whose end may have been cut off. */
const PAGE = /<(?:!doctype html|html)\b.*?(?:<\/html>|$)/is;

/**
 * Reduces an error to one line: the title of an HTML page, the exception of a traceback, or else the first line.
 * @param {string} error
 * @param {number} [most]
 */
export function brief(error, most = LINE_MAX) {
  const text = error.replace(PAGE, (page) => /<(?:title|h1)\b[^>]*>([^<]+)/i.exec(page)?.[1].trim() ?? 'an HTML page');
  const lines = text.trim().split(/\s*\n\s*/);
  if (!lines[0].includes(TRACEBACK)) return cut(lines[0], most);
  // Python prints the exception last. The server may have joined the lines.
  const exception = lines.length > 1 ? lines.at(-1) : text.match(/[\w.]+(?:Error|Exception)\b(?!.*\bFile ").*/)?.[0];
  return cut(exception ? lines[0].split(TRACEBACK)[0] + exception : text, most);
}

/** An error in a list. @param {{error?: string}} props */
export const BriefError = ({ error }) =>
  error ? html`<span class="error" title=${error}>${brief(error)}</span>` : null;

/** An error that expands to its full text, with line breaks. @param {{error: string, open?: boolean}} props */
export function FullError({ error, open }) {
  if (brief(error) === error.trim()) return html`<span class="error">${error}</span>`;
  return html`<details class="error" open=${open}><summary>${brief(error)}</summary><pre class="body" tabindex="0">${error}</pre></details>`;
}
