//! Seeded bugs: well-known bugs of other systems, built into the code on purpose to show that the test suites find
//! them.
//!
//! Only `cargo xtask seeded-bugs` enables the feature `seeded-bugs`. The environment variable `SEEDED_BUG` then selects
//! one bug by name for the life of the process. Without the feature, [`planted`] is the constant `false`, and the
//! compiler removes the buggy branches.

macro_rules! bugs {
    ($($bug:ident { $name:literal, does: $does:literal, like: $like:literal, })*) => {
        /// A bug that can be seeded.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Bug {
            $(
                #[doc = $does]
                #[doc = ""]
                #[doc = $like]
                $bug,
            )*
        }

        impl Bug {
            /// All bugs, in the order in which the report lists them.
            pub const ALL: &[Self] = &[$(Self::$bug),*];

            /// The name that `SEEDED_BUG` and the report use.
            pub fn name(self) -> &'static str {
                match self {
                    $(Self::$bug => $name,)*
                }
            }

            /// One sentence that describes the faulty behavior.
            pub fn does(self) -> &'static str {
                match self {
                    $(Self::$bug => $does,)*
                }
            }

            /// The consequence of the bug and, for some, the system in which it occurred.
            pub fn like(self) -> &'static str {
                match self {
                    $(Self::$bug => $like,)*
                }
            }
        }
    };
}

