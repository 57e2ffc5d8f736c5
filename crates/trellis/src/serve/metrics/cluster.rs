//! The metrics that come from the node's status: identity, readiness, Raft, peers and capacity.

use trellis_http::Metrics;
use trellis_node::cluster::{MemberStatus, Status};

pub(super) fn add_status(metrics: &mut Metrics, status: &Status) {
    add_identity(metrics, &status.version, &status.node, &status.name);
    if let Some(cluster) = &status.cluster {
        metrics.gauge_family(
            "cluster_info",
            "Cluster that this node belongs to",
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
    add_raft(metrics, status);
    add_peers(metrics, status);
    add_capacity(metrics, status);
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
        "Version of this binary",
        [([("version", version)], 1)],
    );
    metrics.gauge_family(
        "node_info",
        "Identity of this node",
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
        "Whether this cluster and its predecessor or successor are both serving clients",
        status.forked.is_some(),
    );
    metrics.counter(
        "digest_mismatches",
        "Mismatches detected between two replicas",
        status.digest_mismatches,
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

    let is_peer = |member: &&MemberStatus| member.node != status.node;
    let peers: Vec<_> = status.members.iter().filter(is_peer).collect();
    if peers.is_empty() {
        return;
    }
    metrics.gauge_family(
        "raft_replication_lag_entries",
        "Log entries that a member is behind, as seen by the leader",
        peers
            .iter()
            .filter_map(|peer| Some((labels(peer), peer.lag?))),
    );
    metrics.gauge_family(
        "peer_present",
        "Whether a member has responded recently",
        peers.iter().map(|peer| (labels(peer), peer.present)),
    );
    metrics.gauge_family(
        "peer_slow",
        "Whether the leader has found a member slower than its peers",
        peers.iter().map(|peer| (labels(peer), peer.slow.is_some())),
    );
    metrics.gauge_family(
        "peer_not_catching_up",
        "Whether a member is behind the leader and does not catch up",
        peers
            .iter()
            .map(|peer| (labels(peer), peer.not_catching_up.is_some())),
    );
}

fn add_capacity(metrics: &mut Metrics, status: &Status) {
    metrics.gauge(
        "puts_refused",
        "Whether all nodes refuse puts for lack of disk space or memory",
        status.puts_refused,
    );
    metrics.gauge(
        "puts_refused_here",
        "Whether this node refuses puts from its own clients (SIGUSR1)",
        status.puts_refused_here,
    );
    metrics.gauge(
        "jobs_max",
        "Maximum number of jobs that fit into the smallest member's memory",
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
    metrics.gauge(
        "left_out",
        "Whether the cluster continues without this node because it is low on disk space",
        status.left_out,
    );
    let disk = status.disk.unwrap_or_default();
    metrics.gauge(
        "storage_disk_free_bytes",
        "Free space on this node's volume",
        disk.free,
    );
    metrics.gauge(
        "storage_disk_total_bytes",
        "Size of this node's volume",
        disk.total,
    );
}
