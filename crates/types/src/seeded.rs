//! Bugs on purpose: classics of other systems, each a line in the product, so that the suites can
//! show that they would find them.
//!
//! No product has them: without the feature `seeded-bugs`, which only `cargo xtask seeded-bugs` asks
//! for, [`planted`] is `false` before anything is compiled. With it the environment variable
//! `SEEDED_BUG` chooses one by name for the life of the process.

macro_rules! bugs {
    ($($bug:ident { $name:literal, does: $does:literal, like: $like:literal, })*) => {
        /// A bug that can be planted.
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
            /// All of them, in the order of the report.
            pub const ALL: &[Self] = &[$(Self::$bug),*];

            /// How `SEEDED_BUG` and the report call it.
            pub fn name(self) -> &'static str {
                match self {
                    $(Self::$bug => $name,)*
                }
            }

            /// What the product does then, in a sentence.
            pub fn does(self) -> &'static str {
                match self {
                    $(Self::$bug => $does,)*
                }
            }

            /// What comes of it, and where it was seen.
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
        does: "The stored state omits the last batch number of each origin.",
        like: "A batch that is sent again after a restart is carried out twice: deduplication that only memory knows.",
    }
    IdCounterNotInSnapshot {
        "id-counter-not-in-snapshot",
        does: "After a restart, the next job ID is derived from the existing jobs.",
        like: "Ids are given out again after a restart: MySQL bug 199.",
    }
    MapOrderInApply {
        "map-order-in-apply",
        does: "Reservations of a closed session are released in hash map order.",
        like: "Replicas part without an error: a hash map walked through inside a replicated state machine.",
    }
    GrantToDeadSession {
        "grant-to-dead-session",
        does: "A closed session remains in the wait queue.",
        like: "A job is handed to a client that is gone: consumers left behind by a closed connection.",
    }
    HoldsBeforeWaits {
        "holds-before-waits",
        does: "When an origin ends, its reservations are released before its waiters are removed.",
        like: "A dead node swallows its own jobs again: a lease taken apart in the wrong order.",
    }
    SuspendedWaitsOffered {
        "suspended-waits-offered",
        does: "Workers on an unreachable node are offered jobs.",
        like: "Messages pushed to a consumer behind a partition.",
    }
    ResumeOffersNothing {
        "resume-offers-nothing",
        does: "A node that reconnects is not offered the jobs that became ready in the meantime.",
        like: "A consumer that hangs beside a full queue after a fail-over.",
    }
    DeliversWithoutLease {
        "delivers-without-lease",
        does: "A job is delivered although the node's delivery lease has expired.",
        like: "A worker behind a partition starts on a job that the others have given away: a lease that nobody looks at.",
    }
    LeaseOutlivesItsEnd {
        "lease-outlives-its-end",
        does: "A delivery lease is extended while its jobs are being reclaimed.",
        like: "Two owners for a moment: a lease renewed between the decision to end it and the end.",
    }
    StaleJobTold {
        "stale-job-told",
        does: "A node that was paused delivers a job that its group has given to another worker.",
        like: "Two workers after a long pause of one machine: a lease that is looked at before the wait, not behind it.",
    }
    TakesEverywhere {
        "takes-everywhere",
        does: "A reserve over several groups takes a job from each.",
        like: "Jobs held by nobody who knows of them: the answer to a request that was already answered.",
    }
    PutIgnoresOwner {
        "put-ignores-owner",
        does: "A group accepts jobs for a tube that another group owns.",
        like: "A job in a partition that nobody reads: writes with an old map of the cluster.",
    }
    StaleOwnerSettles {
        "stale-owner-settles",
        does: "A client can release, bury or touch a job that another client has reserved.",
        like: "A lock without a fencing token: the locks of etcd, Jepsen 2020.",
    }
    TtrNotInSnapshot {
        "ttr-not-in-snapshot",
        does: "Reservations loaded from a snapshot never time out.",
        like: "A lease without an end after a restart: timers that only memory knows.",
    }
    BatchHoleAccepted {
        "batch-hole-accepted",
        does: "A batch is applied although an earlier one is missing.",
        like: "Operations overtake each other when they are sent again: a producer without a sequence check.",
    }
    AcknowledgedBeforeFsync {
        "acknowledged-before-fsync",
        does: "The log reports an entry as durable before it is synced.",
        like: "Acknowledged writes lost at a power cut: NATS JetStream, Jepsen 2025.",
    }
    FsyncSkipped {
        "fsync-skipped",
        does: "The log is written but not synced.",
        like: "The same, one layer below: write-ahead logs synced once a second.",
    }
    FsyncErrorTrusted {
        "fsync-error-trusted",
        does: "A failed log write is retried and treated as successful.",
        like: "Pages that a failed fsync dropped: PostgreSQL 2018; Rebello et al., ATC 2020.",
    }
    VoteNotPersisted {
        "vote-not-persisted",
        does: "A vote is granted but not stored.",
        like: "Two leaders in one term: against the first rule of Raft's figure 2.",
    }
    AppliedIndexNotAtomic {
        "applied-index-not-atomic",
        does: "The applied index and the state are written separately.",
        like: "Entries applied twice after a crash: etcd issue 13766.",
    }
    LogHoleAccepted {
        "log-hole-accepted",
        does: "An append that leaves a gap in the log is accepted.",
        like: "A leader's failed read becomes a hole on its followers: openraft issue 1795.",
    }
    TornTailInTheMiddle {
        "torn-tail-in-the-middle",
        does: "Corruption anywhere in the log is treated as an incomplete last write.",
        like: "Committed entries dropped silently: Alagappan et al., FAST 2018.",
    }
    PurgeBeforeDurable {
        "purge-before-durable",
        does: "The log is purged beyond the state on disk.",
        like: "Nothing left to replay after a power cut.",
    }
    StateAheadOfLog {
        "state-ahead-of-log",
        does: "The state is written before its entries are in the local log.",
        like: "A node whose state holds what no log has any more.",
    }
    SnapshotNotChecked {
        "snapshot-not-checked",
        does: "A snapshot is installed without verifying its checksums.",
        like: "A damaged snapshot replaces a sound state: NATS issue 7556.",
    }
    RemovedMemberVotes {
        "removed-member-votes",
        does: "The removal of a member is not stored.",
        like: "A member that is none counts for a majority after a restart: openraft issue 1808.",
    }
    WallClockOfLeader {
        "wall-clock-of-leader",
        does: "A new leader takes the cluster time from its wall clock.",
        like: "A stepped clock ends leases at once or never, at the next fail-over.",
    }
    IsolatedLeaderServes {
        "isolated-leader-serves",
        does: "A leader keeps serving after it has lost its majority.",
        like: "An old leader that serves: etcd issue 20418.",
    }
    SleepingLeaderExpires {
        "sleeping-leader-expires",
        does: "A leader that was paused treats the other nodes as unreachable.",
        like: "Live leases expired by a node that was paused.",
    }
    ReadWithoutIndex {
        "read-without-index",
        does: "A read is served from local state without a read index.",
        like: "Stale reads: etcd and Consul, Jepsen 2014.",
    }
    DeleteBeforeCommit {
        "delete-before-commit",
        does: "A delete is acknowledged before it is committed.",
        like: "A deleted job comes back after a fail-over: an acknowledgement without a majority.",
    }
    TtrLostAtFailover {
        "ttr-lost-at-failover",
        does: "A new leader does not fire deadlines.",
        like: "Time-outs that end with the leader who counted them: etcd issue 9888.",
    }
    StaleDiskVotes {
        "stale-disk-votes",
        does: "A node votes although its disk is an old copy.",
        like: "Committed entries outvoted by a restored volume.",
    }
    CopyTakesPart {
        "copy-takes-part",
        does: "A process on a copied data directory is accepted as the original node.",
        like: "A restored or cloned member beside the living one: two votes, or two clusters, under one identity.",
    }
    DeathUncounted {
        "death-uncounted",
        does: "A message that has used up its retries is not counted.",
        like: "Jobs that vanish without a trace in any figure.",
    }
    NodeLossIsFailure {
        "node-loss-is-failure",
        does: "The loss of a node counts as a failure of its workers' messages.",
        like: "Retries used up by a rolling restart: jobs that die although no worker failed.",
    }
    OldLeaseSettles {
        "old-lease-settles",
        does: "An old lease can acknowledge a message that another worker has.",
        like: "An acknowledgement without a fencing token: a message deleted while another worker has it.",
    }
    FreedPlaceServesNobody {
        "freed-place-serves-nobody",
        does: "A concurrency slot that becomes free is not offered to waiting workers.",
        like: "A queue with a limit that stands still beside idle workers.",
    }
    ConcurrencyIgnored {
        "concurrency-ignored",
        does: "A queue's concurrency limit is ignored.",
        like: "A downstream service overrun by its own queue.",
    }
    OrderLostInBackOff {
        "order-lost-in-back-off",
        does: "The next message of an ordered key starts while the previous one is in backoff.",
        like: "Order within a group that holds only as long as nothing fails.",
    }
    TurnsIgnored {
        "turns-ignored",
        does: "A fair queue delivers by age instead of rotating between keys.",
        like: "One tenant's backlog in front of everybody else's first message.",
    }
    BucketNeverEmpty {
        "bucket-never-empty",
        does: "A queue's rate limit is not enforced.",
        like: "A rate limit that limits nothing.",
    }
    DuplicateTaken {
        "duplicate-taken",
        does: "A message with a repeated deduplication ID is accepted.",
        like: "A customer who gets the same mail twice.",
    }
    RequestForgotten {
        "request-forgotten",
        does: "An idempotency key is not stored.",
        like: "Doubles after each lost answer.",
    }
    ExpiresEarly {
        "expires-early",
        does: "Messages expire after half of their retention period.",
        like: "Retention that counts from the wrong moment.",
    }
    LoopUnseen {
        "loop-unseen",
        does: "A cycle of dead-letter queues is accepted.",
        like: "Dead letters that go round for ever.",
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
    /// The one of that name.
    pub fn named(name: &str) -> Option<Self> {
        Self::ALL.iter().copied().find(|bug| bug.name() == name)
    }
}

/// Whether this process has that bug. Never in a product.
#[cfg(not(feature = "seeded-bugs"))]
#[inline(always)]
pub const fn planted(_bug: Bug) -> bool {
    false
}

/// Whether this process has that bug: whether `SEEDED_BUG` names it.
///
/// # Panics
///
/// If `SEEDED_BUG` names no bug: a suite that looks for nothing would find nothing.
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

/// [`Bug::MapOrderInApply`]: brings `list` into the order of a hash map, which each map draws anew.
#[cfg(not(feature = "seeded-bugs"))]
#[inline(always)]
pub fn map_order<T>(_list: &mut [T]) {}

/// [`Bug::MapOrderInApply`]: brings `list` into the order of a hash map, which each map draws anew.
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
        // Known before anything runs: the compiler removes what stands behind it.
        const { assert!(!planted(Bug::FsyncSkipped)) };
        assert!(Bug::ALL.iter().all(|bug| !planted(*bug)));
    }
}