bugs! {
    DedupeNotInSnapshot {
        "dedupe-not-in-snapshot",
        does: "The stored state omits the last batch number of each incarnation.",
        like: "A batch that is resent after a restart is applied twice, because the deduplication state was only in memory.",
    }
    IdCounterNotInSnapshot {
        "id-counter-not-in-snapshot",
        does: "After a restart, the next job ID is derived from the existing jobs.",
        like: "IDs are reused after a restart, as in MySQL bug 199.",
    }
    MapOrderInApply {
        "map-order-in-apply",
        does: "Reservations of a closed session are released in hash map order.",
        like: "Replicas diverge silently, because the state machine iterates over a hash map.",
    }
    GrantToDeadSession {
        "grant-to-dead-session",
        does: "A closed session remains in the wait queue.",
        like: "A job is assigned to a client that has disconnected.",
    }
    HoldsBeforeWaits {
        "holds-before-waits",
        does: "When an incarnation ends, its reservations are released before its waiters are removed.",
        like: "The sessions of a dead node receive the jobs that were just released from it.",
    }
    SuspendedWaitsOffered {
        "suspended-waits-offered",
        does: "Waiters on a suspended node receive jobs.",
        like: "Jobs are assigned to workers that a network partition has cut off.",
    }
    ResumeOffersNothing {
        "resume-offers-nothing",
        does: "The waiters of a resumed node do not receive the jobs that became ready in the meantime.",
        like: "After a failover, a worker stays blocked although jobs are ready.",
    }
    DeliversWithoutLease {
        "delivers-without-lease",
        does: "A job is delivered although the node's delivery lease has expired.",
        like: "A partitioned worker starts a job that the cluster has given to another worker.",
    }
    LeaseOutlivesItsEnd {
        "lease-outlives-its-end",
        does: "A delivery lease is extended while its reservations are being revoked.",
        like: "A job briefly has two holders, because the lease is renewed while it is being revoked.",
    }
    StaleJobTold {
        "stale-job-told",
        does: "A node that was paused delivers a job that its group has given to another worker.",
        like: "Two workers run one job after a long pause, because the lease is checked before the pause and not after it.",
    }
    TakesEverywhere {
        "takes-everywhere",
        does: "A reserve over several groups takes a job from each.",
        like: "The extra jobs stay reserved, although no client has received them.",
    }
    PutIgnoresOwner {
        "put-ignores-owner",
        does: "A group accepts jobs for a tube that another group owns.",
        like: "A write that uses a stale routing table stores a job in a group where no worker looks for it.",
    }
    StaleOwnerSettles {
        "stale-owner-settles",
        does: "A client can release, bury or touch a job that another client has reserved.",
        like: "A former holder can still act, as with a lock without a fencing token: etcd's locks, Jepsen 2020.",
    }
    TtrNotInSnapshot {
        "ttr-not-in-snapshot",
        does: "Reservations loaded from a snapshot never time out.",
        like: "A job stays reserved forever after a restart, because its timer was only in memory.",
    }
    BatchHoleAccepted {
        "batch-hole-accepted",
        does: "A batch is applied although an earlier one is missing.",
        like: "Resent commands are reordered, as with a producer that has no sequence check.",
    }
    AcknowledgedBeforeFsync {
        "acknowledged-before-fsync",
        does: "The log reports an entry as durable before it is synced.",
        like: "A power failure loses acknowledged writes: NATS JetStream, Jepsen 2025.",
    }
    FsyncSkipped {
        "fsync-skipped",
        does: "The log is written but not synced.",
        like: "A power failure loses acknowledged writes, as with write-ahead logs that sync only once a second.",
    }
    FsyncErrorTrusted {
        "fsync-error-trusted",
        does: "A failed log write is retried and treated as successful.",
        like: "Pages that a failed fsync dropped are lost: PostgreSQL 2018; Rebello et al., ATC 2020.",
    }
    VoteNotPersisted {
        "vote-not-persisted",
        does: "A vote is granted but not stored.",
        like: "A term can have two leaders. Figure 2 of the Raft paper requires votes to be persistent.",
    }
    AppliedIndexNotAtomic {
        "applied-index-not-atomic",
        does: "The applied index and the state are written separately.",
        like: "After a crash, the applied index does not match the state: etcd issue 13766.",
    }
    LogHoleAccepted {
        "log-hole-accepted",
        does: "An append that leaves a gap in the log is accepted.",
        like: "A failed read on the leader leaves a gap in its followers' logs: openraft issue 1795.",
    }
    TornTailInTheMiddle {
        "torn-tail-in-the-middle",
        does: "Corruption anywhere in the log is treated as an incomplete last write.",
        like: "Committed entries are silently dropped: Alagappan et al., FAST 2018.",
    }
    PurgeBeforeDurable {
        "purge-before-durable",
        does: "The log is purged beyond the state on disk.",
        like: "After a power failure, the entries that are needed to recover the state are gone.",
    }
    StateAheadOfLog {
        "state-ahead-of-log",
        does: "The state is written before its entries are in the local log.",
        like: "After a power failure, a node's state contains entries that its log has lost.",
    }
    SnapshotNotChecked {
        "snapshot-not-checked",
        does: "A snapshot is installed without verifying its checksums.",
        like: "A corrupt snapshot replaces a valid state: NATS issue 7556.",
    }
    RemovedMemberVotes {
        "removed-member-votes",
        does: "The removal of a member is not stored.",
        like: "After a restart, a removed member counts toward the majority: openraft issue 1808.",
    }
    WallClockOfLeader {
        "wall-clock-of-leader",
        does: "A new leader takes the cluster time from its wall clock.",
        like: "If that clock was stepped, timers and leases expire too early or too late after a failover.",
    }
    IsolatedLeaderServes {
        "isolated-leader-serves",
        does: "A leader keeps serving after it has lost its majority.",
        like: "A deposed leader serves stale data: etcd issue 20418.",
    }
    SleepingLeaderExpires {
        "sleeping-leader-expires",
        does: "A leader that was paused treats the other nodes as unreachable.",
        like: "The sessions of healthy nodes expire because the leader was paused.",
    }
    ReadWithoutIndex {
        "read-without-index",
        does: "A read is served from local state without a read index.",
        like: "Reads return stale data: etcd and Consul, Jepsen 2014.",
    }
    DeleteBeforeCommit {
        "delete-before-commit",
        does: "A delete is acknowledged before it is committed.",
        like: "A deleted job reappears after a failover, because no majority had stored the delete.",
    }
    TtrLostAtFailover {
        "ttr-lost-at-failover",
        does: "A new leader does not fire timers.",
        like: "Timers are lost when the leader changes: etcd issue 9888.",
    }
    StaleDiskVotes {
        "stale-disk-votes",
        does: "A node votes although its disk is an old copy.",
        like: "A node on a restored volume helps to elect a leader that lacks committed entries.",
    }
    CopyTakesPart {
        "copy-takes-part",
        does: "A process on a copied data directory is accepted as the original node.",
        like: "Two processes share one identity, which can cause double votes or split the cluster.",
    }
    DeathUncounted {
        "death-uncounted",
        does: "A message that has used up its retries is not counted.",
        like: "Messages disappear without showing up in any counter.",
    }
    NodeLossIsFailure {
        "node-loss-is-failure",
        does: "The loss of a node counts as a failure of its workers' messages.",
        like: "A rolling restart uses up the retries of messages, although no worker failed.",
    }
    OldLeaseSettles {
        "old-lease-settles",
        does: "An old message lease can acknowledge a message that another worker has.",
        like: "A message is deleted while another worker processes it, because the fencing token is not checked.",
    }
    FreedPlaceServesNobody {
        "freed-place-serves-nobody",
        does: "A concurrency slot that becomes free is not offered to waiting workers.",
        like: "A queue with a concurrency limit stalls although workers are idle.",
    }
    ConcurrencyIgnored {
        "concurrency-ignored",
        does: "A queue's concurrency limit is ignored.",
        like: "The queue overloads the service that it feeds.",
    }
    OrderLostInBackOff {
        "order-lost-in-back-off",
        does: "The next message of an ordered key starts while the previous one is in backoff.",
        like: "The messages of a key stay in order only as long as none fails.",
    }
    TurnsIgnored {
        "turns-ignored",
        does: "A fair queue delivers by age instead of rotating between keys.",
        like: "One tenant's backlog delays the messages of all other tenants.",
    }
    BucketNeverEmpty {
        "bucket-never-empty",
        does: "A queue's rate limit is not enforced.",
        like: "Messages are delivered faster than the limit allows.",
    }
    DuplicateTaken {
        "duplicate-taken",
        does: "A message with a repeated deduplication ID is accepted.",
        like: "The work is done twice; for example, a customer receives the same email twice.",
    }
    RequestForgotten {
        "request-forgotten",
        does: "An idempotency key is not stored.",
        like: "A request that is retried after a lost response takes effect twice.",
    }
    ExpiresEarly {
        "expires-early",
        does: "Messages expire after half of their retention period.",
        like: "Messages are discarded while they should still be kept.",
    }
    LoopUnseen {
        "loop-unseen",
        does: "A cycle of dead-letter queues is accepted.",
        like: "Failed messages move between dead-letter queues forever.",
    }
    KeyDelayIgnored {
        "key-delay-ignored",
        does: "A FIFO message does not wait for a delayed earlier message of its group.",
        like: "Messages are reordered when a queue's delay is reduced.",
    }
    RunSkipsMessage {
        "run-skips-message",
        does: "A receive of several messages of one FIFO group continues with the last one instead of the next.",
        like: "Messages are reordered within a batch.",
    }
}

