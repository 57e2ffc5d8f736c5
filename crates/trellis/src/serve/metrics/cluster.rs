//! The metrics that come from the node's status: identity, health, Raft, peers and capacity.

use std::collections::{BTreeMap, BTreeSet};

use trellis_api::assessment::Assessment;
use trellis_http::Metrics;
use trellis_node::cluster::{MemberStatus, Status};

/// Adds the metrics that a node reports even if its state is out of date.
pub(super) fn add_status(metrics: &mut Metrics, status: &Status) {
    add_identity(metrics, &status.version, &status.node, &status.name);
    if let Some(cluster) = &status.cluster {
        metrics.gauge_family(
            "cluster_info",
            "Always 1. The label `cluster` is the ID of the cluster",
            [([("cluster", cluster.as_str())], 1)],
        );
    }
    let readiness = Readiness {
        is_quarantined: status.quarantined.is_some(),
        is_ready: status.ready,
        is_draining: status.draining,
    };
    readiness.add_to(metrics);
    add_faults(metrics, status);
    add_assessment(metrics, &status.assessment);
    add_raft(metrics, status);
    add_peers(metrics, status);
    add_local_capacity(metrics, status);
}

/// Adds the identity and readiness metrics before the node has started. Readiness is reported as 0
/// and not omitted, because a missing series triggers no alert.
pub(super) fn add_status_without_node(metrics: &mut Metrics, name: &str, is_quarantined: bool) {
    let unknown_id = "";
    add_identity(metrics, env!("CARGO_PKG_VERSION"), unknown_id, name);
    let readiness = Readiness {
        is_quarantined,
        is_ready: false,
        is_draining: false,
    };
    readiness.add_to(metrics);
}

fn add_identity(metrics: &mut Metrics, version: &str, node: &str, name: &str) {
    metrics.gauge_family(
        "build_info",
        "Always 1. The label `version` is the version of this binary",
        [([("version", version)], 1)],
    );
    metrics.gauge_family(
        "node_info",
        "Always 1. The labels `node` and `name` are the ID and the name of this node",
        [([("node", node), ("name", name)], 1)],
    );
}

/// The gauges that are reported even before the node has started.
struct Readiness {
    is_quarantined: bool,
    is_ready: bool,
    is_draining: bool,
}

impl Readiness {
    fn add_to(&self, metrics: &mut Metrics) {
        metrics.gauge(
            "quarantined",
            "Whether this node has quarantined itself because its data may be incorrect",
            self.is_quarantined,
        );
        metrics.gauge(
            "ready",
            "Whether this node is ready for clients, as reported by /readyz",
            self.is_ready,
        );
        metrics.gauge(
            "draining",
            "Whether this node is draining",
            self.is_draining,
        );
    }
}

fn add_faults(metrics: &mut Metrics, status: &Status) {
    let is_slow = status
        .members
        .iter()
        .any(|member| member.node == status.node && member.slow.is_some());
    metrics.gauge(
        "slow",
        "Whether the leader has found this node slower than its peers",
        is_slow,
    );
    metrics.gauge(
        "cluster_forked",
        "Whether this cluster and another with the same jobs are both serving clients",
        status.forked.is_some(),
    );
    metrics.counter(
        "digest_mismatches",
        "Mismatches detected between two replicas. Report any as a bug",
        status.digest_mismatches,
    );
}

fn add_assessment(metrics: &mut Metrics, assessment: &Assessment) {
    // Unknown is the lowest value, so the maximum over all nodes ignores one that is cut off.
    metrics.gauge(
        "failure_tolerance",
        "Voters that can fail now without stopping the cluster; -1 if that is unknown. A drain does not lower it. Take the maximum over nodes",
        assessment.failure_tolerance.map_or(-1, i64::from),
    );
    // A node can have several warnings of one kind. The label is not called `node`, because many
    // Kubernetes scrape configurations add a label of that name.
    let warnings: BTreeSet<_> = assessment
        .warnings
        .iter()
        .map(|warning| {
            [
                ("kind", warning.name.as_str()),
                ("member", warning.node.as_str()),
            ]
        })
        .collect();
    metrics.gauge_family(
        "warning",
        "1 for each warning of `trellis status`, by `kind` and `member`. A node without a leader reports only its own",
        warnings.into_iter().map(|labels| (labels, 1)),
    );
}

fn add_raft(metrics: &mut Metrics, status: &Status) {
    metrics.gauge(
        "raft_is_leader",
        "Whether this node is the leader and is acknowledged by a majority",
        status.leads,
    );
    metrics.gauge(
        "raft_has_leader",
        "Whether this node is in contact with a leader",
        status.leader.is_some(),
    );
    metrics.gauge("raft_term", "Latest known raft term", status.term);
    metrics.gauge(
        "raft_last_log_index",
        "Last index in the log",
        status.last_log,
    );
    metrics.gauge(
        "raft_commit_index",
        "Last known committed index",
        status.committed,
    );
    metrics.gauge("raft_applied_index", "Last applied index", status.applied);
    metrics.gauge(
        "raft_flushed_index",
        "Last index on this node's disk",
        status.flushed,
    );
    metrics.gauge(
        "raft_commit_wait_seconds",
        "How long the oldest uncommitted entry in this node's log has waited",
        status.commit_wait_ms / 1_000,
    );
    let voters = status.members.iter().filter(|member| member.voter).count();
    let learners = status.members.len() - voters;
    metrics.gauge("raft_voters", "Voting members", voters);
    metrics.gauge("raft_learners", "Members that are not voters yet", learners);
}

