// What needs attention apart from queues: nodes, shards and schedules.

import { getGlobal } from '../api.js';
import { useLive } from '../live.js';
import { to } from '../route.js';
import { bytes, sentence } from '../text.js';

/** @typedef {import('./status.js').Concern} Concern */
/** @typedef {import('../types.js').Assessment} Assessment */
/** @typedef {import('../types.js').Member} Member */
/** @typedef {import('../types.js').Memory} Memory */

const DISK_FREE_SHARE_MIN = 0.1;
const MEMORY_SHARE_MAX = 0.8;

/** @param {Memory} memory */
export const isMemoryLow = ({ used, allowed }) => used >= Math.max(allowed, 1) * MEMORY_SHARE_MAX;

/** @param {Memory} memory */
export const describeMemory = ({ used, allowed }) =>
  `Jobs use ${bytes(used)} of ${bytes(allowed)} of memory. At the limit, new jobs are refused.`;

/** @type {(name: string, tag: string, tone: string, detail: string) => Concern[]} */
const concern = (name, tag, tone, detail) => [{ name, tag, tone, detail: sentence(detail), href: to(['cluster']) }];

/**
 * Returns the state of a member that the cluster cannot rely on.
 * @param {Member} member
 * @param {Assessment} [assessment]
 */
export function memberProblem({ id, voter, present, why_absent: whyAbsent, activity, slow }, assessment) {
  if (activity) return { tag: voter ? 'does not count' : 'joining', tone: 'warn', detail: `it ${activity}` };
  if (slow) return { tag: 'slow', tone: 'warn', detail: slow };
  const reason = assessment?.voters.find(({ node }) => node === id)?.reason;
  const detail = reason && `it ${reason}`;
  if (!present) return { tag: 'unreachable', tone: 'bad', detail: detail ?? whyAbsent ?? 'the node is not responding' };
  return detail ? { tag: 'does not count', tone: 'warn', detail } : undefined;
}

/** Returns why the failure tolerance is unknown, if it is. @param {Assessment} [assessment] */
export function whyUnknown(assessment) {
  if (!assessment) return 'the node that responded has made no assessment';
  return assessment.failure_tolerance === null ? (assessment.note ?? 'evidence is missing') : undefined;
}

/** @param {Assessment} [assessment] */
export const warningConcerns = (assessment) =>
  (assessment?.warnings ?? []).flatMap(({ name, node, cause, next_step: nextStep }) =>
    concern(node, name, 'warn', `${cause}; ${nextStep}`),
  );

/** @param {Member} member @param {Assessment} [assessment] */
function nodeConcerns(member, assessment) {
  const { name, disk } = member;
  const problem = memberProblem(member, assessment);
  if (problem) return concern(name, problem.tag, problem.tone, problem.detail);
  const isDiskLow = disk && disk.free < disk.total * DISK_FREE_SHARE_MIN;
  return isDiskLow
    ? concern(name, 'low disk space', 'warn', `${bytes(disk.free)} of ${bytes(disk.total)} is free`)
    : [];
}

/** @param {string} name @param {{members: Member[], assessment?: Assessment, memory?: Memory}} shard */
function shardConcerns(name, { members, assessment, memory }) {
  const hasLostTolerance = assessment?.failure_tolerance === 0 && assessment.voters.length >= 3;
  const reason = whyUnknown(assessment);
  return [
    ...(reason ? concern(name, 'tolerance unknown', 'warn', reason) : []),
    ...members.flatMap((member) => nodeConcerns(member, assessment)),
    ...(hasLostTolerance
      ? concern(name, 'no failure tolerance', 'warn', 'if another node fails, the queues may become unavailable')
      : []),
    ...(memory && isMemoryLow(memory) ? concern(name, 'low memory', 'bad', describeMemory(memory)) : []),
    ...warningConcerns(assessment),
  ];
}

/** @param {import('../types.js').Cluster} [cluster] @returns {Concern[]} */
export function clusterConcerns(cluster) {
  if (!cluster) return [];
  if (!cluster.groups) return shardConcerns('Cluster', cluster);
  return cluster.groups.flatMap((shard) =>
    shard.silent
      ? concern(`Shard ${shard.group}`, 'unreachable', 'bad', 'its queues are unavailable')
      : shardConcerns(`Shard ${shard.group}`, shard),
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
