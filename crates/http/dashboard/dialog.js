// Modal dialogs, and the buttons that open them.

import { may } from './api.js';
import { dialog } from './parts.js';
import { route } from './route.js';
import { html, useId, useLayoutEffect, useRef } from './ui.js';

/** @typedef {import('./parts.js').Content} Content */

let opened = 0;

/**
 * Shows a dialog. It belongs to no page, so it stays open when the data behind it changes or disappears.
 * @template Props
 * @param {(props: Props) => Content} View
 * @param {Props} props
 */
export function openDialog(View, props) {
  dialog.value = { View, props, key: ++opened };
}

export function closeDialog() {
  dialog.value = undefined;
}

/** Starts the open dialog again, without its state. */
export function reopenDialog() {
  if (dialog.value) openDialog(dialog.value.View, dialog.value.props);
}

/**
 * Cancels the second click of a double click on a button. If the response is quick, that click would
 * hit whatever has replaced the button, such as “Resume” after “Pause”.
 * @param {MouseEvent} event
 */
export function ignoreSecondClick(event) {
  if (event.detail < 2 || !(event.target instanceof Element) || !event.target.closest('button')) return;
  event.preventDefault();
  event.stopImmediatePropagation();
}

// A key that is held would also press whatever gets the focus next.
addEventListener('keydown', (event) => {
  if (event.repeat && event.key === 'Enter' && !(event.target instanceof HTMLTextAreaElement)) event.preventDefault();
});

/**
 * A button that is hidden once the node has denied `needs` on `queue`.
 * @param {{does: () => void, needs?: 'produce' | 'admin', queue?: string, kind?: string, disabled?: boolean, isBusy?: boolean,
 *   hint?: string, shortcut?: string, children?: Content}} props
 */
export function Act({ does, needs = 'admin', queue = route.value.path[1] ?? '', children, ...button }) {
  if (!may(needs, queue)) return null;
  return html`<button type="button" class=${button.kind} disabled=${button.disabled} aria-disabled=${button.isBusy} title=${button.hint}
    aria-keyshortcuts=${button.shortcut} onClickCapture=${ignoreSecondClick} onClick=${does}>${children}</button>`;
}

/**
 * A modal dialog. Escape and navigation close it, unless it is locked. Closing it restores the focus.
 * @param {{title: string, close: () => void, isLocked?: boolean, step?: string, children?: Content}} props
 * With each new `step`, the first element with `autofocus` gets the focus, or else the first button.
 */
export function Dialog({ title, close, isLocked = false, step, children }) {
  const box = useRef(/** @type {HTMLDialogElement | null} */ (null));
  const id = useId();
  // The dialog restores the focus only if it closes before it is removed, which a passive effect would not ensure.
  useLayoutEffect(() => {
    const element = box.current;
    element?.showModal();
    return () => element?.close();
  }, []);
  useLayoutEffect(() => {
    const first = box.current?.querySelector('[autofocus]') ?? box.current?.querySelector('button');
    if (first instanceof HTMLElement) first.focus();
  }, [step]);
  const cancel = (/** @type {Event} */ event) => {
    event.preventDefault();
    if (!isLocked) close();
  };
  useLayoutEffect(() => {
    addEventListener('hashchange', cancel);
    return () => removeEventListener('hashchange', cancel);
  });
  // Without `closedby`, a browser closes the dialog at the second Escape, whatever `cancel` does.
  return html`<dialog ref=${box} aria-labelledby=${id} closedby=${isLocked ? 'none' : 'closerequest'} onCancel=${cancel}
    onClickCapture=${ignoreSecondClick}>
    <h2 id=${id}>${title}</h2>
    ${children}
  </dialog>`;
}
