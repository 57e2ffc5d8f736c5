// The cluster page: node health and recovery advice.

import { Command } from '../parts.js';
import { DASH, bytes, count } from '../text.js';
import { html } from '../ui.js';

/** @typedef {import('../types.js').Cluster} Cluster */
/** @typedef {import('../types.js').Member} Member */

/** @param {string} address */
function parts(address) {
  const colon = address.lastIndexOf(':');
  return { host: address.slice(0, colon), port: Number(address.slice(colon + 1)) };
}

/**
 * This page's URL on the other nodes. Assumes that all have the same offset between peer and API port, as identical
 * machines and `trellis local` do.
 * @param {Cluster} cluster
 */
export function otherNodes({ node, members: near, groups }) {
  const members = groups?.flatMap((group) => group.members) ?? near;
  const own = members.find((member) => member.name === node)?.address;
  // Behind a reverse proxy, the other nodes' URLs are unknown.
  if (!own || location.pathname !== '/') return [];
  const here = parts(own);
  const port = Number(location.port || (location.protocol === 'https:' ? 443 : 80));
  return members
    .filter((member) => member.name !== node && member.address && member.present)
    .map((member) => {
      const there = parts(member.address ?? '');
      const host = there.host === here.host ? location.hostname : there.host;
      const url = `${location.protocol}//${host}:${port + there.port - here.port}${location.pathname}${location.hash}`;
      return { name: member.name, href: url };
    });
}

/** @param {{cluster?: Cluster}} props */
export function ClusterPage({ cluster }) {
  if (!cluster) return html`<h1>Cluster</h1>`;
  const { groups, members } = cluster;
  if (!groups) return html`<h1>Cluster</h1><${Nodes} members=${members} cluster=${cluster} />`;
  return html`<h1>Cluster</h1>
    <p>Queues are sharded across groups of nodes. Every node shows all queues.</p>
    ${groups.map(
      (group) => html`<section key=${group.group}>
        <h2>Group ${group.group}</h2>
        <p>${owned(group)}</p>
        ${group.silent
          ? html`<p class="health warn">This group is unreachable. Its queues are unavailable until a majority of its nodes returns.</p>`
          : html`<${Nodes} members=${group.members} cluster=${cluster} />`}
      </section>`,
    )}`;
}

/** @param {import('../types.js').Group} group */
function owned({ group, queues }) {
  const names = queues.map((name, i) => html`${i > 0 && ', '}<code>${name}</code>`);
  if (group > 0) return queues.length > 0 ? html`Owns the queues ${names}.` : 'Owns no queues.';
  return html`Owns all queues not assigned to another group${queues.length > 0 && html`, and ${names}`}.`;
}

/** The nodes of one group. @param {{members: Member[], cluster: Cluster}} props */
function Nodes({ members, cluster }) {
  const links = new Map(otherNodes(cluster).map(({ name, href }) => [name, href]));
  const voters = members.filter((member) => member.voter);
  const present = voters.filter((member) => member.present).length;
  const needed = Math.floor(voters.length / 2) + 1;
  const spare = present - needed;
  return html`<p class=${spare > 0 ? 'health good' : 'health warn'}>
      ${spare > 0
        ? `Can tolerate ${spare === 1 ? 'one node failure' : `${spare} node failures`}.`
        : spare === 0
          ? voters.length === 1
            ? 'A single node tolerates no failures. Add two more nodes.'
            : 'No fault tolerance: if another node fails, the queues become unavailable.'
          : 'No majority: the queues are unavailable until more nodes return.'}
    </p>
    <table class="list">
      <thead>
        <tr>
          <th scope="col">Node</th><th scope="col">Status</th><th scope="col" class="number">Entries behind</th>
          <th scope="col" class="number">Free disk</th><th scope="col">Version</th>
        </tr>
      </thead>
      <tbody>${members.map((member) => html`<${Row} key=${member.name} member=${member} cluster=${cluster} href=${links.get(member.name)} />`)}</tbody>
    </table>
    ${members.some((member) => !member.present) && html`<${Advice} members=${members} />`}`;
}

/** @param {{member: Member, cluster: Cluster, href?: string}} props */
function Row({ member, cluster, href }) {
  const { name, disk } = member;
  const role = member.leader ? 'leader' : member.voter ? 'follower' : 'learner (non-voting)';
  const free = disk && disk.total > 0 ? `${bytes(disk.free)} of ${bytes(disk.total)}` : DASH;
  return html`<tr>
    <th scope="row">
      ${href ? html`<a href=${href} title="Open this page on that node">${name}</a>` : name}
      ${name === cluster.node && html` <span class="tag">this node</span>`}
    </th>
    <td>${member.present ? role : html`<span class="tag warn">unreachable</span> ${member.why_absent}`}</td>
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
      node of its group and add a new one:</p>
    <${Command} text=${absent.map(({ name }) => `trellis member remove ${name}`).join('\n')} />`;
}
