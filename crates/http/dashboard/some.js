// Long lists, shown a part at a time.

import { html, useState } from './ui.js';

/**
 * A list that shows more when asked, so that long ones don't hold up the page.
 * @template T
 * @param {T[]} all
 * @param {number} step
 * @returns {[T[], import('./parts.js').Content]}
 */
export function useSome(all, step) {
  const [most, setMost] = useState(step);
  const left = all.length - most;
  const more =
    left > 0 &&
    html`<button type="button" class="small" onClick=${() => setMost(most + step)}>Show ${Math.min(left, step)} more of ${left}</button>`;
  return [all.slice(0, most), more];
}
