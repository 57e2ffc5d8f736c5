// The cluster page: node health and recovery advice.

import { clusterName, otherNodes } from '../nodes.js';
import { Command } from '../parts.js';
import { DASH, bytes, count, sentence } from '../text.js';
import { html } from '../ui.js';
import { MemoryLine } from './memory.js';

/** @typedef {import('../types.js').Cluster} Cluster */
/** @typedef {import('../types.js').Member} Member */

/** @param {{cluster?: Cluster}} props */
export function ClusterPage({ cluster }) {
  if (!cluster) return html`<h1>Cluster</h1>`;
  const { groups: shards, members } = cluster;
  const name =
    clusterName(cluster) ?? (cluster.name && html`ID ${cluster.name}. Set <code>cluster_name</code> to name it.`);
  const title = html`<div class="title"><h1>Cluster</h1><span class="quiet">${name}</span></div>`;
  if (!shards)
    return html`${title}<${MemoryLine} memory=${cluster.memory} /><${Nodes} members=${members} cluster=${cluster} />`;
  return html`${title}
    <p>Each queue belongs to one shard. Every node shows all queues.</p>
    ${shards.map(
      (shard) => html`<section key=${shard.group}>
        <h2>Shard ${shard.group}</h2>
        <p>${owned(shard)}</p>
        ${
          shard.silent
            ? html`<p class="health warn">This shard is unreachable. Its queues are unavailable until a majority of its nodes returns.</p>`
            : html`<${MemoryLine} memory=${shard.memory} /><${Nodes} members=${shard.members} cluster=${cluster} />`
        }
      </section>`,
    )}`;
}

/** @param {import('../types.js').Shard} shard */
function owned({ group: number, queues }) {
  const names = queues.map((name, i) => html`${i > 0 && ', '}<code>${name}</code>`);
  if (number > 0) return queues.length > 0 ? html`Owns the queues ${names}.` : 'Owns no queues.';
  return html`Owns all queues not assigned to another shard${queues.length > 0 && html`, and ${names}`}.`;
}

/** The nodes of one shard. @param {{members: Member[], cluster: Cluster}} props */
function Nodes({ members, cluster }) {
  const links = new Map(otherNodes(cluster).map(({ name, href }) => [name, href]));
  const sorted = members.toSorted((a, b) => a.name.localeCompare(b.name, 'en', { numeric: true }));
  const voters = members.filter((member) => member.voter);
  const present = voters.filter((member) => member.present).length;
  const needed = Math.floor(voters.length / 2) + 1;
  const spare = present - needed;
  return html`<p class=${spare > 0 ? 'health good' : 'health warn'}>
      ${
        spare > 0
          ? `Can tolerate ${spare === 1 ? 'one node failure' : `${spare} node failures`}.`
          : spare === 0
            ? voters.length === 1
              ? 'A single node tolerates no failures. Add two more nodes.'
              : 'No fault tolerance: if another node fails, the queues become unavailable.'
            : 'No majority: the queues are unavailable until more nodes return.'
      }
    </p>
    <table class="list">
      <thead>
        <tr>
          <th scope="col">Node</th><th scope="col">Status</th><th scope="col" class="number">Entries behind</th>
          <th scope="col" class="number">Free disk</th><th scope="col">Version</th>
        </tr>
      </thead>
      <tbody>${sorted.map((member) => html`<${Row} key=${member.name} member=${member} cluster=${cluster} href=${links.get(member.name)} />`)}</tbody>
    </table>
    ${members.some((member) => !member.present) && html`<${Advice} members=${members} />`}`;
}

/** @param {{member: Member, cluster: Cluster, href?: string}} props */
function Row({ member, cluster, href }) {
  const { name, disk } = member;
  const role = member.leader ? 'leader' : member.voter ? 'follower' : 'learner (non-voting)';
  const problem = (/** @type {string} */ state, /** @type {string | null} */ reason) =>
    html`<span class="tag warn">${state}</span> ${sentence(reason ?? '')}`;
  const free = disk && disk.total > 0 ? `${bytes(disk.free)} of ${bytes(disk.total)}` : DASH;
  return html`<tr>
    <th scope="row">
      ${href ? html`<a href=${href} title="Open this page on that node">${name}</a>` : name}
      ${name === cluster.node && html` <span class="tag">this node</span>`}
    </th>
    <td>${member.slow ? problem('slow', member.slow) : member.present ? role : problem('unreachable', member.why_absent)}</td>
    <td class="number" data-label="entries behind" title=${member.lag === null ? 'Available only on the leader' : undefined}>${count(member.lag)}</td>
    <td class="number" data-label="free disk">${free}</td>
    <td data-label="version">${member.version ?? DASH}</td>
  </tr>`;
}

/** @param {{members: Member[]}} props */
function Advice({ members }) {
  const absent = members.filter((member) => !member.present);
  return html`<h2>What to do</h2>
    <p>Restart the node. It rejoins automatically, even with an empty disk. If it is permanently lost, remove it through another
      node of its shard and add a new one:</p>
    <${Command} text=${absent.map(({ name }) => `trellis member remove ${name}`).join('\n')} />`;
}
