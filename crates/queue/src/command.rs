use std::sync::Arc;

use bytes::Bytes;
use trellis_types::{
    GroupId, IncarnationId, JobId, NodeId, Priority, Seconds, Timestamp, TubeName,
};

use crate::{
    RoutingTable, WorkerInfo,
    managed::{
        BulkCommand, DropQueue, PullCommand, ReplaceDocument, SendCommand, SetQueue, SettleCommand,
    },
};

/// Everything that a session or an origin can do to the world. What is not listed here cannot
/// happen. Reads are not listed: they never enter the log.
///
/// Source: design 3; protocol 5.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Command {
    /// A new job (protocol 5.1). `ttr` 0 becomes 1 in apply.
    Put {
        /// Where it goes.
        tube: TubeName,
        /// Its urgency.
        priority: Priority,
        /// How long it stays delayed; 0 makes it ready at once.
        delay: Seconds,
        /// How long a worker may hold it.
        ttr: Seconds,
        /// Its opaque content.
        body: Bytes,
    },
    /// The best ready job of `tubes`, or a place in line for one (protocol 5.3).
    Reserve {
        /// The watch list; never empty.
        tubes: Vec<TubeName>,
        /// How long to wait: not at all (0), so many seconds, or for ever (`None`).
        timeout: Option<Seconds>,
    },
    /// That very job, wherever it is, unless it is held (protocol 5.4).
    ReserveJob {
        /// Which.
        job: JobId,
    },
    /// Ends a job (protocol 5.5).
    Delete {
        /// Which.
        job: JobId,
    },
    /// Gives a held job back (protocol 5.6).
    Release {
        /// Which.
        job: JobId,
        /// Its new urgency.
        priority: Priority,
        /// How long it stays delayed.
        delay: Seconds,
    },
    /// Lays a held job aside (protocol 5.7).
    Bury {
        /// Which.
        job: JobId,
        /// Its new urgency.
        priority: Priority,
    },
    /// Starts the hold's TTR again (protocol 5.8).
    Touch {
        /// Which.
        job: JobId,
    },
    /// Makes buried, else delayed, jobs of a tube ready (protocol 5.11).
    Kick {
        /// The used tube.
        tube: TubeName,
        /// At most so many.
        bound: u32,
    },
    /// A portion of a kick that is too large for one entry: looks at one kind of jobs only, so that
    /// what comes behind the last buried one is not kicked as well.
    KickChunk {
        /// The used tube.
        tube: TubeName,
        /// At most so many.
        bound: u32,
        /// Delayed jobs instead of buried ones.
        delayed: bool,
    },
    /// Makes one buried or delayed job ready (protocol 5.12).
    KickJob {
        /// Which.
        job: JobId,
    },
    /// Holds back a tube's ready jobs (protocol 5.13).
    PauseTube {
        /// Which.
        tube: TubeName,
        /// For how long; 0 ends a pause.
        delay: Seconds,
    },
    /// The client closed its sending side: if its reserve is still parked the reply is
    /// `TIMED_OUT`, else nothing. Never Skipped.
    CancelReserve,
    /// The session is over: its wait goes, then its holds return in order of reservation. Never
    /// Skipped.
    CloseSession {
        /// What its client was not told of.
        undelivered: UndeliveredJobs,
        /// The connection ended without a `quit`, while its node went on: in a queue that is a failure of
        /// what the client held.
        lost: bool,
        /// The cluster has closed the connection, so the reservations that the client knows of are orphaned for at most
        /// this many milliseconds. 0 releases them. Ignored below feature level 4.
        keep_ms: u64,
    },
    /// A `ReserveJob`, `Delete`, `Release`, `Bury` or `Touch` that first takes over the job's reservation if it is
    /// orphaned or its node is suspended. If a session of another active node has it, the answer is
    /// [`Answer::HeldBy`](crate::Answer::HeldBy), and the session's later commands in the batch are skipped. Feature
    /// level 4.
    Claim(Box<Command>),
    /// Of the origin itself: keeps the tube until its current pause ends, even without references. Feature level 4.
    KeepPause(TubeName),
    /// Of the origin itself: it has (`set`) or no longer has sessions that use or watch `tube`.
    /// Idempotent. Never Skipped.
    TubeRef {
        /// Which tube.
        tube: TubeName,
        /// Whether the reference is set or cleared.
        set: bool,
    },
    /// Makes a tube a queue, or gives a queue another policy.
    SetQueue(Box<SetQueue>),
    /// Makes an empty queue a plain tube again.
    DropQueue(Box<DropQueue>),
    /// Puts messages into a queue.
    Send(Box<SendCommand>),
    /// Takes messages of a queue, or waits for some.
    Pull(Box<PullCommand>),
    /// Says what became of messages.
    Settle(Box<SettleCommand>),
    /// Does something to many messages.
    Bulk(Box<BulkCommand>),
    /// Replaces a document.
    ReplaceDocument(Box<ReplaceDocument>),
    /// Names the worker of this session until it is closed. Feature level 3.
    Identify(Arc<WorkerInfo>),
    /// A command that this binary could not decode although its frame was sound. Every node
    /// decides so equally; its answer is [`Answer::Undecodable`](crate::Answer::Undecodable).
    Undecodable,
}

