// Formats worker names.

/** @typedef {import('../types.js').Worker} Worker */

/**
 * Returns a name such as `mailer-1 at 10.0.0.5`.
 * @param {Worker} worker
 */
export function workerName({ protocol, address, name }) {
  if (protocol === 'unknown') return 'an unidentified worker';
  const place = protocol === 'webhook' ? `webhook ${address}` : address || 'an unknown address';
  return name ? `${name} at ${place}` : place;
}

/**
 * Adds the token to the name, which distinguishes unnamed workers on one host.
 * @param {Worker} worker
 */
export const describe = (worker) => workerName(worker) + (worker.token ? ` (token ${worker.token})` : '');

/**
 * Names the worker that holds a message.
 * @param {import('../types.js').Message} message
 * @param {import('../types.js').Cluster} [cluster]
 */
export function holder({ worker, held_by: client }, cluster) {
  if (worker) return describe(worker);
  if (!client) return 'an HTTP worker';
  const node = cluster?.members.find((member) => member.id === client.node)?.name ?? `node ${client.node}`;
  return `connection ${client.connection} on ${node}`;
}
