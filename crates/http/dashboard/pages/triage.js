// Returns from a message to the list that it was opened from, with the same filter and at the same row.

import { route, to } from '../route.js';
import { useLayoutEffect, useRef } from '../ui.js';

/** The row that was opened last. @type {{list: string, id: string, index: number} | undefined} */
let opened;

const currentList = () => to(route.value.path, route.value.query);

/**
 * The URL of a message in the current list. It carries the list's query, so that the way back survives a reload.
 * @param {string} name
 * @param {string} id
 */
export function messageLink(name, id) {
  const query = new URLSearchParams(route.value.query);
  if (route.value.path[2] === 'search') query.set('from', 'search');
  if (route.value.path[0] === 'search') query.set('from', 'all');
  if (route.value.path[0] === 'find') query.set('from', 'find');
  return to(['queues', name, 'messages', id], query);
}

/**
 * The URL of the list that the current message was opened from.
 * @param {string} name
 * @param {string} [state] The list to use if the message was not opened from one.
 */
export function listLink(name, state = '') {
  const query = new URLSearchParams(route.value.query);
  if (query.size === 0) return to(['queues', name, 'messages'], { state });
  const from = query.get('from');
  query.delete('from');
  if (from === 'find') return to(['find'], query);
  return to(from === 'all' ? ['search'] : ['queues', name, from === 'search' ? 'search' : 'messages'], query);
}

/**
 * Returns the props of a table body of messages. On a return to the list, the message that was opened gets the focus,
 * or the one that took its place.
 * @param {{id: string}[]} messages
 */
export function useRows(messages) {
  const ref = useRef(/** @type {HTMLTableSectionElement | null} */ (null));
  useLayoutEffect(() => {
    const last = opened;
    opened = undefined;
    if (last?.list !== currentList()) return;
    const index = messages.findIndex(({ id }) => id === last.id);
    ref.current?.rows[index < 0 ? Math.min(last.index, messages.length - 1) : index].querySelector('a')?.focus();
  }, []);
  const onClick = (/** @type {any} */ event) => {
    const index = event.target.closest('a')?.closest('tr').sectionRowIndex;
    if (index !== undefined) opened = { list: currentList(), id: messages[index].id, index };
  };
  return { ref, onClick };
}
