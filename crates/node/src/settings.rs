//! The settings of the data plane, and the timeouts that are derived from them.

use std::time::Duration;

use trellis_consensus::{Membership, time};
use trellis_queue::Feature;
use trellis_types::limits;

/// The usual upper limit of [`NodeSettings::ready_within`].
const READY_WITHIN_MAX: Duration = Duration::from_secs(5);

/// The settings of a node's data plane. They are local, so `apply` never reads them.
#[derive(Clone, Debug, PartialEq)]
pub struct NodeSettings {
    /// The name that the dashboard shows for the cluster. It may be empty.
    pub cluster_name: String,
    /// How long a node may be unreachable before the leader ends its sessions (design 7). It should
    /// be the same on all nodes.
    pub node_lease: Duration,
    /// How long reservations outlast their session. `None` selects [`KeepReservations::Ttr`] once
    /// the feature level allows it.
    pub keep_reservations: Option<KeepReservations>,
    /// How long a command may wait to be applied before its client gets an error (design 9).
    pub commit_timeout: Duration,
    /// How long running jobs may delay the removal of this node, or its first routing table.
    pub drain_timeout: Duration,
    /// The consistency of reads (design 8).
    pub reads: ReadConsistency,
    /// The maximum size of a job body. The frontends enforce it; the data plane only reports it in
    /// `stats`.
    pub body_bytes_max: u32,
    /// The maximum number of beanstalkd connections on this node.
    pub connections_max: usize,
    /// The memory for the bodies that are being received or wait for their reply, on all ports.
    pub body_pool_bytes: usize,
    /// The memory for the bodies that other groups send with their replies. Further bodies stay in
    /// those groups until a client is ready for them.
    pub remote_body_bytes: usize,
    /// The limit on a list of tubes between groups, which cannot wait for memory.
    pub remote_reply_bytes_max: usize,
    /// The maximum jump of cluster time after the whole cluster was down (design 4).
    pub max_downtime: Duration,
    /// How long `stats` waits for the other nodes' counters.
    pub stats_timeout: Duration,
    /// The longest election timeout. A leader that no majority has acknowledged for longer has lost
    /// its quorum.
    pub election_timeout_max: Duration,
}

/// How long a worker that has lost its connection can still finish its job (ADR 0021).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeepReservations {
    /// Until the node lease ends, or the job's TTR if that is sooner.
    Lease,
    /// Until the job's TTR ends, if the cluster has ended the connection.
    Ttr,
    /// Until the job's TTR ends, unless the worker has sent `quit`.
    Always,
}

/// How long reservations stay orphaned after each kind of end of their session, in milliseconds. 0
/// releases them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct OrphanPeriods {
    /// The cluster has ended the session, and its worker is probably still running.
    pub(crate) interrupted_ms: u64,
    /// There may be no such worker: its proxy has died, or it may never have received the job.
    pub(crate) doubtful_ms: u64,
    /// The connection has ended without `quit`.
    pub(crate) disconnected_ms: u64,
}

/// The consistency of reads such as `peek` and `stats-job`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ReadConsistency {
    /// A read reflects every write that completed, on any node, before the read began.
    #[default]
    Linearizable,
    /// A read uses this node's state without contacting the leader. It still reflects every reply
    /// that this node has sent.
    Local,
}

impl Default for NodeSettings {
    fn default() -> Self {
        Self {
            node_lease: Duration::from_secs(10),
            keep_reservations: None,
            commit_timeout: Duration::from_secs(5),
            drain_timeout: Duration::from_secs(30),
            reads: ReadConsistency::Linearizable,
            cluster_name: String::new(),
            body_bytes_max: limits::BODY_BYTES_DEFAULT,
            connections_max: limits::CONNECTIONS_MAX_DEFAULT,
            body_pool_bytes: 128 * 1024 * 1024,
            remote_body_bytes: limits::UNSENT_REPLY_BYTES_MAX / 2,
            remote_reply_bytes_max: limits::UNSENT_REPLY_BYTES_MAX * 2,
            max_downtime: Duration::from_secs(30 * 24 * 3600),
            stats_timeout: Duration::from_secs(1),
            election_timeout_max: Duration::from_millis(900),
        }
    }
}

