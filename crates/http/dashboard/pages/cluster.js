// The cluster page: node health and recovery advice.

import { may } from '../api.js';
import { clusterName, otherNodes } from '../nodes.js';
import { Command, Empty, Fault, ManualLink, withCode } from '../parts.js';
import { DASH, bytes, count, sentence } from '../text.js';
import { html } from '../ui.js';
import { describeMemory, isMemoryLow, memberProblem, warningConcerns, whyUnknown } from './health.js';

/** @typedef {import('../types.js').Assessment} Assessment */
/** @typedef {import('../types.js').Cluster} Cluster */
/** @typedef {import('../types.js').Member} Member */

/** @param {{cluster?: Cluster, problem?: import('../api.js').Problem}} props */
export function ClusterPage({ cluster, problem }) {
  if (!may('read', '*')) {
    return html`<h1>Cluster</h1>
      <${Empty}>Only a token that may read all queues can see the nodes. If your queues are unavailable, ask the cluster’s operator.<//>`;
  }
  if (!cluster) return html`<h1>Cluster</h1><${Fault} problem=${problem} />`;
  const { groups: shards } = cluster;
  const name =
    clusterName(cluster) ?? (cluster.name && html`ID ${cluster.name}. Set <code>cluster_name</code> to name it.`);
  const title = html`<div class="title"><h1>Cluster</h1><span class="quiet">${name}</span></div>`;
  if (problem) {
    return html`${title}<p class="health warn">The status of the nodes is unknown, because ${cluster.node} has stopped reporting it.</p>`;
  }
  if (!shards)
    return html`${title}<${MemoryLine} memory=${cluster.memory} /><${Nodes} shard=${cluster} cluster=${cluster} />`;
  return html`${title}
    <p>Each queue belongs to one shard. Every node shows all queues.</p>
    ${shards.map(
      (shard) => html`<section key=${shard.group}>
        <h2>Shard ${shard.group}</h2>
        <p>${owned(shard)}</p>
        ${
          shard.silent
            ? html`<p class="health warn">This shard is unreachable. Its queues are unavailable until a majority of its nodes returns.</p>`
            : html`<${MemoryLine} memory=${shard.memory} /><${Nodes} shard=${shard} cluster=${cluster} />`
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

/** @param {{memory?: import('../types.js').Memory}} props */
const MemoryLine = ({ memory }) =>
  memory && html`<p class=${isMemoryLow(memory) ? 'health bad' : 'health'}>${describeMemory(memory)}</p>`;

/** @param {{assessment?: Assessment}} props */
function Tolerance({ assessment }) {
  const reason = whyUnknown(assessment);
  if (!assessment || reason)
    return html`<p class="health warn">The failure tolerance is unknown: ${withCode(reason ?? '')}.</p>`;
  const { failure_tolerance: spare, voters, note } = assessment;
  const caveat = note && withCode(` ${sentence(note)}`);
  if (spare)
    return html`<p class="health good">Can tolerate ${spare === 1 ? 'one node failure' : `${spare} node failures`}.${caveat}</p>`;
  if (voters.length === 1) return html`<p>A single node tolerates no failures. Three nodes tolerate one.</p>`;
  return html`<p class="health warn">No failure tolerance: if another node fails, the queues may become unavailable.${caveat}</p>`;
}

/** The nodes of one shard. @param {{shard: {members: Member[], leader: string | null, assessment?: Assessment}, cluster: Cluster}} props */
function Nodes({ shard: { members, leader, assessment }, cluster }) {
  const links = new Map(otherNodes(cluster).map(({ name, href }) => [name, href]));
  const sorted = members.toSorted((a, b) => a.name.localeCompare(b.name, 'en', { numeric: true }));
  const absent = members.filter((member) => !member.present && !member.activity);
  const voters = members.filter((member) => member.voter);
  const hasMajority = Boolean(leader) && 2 * voters.filter((member) => member.present).length > voters.length;
  return html`<${Tolerance} assessment=${assessment} />
    ${warningConcerns(assessment).map(({ name, tag, detail }) => html`<p><span class="tag warn">${tag}</span> <b>${name}</b>: ${withCode(detail)}</p>`)}
    <table class="list">
      <thead>
        <tr>
          <th scope="col">Node</th><th scope="col">Status</th><th scope="col" class="number">Entries behind</th>
          <th scope="col" class="number">Free disk</th><th scope="col">Version</th>
        </tr>
      </thead>
      <tbody>${sorted.map((member) => html`<${Row} key=${member.id} member=${member} assessment=${assessment} cluster=${cluster} href=${links.get(member.name)} />`)}</tbody>
    </table>
    ${absent.length > 0 && html`<${Advice} absent=${absent} hasMajority=${hasMajority} />`}`;
}

/** @param {{member: Member, assessment?: Assessment, cluster: Cluster, href?: string}} props */
function Row({ member, assessment, cluster, href }) {
  const { name, disk } = member;
  const role = member.leader ? 'leader' : member.voter ? 'follower' : 'learner (non-voting)';
  const problem = memberProblem(member, assessment);
  const free = member.present && disk && disk.total > 0 ? `${bytes(disk.free)} of ${bytes(disk.total)}` : DASH;
  return html`<tr>
    <th scope="row">
      ${href ? html`<a href=${href} title="Open this page on that node">${name}</a>` : name}
      ${name === cluster.node && html` <span class="tag">this node</span>`}
    </th>
    <td>${problem ? html`<span class="tag warn">${problem.tag}</span> ${withCode(sentence(problem.detail))}` : role}</td>
    <td class="number" data-label="entries behind" title=${member.lag === null ? 'Available only on the leader' : undefined}>${count(member.lag)}</td>
    <td class="number" data-label="free disk">${free}</td>
    <td data-label="version">${member.version ?? DASH}</td>
  </tr>`;
}

/** @param {{absent: Member[], hasMajority: boolean}} props */
function Advice({ absent, hasMajority }) {
  if (!hasMajority) {
    return html`<h2>What to do</h2>
      <p>Restart the unreachable nodes with their data, or restore the network between them. Until a majority is back, no
        node can be added or removed.<${ManualLink} page="docs/runbooks/alerts.md" anchor="trellisnoleader">If they are lost for good<//></p>`;
  }
  return html`<h2>What to do</h2>
    <p>Restart the node with its data. It rejoins automatically. If it is permanently lost, remove it through another
      node of its shard and add a new one:</p>
    <${Command} text=${absent.map(({ name }) => `trellis member remove ${name}`).join('\n')} />`;
}
