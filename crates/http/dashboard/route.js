// The route is in the URL fragment, so history, links and bookmarks work under any path prefix.

import { signal } from './ui.js';

/** @typedef {{path: string[], query: URLSearchParams}} Route */

/** @param {string} part */
function decoded(part) {
  try {
    return decodeURIComponent(part);
  } catch {
    return part;
  }
}

/** @returns {Route} */
function here() {
  const [path, query] = location.hash.replace(/^#\/?/, '').split('?', 2);
  return { path: path.split('/').filter(Boolean).map(decoded), query: new URLSearchParams(query) };
}

export const route = signal(here());

addEventListener('hashchange', () => {
  route.value = here();
});

/**
 * Builds the URL of a page.
 * @param {string[]} path
 * @param {URLSearchParams | Record<string, string>} [query] Empty values are omitted.
 */
export function to(path, query = {}) {
  const pairs = query instanceof URLSearchParams ? [...query] : Object.entries(query);
  const search = new URLSearchParams(pairs.filter(([, value]) => value !== '')).toString();
  return `#/${path.map(encodeURIComponent).join('/')}${search ? `?${search}` : ''}`;
}

/** @param {string} address A result of `to`. */
export function go(address) {
  location.hash = address;
}