impl NodeSettings {
    /// How long a node may be without contact to a leader before it fences itself. This is less
    /// than the node lease, so that it disconnects its clients before the leader releases their
    /// reservations (design 7.6).
    pub fn fence_after(&self) -> Duration {
        self.node_lease.mul_f64(0.8)
    }

    /// How long a node stays ready without contact to a leader (design 9).
    ///
    /// This is 5 s, or `commit_timeout` if that is shorter, because clients get errors from then
    /// on. It is at least two election timeouts, so that an election does not make the node
    /// unready.
    pub fn ready_within(&self) -> Duration {
        let limit = self.commit_timeout.min(READY_WITHIN_MAX);
        limit.max(self.election_timeout_max * 2)
    }

    /// How long the cluster must lack a leader with a majority for that to count as an outage. An
    /// election after the failure of one node takes less.
    pub(crate) fn outage_min(&self) -> Duration {
        self.election_timeout_max * 2 + Duration::from_millis(200)
    }

    /// Returns how long the reservations of a node that last responded `age` ago remain orphaned.
    ///
    /// A single node orphans none, because it is a drop-in replacement for beanstalkd, whose
    /// restart releases them. A restored or recovered cluster has one voter until it has ended the
    /// sessions of the old nodes, so those are not kept for their TTR either.
    pub(crate) fn orphan_periods(
        &self,
        membership: &Membership,
        level: u32,
        age: Duration,
    ) -> OrphanPeriods {
        let has_long_orphans = Feature::LongOrphans.is_enabled_at(level);
        let keep = match self.keep_reservations {
            None if has_long_orphans => KeepReservations::Ttr,
            None => KeepReservations::Lease,
            // A job that crashes its worker would be retried forever.
            Some(KeepReservations::Always) if !has_long_orphans => KeepReservations::Ttr,
            Some(keep) => keep,
        };
        let lease_ms = match membership.members.len() {
            0 | 1 => 0,
            _ => time::millis(self.node_lease.saturating_sub(age)),
        };
        let is_replicated = membership.all_voters().len() > 1;
        OrphanPeriods {
            interrupted_ms: if keep != KeepReservations::Lease && is_replicated {
                limits::ORPHAN_MS_MAX
            } else {
                lease_ms
            },
            doubtful_ms: lease_ms,
            disconnected_ms: match keep {
                KeepReservations::Always => limits::ORPHAN_MS_MAX,
                KeepReservations::Lease | KeepReservations::Ttr => 0,
            },
        }
    }
}

#[cfg(test)]
mod tests {
    use trellis_consensus::Member;
    use trellis_types::NodeId;

    use super::*;

    #[test]
    fn reservations_last_for_their_ttr_from_level_9_in_a_replicated_cluster() {
        use KeepReservations::{Always, Lease, Ttr};

        let (lease, ttr) = (10_000, limits::ORPHAN_MS_MAX);
        for (keep_reservations, level, members, voters, expected) in [
            (None, 8, 3, 3, [lease, lease, 0]),
            (None, 9, 3, 3, [ttr, lease, 0]),
            (Some(Ttr), 8, 3, 3, [ttr, lease, 0]),
            (Some(Lease), 9, 3, 3, [lease, lease, 0]),
            (Some(Always), 8, 3, 3, [ttr, lease, 0]),
            (Some(Always), 9, 3, 3, [ttr, lease, ttr]),
            (None, 9, 1, 1, [0, 0, 0]),
            (Some(Always), 9, 1, 1, [0, 0, ttr]),
            // Nodes are joining a restored cluster.
            (None, 9, 3, 1, [lease, lease, 0]),
        ] {
            let settings = NodeSettings {
                keep_reservations,
                ..NodeSettings::default()
            };
            let membership = Membership {
                members: (1..=members)
                    .map(|id| (NodeId(id), Member::default()))
                    .collect(),
                voters: vec![(1..=voters).map(NodeId).collect()],
                ..Membership::default()
            };
            let periods = settings.orphan_periods(&membership, level, Duration::ZERO);
            assert_eq!(
                [
                    periods.interrupted_ms,
                    periods.doubtful_ms,
                    periods.disconnected_ms
                ],
                expected,
                "{keep_reservations:?} at level {level} with {voters} of {members} voters"
            );
        }
    }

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