fn add_peers(metrics: &mut Metrics, status: &Status) {
    fn labels(peer: &MemberStatus) -> [(&'static str, &str); 1] {
        [("peer", &peer.name)]
    }

    let peers = distinct_peers(&status.members, &status.name);
    if peers.is_empty() {
        return;
    }
    metrics.gauge_family(
        "raft_replication_lag_entries",
        "Log entries that a `peer` is behind. Only the leader reports it",
        peers
            .iter()
            .filter_map(|peer| Some((labels(peer), peer.lag?))),
    );
    metrics.gauge_family(
        "peer_present",
        "Whether a `peer` has responded recently. During a replacement, `peer` means the new member of that name",
        peers.iter().map(|peer| (labels(peer), peer.present)),
    );
    metrics.gauge_family(
        "peer_slow",
        "Whether the leader has found a `peer` slower than the other members",
        peers.iter().map(|peer| (labels(peer), peer.slow.is_some())),
    );
    // Only a leader withdraws this finding, so a node without one would repeat it indefinitely.
    if status.leader.is_none() {
        return;
    }
    metrics.gauge_family(
        "peer_not_catching_up",
        "Whether a `peer` is reachable, but does not catch up with the leader",
        peers
            .iter()
            .map(|peer| (labels(peer), peer.not_catching_up.is_some())),
    );
}

/// Returns one member for each name except `own_name`, because no series may appear twice. A
/// replacement has the name of the absent voter that it replaces, and takes precedence over it.
fn distinct_peers<'a>(members: &'a [MemberStatus], own_name: &str) -> Vec<&'a MemberStatus> {
    let precedence = |member: &MemberStatus| (member.present, !member.voter);
    let mut peers: BTreeMap<&str, &MemberStatus> = BTreeMap::new();
    for member in members.iter().filter(|member| member.name != own_name) {
        let chosen = peers.entry(member.name.as_str()).or_insert(member);
        if precedence(member) > precedence(chosen) {
            *chosen = member;
        }
    }
    peers.into_values().collect()
}

/// Adds the cluster's limits and their use, which come from the replicated state.
pub(super) fn add_capacity(metrics: &mut Metrics, status: &Status) {
    metrics.gauge(
        "puts_refused",
        "Whether all nodes refuse puts for lack of disk space or memory",
        status.puts_refused,
    );
    metrics.gauge(
        "jobs_max",
        "Maximum number of plain jobs that fit into the smallest member's memory",
        status.jobs_max,
    );
    metrics.gauge(
        "memory_used_bytes",
        "Memory that jobs, messages and queues are charged, including what is reserved for failures",
        status.memory_used_bytes,
    );
    metrics.gauge(
        "memory_allowed_bytes",
        "Used memory at which new jobs and messages are refused",
        status.memory_allowed_bytes,
    );
    metrics.gauge(
        "job_bytes_max",
        "Maximum total size of bodies that fits on the disks of a majority",
        status.job_bytes_max,
    );
}

fn add_local_capacity(metrics: &mut Metrics, status: &Status) {
    metrics.gauge(
        "puts_refused_here",
        "Whether this node refuses puts from its own clients (drain mode)",
        status.puts_refused_here,
    );
    metrics.gauge(
        "left_out",
        "Whether the cluster continues without this node because it is low on disk space",
        status.left_out,
    );
    let disk = status.disk.unwrap_or_default();
    metrics.gauge(
        "storage_disk_free_bytes",
        "Free space on this node's volume. Jobs that are accepted but not yet written count as used",
        disk.free,
    );
    metrics.gauge(
        "storage_disk_total_bytes",
        "Size of this node's volume",
        disk.total,
    );
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_replacement_takes_over_the_series_of_the_member_that_it_replaces() {
        let member = |node: &str, voter: bool, present: bool| MemberStatus {
            node: node.to_owned(),
            name: "n1".to_owned(),
            voter,
            present,
            ..MemberStatus::default()
        };
        for (voter, present) in [(false, false), (false, true), (true, true)] {
            let mut members = [member("old", true, false), member("new", voter, present)];
            for _ in 0..2 {
                members.reverse();
                let peers = distinct_peers(&members, "n0");
                assert_eq!(peers.len(), 1);
                assert_eq!(peers[0].node, "new");
                assert!(distinct_peers(&members, "n1").is_empty());
            }
        }
    }
}
