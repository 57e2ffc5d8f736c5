// Names the cluster, and finds the dashboards of its other nodes.

/** @param {string} address */
function parts(address) {
  const colon = address.lastIndexOf(':');
  return { host: address.slice(0, colon), port: Number(address.slice(colon + 1)) };
}

/**
 * This page's URL on the other nodes. Assumes that all have the same offset between peer and API port, as identical
 * machines and `trellis local` do.
 * @param {import('./types.js').Cluster} cluster
 */
export function otherNodes({ node, members: near, groups: shards }) {
  const members = shards?.flatMap((shard) => shard.members) ?? near;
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

/**
 * Returns the setting `cluster_name`, or undefined if it is not set. In that case the API reports
 * the first 8 digits of the cluster's ID, which are not worth showing.
 * @param {import('./types.js').Cluster} [cluster]
 */
export const clusterName = (cluster) => (/^[\da-f]{8}$/.test(cluster?.name ?? '') ? undefined : cluster?.name);
