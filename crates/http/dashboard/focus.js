// Keeps the keyboard focus in place when the focused element is removed. Browsers would move it to the top of the page.

/** The focused element and its ancestors. @type {HTMLElement[]} */
let chain = [];

addEventListener('focusin', (event) => {
  chain = event.composedPath().filter((node) => node instanceof HTMLElement);
});

new MutationObserver(() => {
  if (chain[0]?.isConnected !== false || document.activeElement !== document.body) return;
  const nearest = chain.find((element) => element.isConnected);
  if (!nearest || nearest === document.body) return;
  nearest.tabIndex = -1;
  nearest.focus({ preventScroll: true });
}).observe(document.body, { childList: true, subtree: true });
