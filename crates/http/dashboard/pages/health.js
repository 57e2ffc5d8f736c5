// What needs attention apart from queues: nodes, shards and schedules.

import { getGlobal } from '../api.js';
import { useLive } from '../live.js';
import { to } from '../route.js';
import { bytes, sentence } from '../text.js';

/** @typedef {import('./status.js').Concern} Concern */

const DISK_FREE_SHARE_MIN = 0.1;

/** @type {(name: string, tag: string, tone: string, detail: string) => Concern[]} */
const concern = (name, tag, tone, detail) => [{ name, tag, tone, detail: sentence(detail), href: to(['cluster']) }];

/** @param {import('../types.js').Member} member */
function nodeConcerns({ name, present, why_absent: reason, slow, disk }) {
  if (!present) return concern(name, 'unreachable', 'bad', reason ?? 'the node is not responding');
  if (slow) return concern(name, 'slow', 'warn', slow);
  const isDiskLow = disk && disk.free < disk.total * DISK_FREE_SHARE_MIN;
  return isDiskLow
    ? concern(name, 'low disk space', 'warn', `${bytes(disk.free)} of ${bytes(disk.total)} is free`)
    : [];
}

/** @param {import('../types.js').Cluster} [cluster] @returns {Concern[]} */
export function clusterConcerns(cluster) {
  if (!cluster?.groups) return cluster?.members.flatMap(nodeConcerns) ?? [];
  return cluster.groups.flatMap(({ group, silent, members }) =>
    silent
      ? concern(`Shard ${group}`, 'unreachable', 'bad', 'its queues are unavailable')
      : members.flatMap(nodeConcerns),
  );
}

/**
 * Returns the failing schedules. Only the first page of schedules is checked.
 * @returns {Concern[]}
 */
export function useScheduleConcerns() {
  /** @type {(signal: AbortSignal) => Promise<import('../types.js').Schedules | undefined>} */
  const load = (signal) => getGlobal('/schedules', { signal });
  const { data } = useLive(load, 'schedules', { every: 60_000 });
  return (data?.schedules ?? []).flatMap(({ name, error, paused }) =>
    error && !paused
      ? { name, tag: 'schedule failing', tone: 'warn', detail: sentence(error), href: to(['schedules']) }
      : [],
  );
}
