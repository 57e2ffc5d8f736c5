// Incremental rendering of long lists.

import { html, useState } from './ui.js';

/**
 * Returns the visible items and a button that shows `step` more, so that a long list does not block the page.
 * @template T
 * @param {T[]} all
 * @param {number} step
 * @returns {[T[], import('./parts.js').Content]}
 */
export function useShowMore(all, step) {
  const [most, setMost] = useState(step);
  const left = all.length - most;
  const more =
    left > 0 &&
    html`<button type="button" class="small" onClick=${() => setMost(most + step)}>Show ${Math.min(left, step)} more of ${left}</button>`;
  return [all.slice(0, most), more];
}
