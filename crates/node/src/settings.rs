use std::time::Duration;

use trellis_types::limits;

/// The longest time without a leader that is waited before a node stops being ready.
const READY_WITHIN_MAX: Duration = Duration::from_secs(5);

/// What an operator may change about a running node's core. Local: nothing here decides inside
/// `apply`.
#[derive(Clone, Debug, PartialEq)]
pub struct NodeSettings {
    /// How long a silent node keeps its sessions (design 7). Equal on all nodes.
    pub node_lease: Duration,
    /// How long reservations outlast the node of their client.
    pub keep_reservations: KeepReservations,
    /// How long a command waits for a leader before its client is told (design 9).
    pub commit_timeout: Duration,
    /// How reads are served (design 8).
    pub reads: ReadConsistency,
    /// The longest job body, for `stats`; the doors enforce it.
    pub body_bytes_max: u32,
    /// Client connections of this node.
    pub connections_max: usize,
    /// Bytes that clients have submitted and that are not applied yet.
    pub pending_bytes_max: usize,
    /// The largest step of cluster time at a cold start of the whole cluster (design 4).
    pub max_downtime: Duration,
    /// How long `stats` waits for the other nodes' counters.
    pub stats_timeout: Duration,
    /// The longest election time-out: a leader that no majority has acknowledged for longer has
    /// lost its quorum lease.
    pub election_timeout_max: Duration,
}

/// How long a worker that has lost its node can still finish its job.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum KeepReservations {
    /// For the node lease.
    #[default]
    Lease,
    /// Until the job's TTR ends.
    Ttr,
}

/// How reads are served.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ReadConsistency {
    /// Never older than anything that had finished before the read began, on any node.
    #[default]
    Linearizable,
    /// Without asking the leader; never older than what this node has told its own clients.
    Local,
}

impl Default for NodeSettings {
    fn default() -> Self {
        Self {
            node_lease: Duration::from_secs(10),
            keep_reservations: KeepReservations::Lease,
            commit_timeout: Duration::from_secs(5),
            reads: ReadConsistency::Linearizable,
            body_bytes_max: limits::BODY_BYTES_DEFAULT,
            connections_max: limits::CONNECTIONS_MAX_DEFAULT,
            pending_bytes_max: limits::NODE_PENDING_BYTES_MAX,
            max_downtime: Duration::from_secs(30 * 24 * 3600),
            stats_timeout: Duration::from_secs(1),
            election_timeout_max: Duration::from_millis(900),
        }
    }
}

impl NodeSettings {
    /// A node that has heard no leader for so long gives its sessions up before the leader does.
    pub fn fence_after(&self) -> Duration {
        self.node_lease.mul_f64(0.8)
    }

    /// A node is ready while a leader was heard within this time: an election passes unnoticed, and
    /// a node whose clients are told `INTERNAL_ERROR` is not ready any more. 5 s, or
    /// `commit_timeout` where that is less, but no less than two elections take (design 9).
    pub fn ready_within(&self) -> Duration {
        let limit = self.commit_timeout.min(READY_WITHIN_MAX);
        limit.max(self.election_timeout_max * 2)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ready_within_lies_between_two_election_timeouts_and_five_seconds() {
        let ready = |commit_ms, election_ms| {
            let settings = NodeSettings {
                commit_timeout: Duration::from_millis(commit_ms),
                election_timeout_max: Duration::from_millis(election_ms),
                ..NodeSettings::default()
            };
            settings.ready_within().as_millis()
        };
        assert_eq!(ready(5_000, 900), 5_000);
        assert_eq!(ready(60_000, 900), 5_000);
        assert_eq!(ready(3_000, 900), 3_000);
        assert_eq!(ready(100, 900), 1_800);
    }
}
