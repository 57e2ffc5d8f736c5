// The API token. Each tab keeps it in its session storage, and a new tab asks the open ones for it.
// A cookie or local storage would keep the token after the last tab has closed.

import { signal } from './vendor/signals.js';

/** A reverse proxy can serve several clusters from one origin, and they must not share a token. */
const NAME = `trellis-token:${location.pathname}`;

/** @typedef {{kind: 'ask'} | {kind: 'offer' | 'forget', text: string}} TabMessage */

const tabs = new BroadcastChannel(NAME);

/** @param {TabMessage} message */
const broadcast = (message) => tabs.postMessage(message);

/** The browser may deny access to session storage. */
function store() {
  try {
    return window.sessionStorage;
  } catch {
    return null;
  }
}

export const token = signal(store()?.getItem(NAME) ?? '');

/** Set by a 401 response. */
export const needsToken = signal(false);

/** @param {string} text */
function setToken(text) {
  token.value = text;
  needsToken.value = false;
  if (text) store()?.setItem(NAME, text);
  else store()?.removeItem(NAME);
}

/** @param {string} text */
export function signIn(text) {
  setToken(text);
  broadcast({ kind: 'offer', text });
}

/** Also tells the other tabs that show the dashboard, which would pass the token on again. */
export function forgetToken() {
  broadcast({ kind: 'forget', text: token.value });
  setToken('');
}

tabs.onmessage = (/** @type {MessageEvent<TabMessage>} */ { data }) => {
  const isSignedIn = token.value !== '' && !needsToken.value;
  if (data.kind === 'ask' && isSignedIn) broadcast({ kind: 'offer', text: token.value });
  if (data.kind === 'offer' && !isSignedIn && data.text !== token.value) setToken(data.text);
  if (data.kind === 'forget' && data.text === token.value) setToken('');
};

if (!token.value) broadcast({ kind: 'ask' });