impl Command {
    /// The job of a command that [`Self::Claim`] can contain.
    pub fn claimed_job(&self) -> Option<JobId> {
        match self {
            Self::ReserveJob { job }
            | Self::Delete { job }
            | Self::Release { job, .. }
            | Self::Bury { job, .. }
            | Self::Touch { job } => Some(*job),
            _ => None,
        }
    }
}

/// Holds of a session that its client was not told of: it was given them when it had gone. Counts from
/// feature level 2 on.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct UndeliveredJobs {
    /// All from this number on ([`Machine::next_sequence`](crate::Machine::next_sequence)).
    pub from_sequence: Option<u64>,
    /// And those of these jobs.
    pub jobs: Vec<JobId>,
}

/// What the leader alone may say. Those that name an origin do nothing to another run of the same
/// node.
///
/// Source: design 3, 6, 7, 11, 12.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LeaderCommand {
    /// A new run of a node may send batches. Ignored unless above the highest run known of that
    /// node; a repeat changes nothing; a higher one ends the earlier run.
    OpenIncarnation(IncarnationId),
    /// The origin is not present: its waiters are passed over.
    SuspendIncarnation(IncarnationId),
    /// The origin is present again: ready jobs are offered to its waiters in the same apply.
    ResumeIncarnation(IncarnationId),
    /// The origin's lease is over: its waits go, then all its holds return.
    ExpireIncarnation(IncarnationId),
    /// As [`Self::ExpireOrigin`], but the reservations of beanstalkd clients are orphaned. Feature level 4.
    OrphanReservations {
        /// The origin to end.
        incarnation: IncarnationId,
        /// When the orphaned reservations end at the latest.
        until: Timestamp,
    },
    /// Gives back what the origin was given after that moment: its delivery lease was over by then, so no
    /// client was told. Feature level 2.
    RevokeReservations {
        /// Whose holds.
        incarnation: IncarnationId,
        /// The end of its delivery lease.
        after: Timestamp,
    },
    /// Only moves time.
    Tick,
    /// Changes one replicated setting.
    Set(Setting),
    /// The node left the cluster for ever: its id is never accepted again, its origin ends.
    RetireNode(NodeId),
    /// This cluster is that group from now on. Ignored if it ever had a job. Feature level 2.
    JoinGroups(GroupId),
    /// Which group owns which tube. Ignored unless newer than what is known. Feature level 2.
    SetRouting(Box<RoutingTable>),
    /// The cluster had a fault. No delivery that is in progress counts as failed if it times out or loses
    /// its connection. Feature level 3.
    RecordFault,
    /// Every fault up to this time is in the log, so deliveries whose deadline had passed by then may time
    /// out. Feature level 3.
    ConfirmHealth(Timestamp),
    /// As [`Self::RecordFault`], for the deliveries of one queue. Feature level 4.
    RecordQueueFault(TubeName),
    /// See [`MetaRow::skip_ids`](crate::MetaRow::skip_ids). Feature level 4.
    SkipIds(u64),
}

/// A replicated setting and its new value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Setting {
    /// Puts get `OUT_OF_MEMORY` because a present voter is short of disk.
    PutsRefused(bool),
    /// Most jobs in the cluster.
    JobsMax(u64),
    /// Most body bytes in the cluster.
    JobBytesMax(u64),
    /// Most tubes in the cluster.
    TubesMax(u64),
    /// Most names in one reserve.
    WatchNamesMax(u32),
    /// What all members agree to understand; never decreases.
    FeatureLevel(u32),
    /// The most bytes of message history in all queues; 0 suspends recording. Feature level 3.
    HistoryBytesMax(u64),
    /// Identifies the cluster. If it changes, after a restore or recovery, history has a gap until now. Feature level 3.
    HistoryClusterId(u64),
}
