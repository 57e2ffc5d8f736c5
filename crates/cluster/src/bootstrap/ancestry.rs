//! Decides whether two clusters have the same jobs, and which of them must not start. This module
//! does no I/O. See ADR 0038.

use std::cmp::Reverse;

use trellis_rpc::{ClusterId, pb};

use crate::convert::decode_cluster_id;

/// What a hello or its reply says about the sender and the origin of its data.
#[derive(Clone, Debug)]
pub(super) struct Ancestry {
    pub node: u64,
    pub boot_id: u64,
    pub name: String,
    pub cluster: ClusterId,
    /// The clusters from which restores and recoveries have led to this one.
    pub ancestors: Vec<ClusterId>,
    /// The cluster time of the data, if the cluster has not run since its restore or recovery.
    pub unstarted_data_ms: Option<u64>,
    /// Whether the sender is in contact with a leader.
    pub is_serving: bool,
}

impl Ancestry {
    /// Returns `None` if the sender is not bound to a cluster.
    pub(super) fn from_request(request: &pb::HelloRequest) -> Option<Self> {
        let ancestors = request.ancestors.iter();
        Some(Self {
            node: request.from,
            boot_id: request.boot_id,
            name: request.name.clone(),
            cluster: decode_cluster_id(request.cluster.as_deref()?)?,
            ancestors: ancestors.filter_map(|id| decode_cluster_id(id)).collect(),
            unstarted_data_ms: request.unstarted_data_ms,
            is_serving: request.serving_ms > 0,
        })
    }

    /// Returns `None` if the sender is not bound to a cluster.
    pub(super) fn from_reply(reply: &pb::HelloReply) -> Option<Self> {
        let ancestors = reply.ancestors.iter();
        Some(Self {
            node: reply.from,
            boot_id: reply.boot_id,
            name: reply.name.clone(),
            cluster: decode_cluster_id(reply.cluster.as_deref()?)?,
            ancestors: ancestors.filter_map(|id| decode_cluster_id(id)).collect(),
            unstarted_data_ms: reply.unstarted_data_ms,
            is_serving: reply.serving_ms > 0,
        })
    }

    pub(super) fn descends_from(&self, cluster: ClusterId) -> bool {
        self.ancestors.contains(&cluster)
    }

    /// Whether the two nodes would deliver the same jobs independently of each other.
    pub(super) fn conflicts_with(&self, other: &Self) -> bool {
        if self.cluster == other.cluster {
            // Each copy of a restored directory is a majority by itself.
            return self.node == other.node && self.boot_id != other.boot_id;
        }
        self.descends_from(other.cluster)
            || other.descends_from(self.cluster)
            || self.ancestors.iter().any(|id| other.descends_from(*id))
    }

    /// Whether this node may have changes that `other` lacks. Only data with an earlier time is
    /// known to have none. Equal times prove nothing, because several log entries can have the same
    /// time. A cluster that has run reports no time, so it cannot be compared.
    pub(super) fn may_be_newer_than(&self, other: &Self) -> bool {
        let times = self.unstarted_data_ms.zip(other.unstarted_data_ms);
        times.is_none_or(|(own_ms, other_ms)| own_ms >= other_ms)
    }

    /// Whether this node must stop in favor of `other`. Of two nodes, at most one must.
    ///
    /// A cluster that has run never yields, because it may have the only copy of new jobs. If
    /// neither has run, the newer data wins, and then the smaller name.
    pub(super) fn yields_to(&self, other: &Self) -> bool {
        let Some(own_ms) = self.unstarted_data_ms else {
            return false;
        };
        // The operator has chosen to replace an ancestor, whose nodes may still be running.
        if !self.conflicts_with(other) || self.descends_from(other.cluster) {
            return false;
        }
        other.descends_from(self.cluster)
            || other.unstarted_data_ms.is_none_or(|other_ms| {
                (Reverse(other_ms), &other.name, other.boot_id)
                    < (Reverse(own_ms), &self.name, self.boot_id)
            })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The only node of the cluster `id`.
    fn node(id: u64, ancestors: &[u128], unstarted_data_ms: Option<u64>) -> Ancestry {
        Ancestry {
            node: id,
            boot_id: id,
            name: format!("n{id}"),
            cluster: ClusterId(id.into()),
            ancestors: ancestors.iter().copied().map(ClusterId).collect(),
            unstarted_data_ms,
            is_serving: unstarted_data_ms.is_none(),
        }
    }

    #[track_caller]
    fn assert_wins(winner: &Ancestry, loser: &Ancestry) {
        assert!(loser.yields_to(winner));
        assert!(!winner.yields_to(loser));
    }

    #[test]
    fn a_cluster_that_has_run_wins_then_the_newer_data_then_the_smaller_name() {
        assert_wins(&node(3, &[1], None), &node(2, &[1], Some(9)));
        assert_wins(&node(3, &[1], Some(9)), &node(2, &[1], Some(8)));
        assert_wins(&node(2, &[1], Some(9)), &node(3, &[1], Some(9)));
    }

    #[test]
    fn clusters_that_have_run_conflict_over_generations_but_do_not_yield() {
        let grandchild = node(4, &[1, 2], None);
        for other in [node(1, &[], None), node(2, &[1], None), node(3, &[1], None)] {
            assert!(grandchild.conflicts_with(&other) && other.conflicts_with(&grandchild));
            assert!(!grandchild.yields_to(&other) && !other.yields_to(&grandchild));
        }
    }

    #[test]
    fn a_replacement_does_not_yield_to_its_ancestor() {
        let replacement = node(3, &[1, 2], Some(8));
        assert!(!replacement.yields_to(&node(2, &[1], None)));
        assert_wins(&replacement, &node(2, &[1], Some(9)));
    }

    #[test]
    fn a_node_may_be_newer_unless_the_other_reports_a_later_time() {
        let own = node(2, &[1], Some(8));
        for other_ms in [None, Some(7), Some(8)] {
            assert!(own.may_be_newer_than(&node(3, &[1], other_ms)));
        }
        assert!(!own.may_be_newer_than(&node(3, &[1], Some(9))));
    }

    #[test]
    fn one_copy_of_a_restored_directory_wins() {
        let original = node(2, &[1], Some(9));
        let copy = Ancestry {
            boot_id: 7,
            ..original.clone()
        };
        assert_wins(&original, &copy);
    }

    #[test]
    fn a_node_has_no_conflict_with_itself_a_member_or_an_unrelated_cluster() {
        let own = node(2, &[1], Some(9));
        let member = Ancestry {
            cluster: own.cluster,
            ..node(3, &[1], None)
        };
        for other in [own.clone(), member, node(4, &[], None), node(6, &[5], None)] {
            assert!(!own.conflicts_with(&other) && !own.yields_to(&other));
        }
    }
}
