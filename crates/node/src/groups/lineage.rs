//! Decides which clusters belong to a sharded cluster after restores and recoveries.
//!
//! A restored or recovered group has a new cluster ID, which no other group knows. Each group
//! therefore remembers the clusters that it descends from, and those that were replaced as other
//! groups. Two groups are related if they know a common cluster, however many of them were restored
//! since.
//!
//! Being related is not enough to be trusted, because a copy that was restored for a test is
//! related too. A group trusts another cluster only after an operator's `group replace`, sent to
//! that group or to a group 0 that it trusts. A restored group 0 also learns of clusters from the
//! groups that it trusts.

use trellis_queue::{Machine, ReplacedCluster, RoutingTable};
use trellis_rpc::{ClusterId, codec::decode_routing_table, pb};
use trellis_types::GroupId;

/// What one cluster knows about its own identity and that of the other groups.
#[derive(Clone, Debug)]
pub(super) struct Lineage {
    group: GroupId,
    cluster_id: [u64; 2],
    /// The cluster ID of each group in its routing table.
    listed: Vec<(GroupId, [u64; 2])>,
    replaced: Vec<ReplacedCluster>,
}

fn listed(table: Option<&RoutingTable>) -> Vec<(GroupId, [u64; 2])> {
    let groups = table.iter().flat_map(|table| &table.groups);
    groups
        .map(|entry| (entry.number, entry.cluster_id))
        .collect()
}

impl Lineage {
    pub(super) fn local(machine: &Machine, cluster: ClusterId) -> Self {
        Self {
            group: machine.group(),
            cluster_id: cluster.halves(),
            listed: listed(machine.routing()),
            replaced: machine.replaced_clusters().to_vec(),
        }
    }

    pub(super) fn remote(reply: &pb::AdoptReply) -> Self {
        let replaced = reply.replaced_clusters.iter();
        Self {
            group: GroupId(u16::try_from(reply.group).unwrap_or(u16::MAX)),
            cluster_id: [reply.cluster_high, reply.cluster_low],
            listed: listed(reply.table.clone().and_then(decode_routing_table).as_ref()),
            replaced: replaced.map(|&cluster| cluster.into()).collect(),
        }
    }

    /// Returns every cluster that this one knows to be, or to have been, a group.
    pub(super) fn known(&self) -> impl Iterator<Item = (GroupId, [u64; 2])> {
        let replaced = self.replaced.iter();
        (self.listed.iter().copied())
            .chain(replaced.map(|cluster| (cluster.group, cluster.cluster_id)))
            .chain([(self.group, self.cluster_id)])
    }

    pub(super) fn is_related_to(&self, other: &Self) -> bool {
        self.known()
            .any(|ours| other.known().any(|theirs| ours == theirs))
    }

    /// Returns the cluster that this one was restored or recovered from.
    pub(super) fn parent(&self) -> Option<[u64; 2]> {
        let parent = self
            .replaced
            .iter()
            .rfind(|cluster| cluster.group == self.group);
        parent.map(|cluster| cluster.cluster_id)
    }

    pub(super) fn has_replaced(&self, cluster_id: [u64; 2]) -> bool {
        let mut replaced = self.replaced.iter();
        replaced.any(|cluster| cluster.cluster_id == cluster_id)
    }

    /// Whether the cluster is a current group. The table of a restored group 0 may still list a
    /// replaced one.
    pub(super) fn trusts(&self, cluster_id: [u64; 2]) -> bool {
        self.listed.iter().any(|(_, listed)| *listed == cluster_id)
            && !self.has_replaced(cluster_id)
    }

    /// Whether the routing table names another copy of this group, which is not one that this
    /// cluster descends from.
    pub(super) fn is_superseded(&self) -> bool {
        self.listed.iter().any(|&(group, listed)| {
            group == self.group && listed != self.cluster_id && !self.has_replaced(listed)
        })
    }

    /// Returns the clusters that become replaced if `successor` is accepted as the group `group`.
    pub(super) fn replaced_by(&self, successor: &Self, group: GroupId) -> Vec<ReplacedCluster> {
        let ancestors = successor.replaced.iter().copied();
        let listed = self.listed.iter();
        ancestors
            .chain(listed.map(|&(group, cluster_id)| ReplacedCluster { group, cluster_id }))
            .filter(|cluster| cluster.group == group && cluster.cluster_id != successor.cluster_id)
            .filter(|cluster| !self.replaced.contains(cluster))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The cluster `id` as the group `group`, with the cluster IDs of groups 0 and 1 in its table.
    fn shard(group: u16, id: u64, table: [u64; 2], ancestors: &[u64]) -> Lineage {
        let replaced = ancestors.iter().map(|&ancestor| ReplacedCluster {
            group: GroupId(group),
            cluster_id: [0, ancestor],
        });
        Lineage {
            group: GroupId(group),
            cluster_id: [0, id],
            listed: vec![(GroupId(0), [0, table[0]]), (GroupId(1), [0, table[1]])],
            replaced: replaced.collect(),
        }
    }

    #[test]
    fn copies_of_any_generation_are_related() {
        let third_generation = shard(0, 12, [12, 21], &[10, 11]);
        let from_the_first_backup = shard(1, 29, [10, 20], &[20]);
        assert!(third_generation.is_related_to(&from_the_first_backup));
        assert!(!third_generation.trusts([0, 29]));
        assert!(!third_generation.is_related_to(&shard(1, 41, [30, 40], &[40])));
    }

    #[test]
    fn a_replacement_supersedes_the_listed_copy_and_its_own_ancestors() {
        let mut first = shard(0, 10, [10, 21], &[]);
        let successor = shard(1, 22, [10, 20], &[20]);
        first.replaced = first.replaced_by(&successor, GroupId(1));
        assert!(first.has_replaced([0, 20]) && first.has_replaced([0, 21]));
        assert!(!first.has_replaced([0, 22]) && !first.trusts([0, 21]));
        assert!(!successor.is_superseded());
        assert!(shard(1, 21, [10, 22], &[20]).is_superseded());
    }
}