impl Bug {
    /// Returns the bug with this name.
    pub fn named(name: &str) -> Option<Self> {
        Self::ALL.iter().copied().find(|bug| bug.name() == name)
    }
}

/// Returns whether the bug is active, which it never is without the feature `seeded-bugs`.
#[cfg(not(feature = "seeded-bugs"))]
#[inline(always)]
pub const fn planted(_bug: Bug) -> bool {
    false
}

/// Returns whether the bug is active, that is, whether `SEEDED_BUG` names it.
///
/// # Panics
///
/// If `SEEDED_BUG` is set to an unknown name. The tests would otherwise run without a bug and silently pass.
#[cfg(feature = "seeded-bugs")]
pub fn planted(bug: Bug) -> bool {
    static CHOSEN: std::sync::OnceLock<Option<Bug>> = std::sync::OnceLock::new();
    let chosen = CHOSEN.get_or_init(|| {
        let name = std::env::var("SEEDED_BUG").ok()?;
        let known = Bug::named(&name);
        assert!(
            known.is_some(),
            "SEEDED_BUG={name}: there is no bug of that name"
        );
        known
    });
    *chosen == Some(bug)
}

/// The hook for [`Bug::MapOrderInApply`]. It does nothing without the feature `seeded-bugs`.
#[cfg(not(feature = "seeded-bugs"))]
#[inline(always)]
pub fn map_order<T>(_list: &mut [T]) {}

/// If [`Bug::MapOrderInApply`] is active, shuffles `list` like the iteration order of a randomly seeded hash map.
#[cfg(feature = "seeded-bugs")]
pub fn map_order<T: std::hash::Hash>(list: &mut [T]) {
    use std::hash::BuildHasher;

    if planted(Bug::MapOrderInApply) {
        let map = std::hash::RandomState::new();
        list.sort_by_cached_key(|item| map.hash_one(item));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_bug_has_a_name_of_its_own() {
        for bug in Bug::ALL {
            assert_eq!(Bug::named(bug.name()), Some(*bug));
        }
    }

    #[cfg(not(feature = "seeded-bugs"))]
    #[test]
    fn a_product_has_none_of_them() {
        // The result is a compile-time constant, so the compiler removes the code that it guards.
        const { assert!(!planted(Bug::FsyncSkipped)) };
        assert!(Bug::ALL.iter().all(|bug| !planted(*bug)));
    }
}
