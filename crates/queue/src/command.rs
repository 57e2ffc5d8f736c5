//! The commands that log entries carry: those of client sessions, and those of the leader.

use std::sync::Arc;

use bytes::Bytes;
use trellis_types::{
    GroupId, IncarnationId, JobId, NodeId, Priority, ResumeRequest, Seconds, SessionKey, Timestamp,
    TubeName, WriteNumber,
};

use crate::{
    ReplacedCluster, RoutingTable, WorkerInfo,
    managed::{
        BulkCommand, DropQueue, PullCommand, ReplaceDocument, SendCommand, SetQueue, SettleCommand,
    },
};

/// A state change that a session or its node submits in a batch (design 3, protocol 5). Reads are
/// not commands, because they never enter the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Command {
    /// Creates a job (protocol 5.1).
    Put {
        tube: TubeName,
        priority: Priority,
        /// 0 makes the job ready at once.
        delay: Seconds,
        /// The time to run: how long a reservation of the job lasts. `apply` treats 0 as 1.
        ttr: Seconds,
        body: Bytes,
    },
    /// Reserves the most urgent ready job of `tubes`, or blocks until there is one (protocol 5.3).
    Reserve {
        /// The session's watch list.
        tubes: Vec<TubeName>,
        /// How long to block. 0 never blocks, and `None` blocks indefinitely.
        timeout: Option<Seconds>,
    },
    /// Reserves a job by ID, in any tube, unless it is already reserved (protocol 5.4).
    ReserveJob { job: JobId },
    /// Deletes a job, unless another session has reserved it (protocol 5.5).
    Delete { job: JobId },
    /// Makes a job that the session has reserved ready or delayed again (protocol 5.6).
    Release {
        job: JobId,
        /// The job's new priority.
        priority: Priority,
        delay: Seconds,
    },
    /// Buries a job that the session has reserved (protocol 5.7).
    Bury {
        job: JobId,
        /// The job's new priority.
        priority: Priority,
    },
    /// Restarts the TTR of a job that the session has reserved (protocol 5.8).
    Touch { job: JobId },
    /// Makes a tube's buried jobs ready or, if it has none, its delayed jobs (protocol 5.11).
    Kick {
        tube: TubeName,
        /// The maximum number of jobs to kick.
        bound: u32,
    },
    /// One chunk of a `kick` that is too large for one entry.
    ///
    /// It names the kind of job to kick. Otherwise, a chunk that follows the last buried job would
    /// go on to kick delayed jobs.
    KickChunk {
        tube: TubeName,
        /// The maximum number of jobs to kick in this chunk.
        bound: u32,
        /// Whether to kick delayed jobs instead of buried ones.
        delayed: bool,
    },
    /// Makes one buried or delayed job ready (protocol 5.12).
    KickJob { job: JobId },
    /// Stops reserves from taking jobs of a tube for a time (protocol 5.13).
    PauseTube {
        tube: TubeName,
        /// The length of the pause. 0 ends a running pause.
        delay: Seconds,
        /// Whether the tube exists until the pause ends, even if it is empty and no client uses it.
        lasting: bool,
    },
    /// Completes the session's blocked reserve, if it has one, with `TIMED_OUT`. The node submits
    /// this when a client half-closes its connection. It is never skipped.
    CancelReserve,
    /// Ends the session: removes its blocked reserve, and then releases its jobs in the order in
    /// which they were reserved. It is never skipped.
    CloseSession {
        /// The reservations that the client never received.
        undelivered: UndeliveredJobs,
        /// The connection ended without `quit` while its node was healthy. In a managed queue, this
        /// counts as a failure of the messages that the client held.
        lost: bool,
        /// If the cluster closed the connection, the reservations that the client received are
        /// orphaned for at most this many milliseconds. 0 releases them, and ends a resumable
        /// session for good.
        keep_ms: u64,
        /// The reservations that are orphaned for a shorter time.
        unconfirmed: Option<UnconfirmedJobs>,
    },
    /// Wraps a `ReserveJob`, `Delete`, `Release`, `Bury` or `Touch`, which first takes over the
    /// job's reservation if it is orphaned or its node is suspended.
    ///
    /// If a session of another active node holds the job, the reply is
    /// [`CommandReply::ReservedBy`](crate::CommandReply::ReservedBy), and the claiming session's
    /// later commands in the batch are skipped.
    Claim(Box<Command>),
    /// Keeps a paused tube until its pause ends, even without references. The node submits this on
    /// its own behalf.
    KeepPause(TubeName),
    /// Records whether any session of the node uses or watches `tube`, which keeps the tube in
    /// existence (design 7.8). The node submits this on its own behalf. It is idempotent and never
    /// skipped.
    TubeRef {
        tube: TubeName,
        /// `true` adds the node's reference, and `false` removes it.
        set: bool,
    },
    /// Creates a managed queue, converts a tube into one, or changes a queue's policy.
    SetQueue(Box<SetQueue>),
    /// Deletes a managed queue, leaving a plain tube. The queue must be empty unless the command
    /// also purges its messages.
    DropQueue(Box<DropQueue>),
    /// Adds messages to a managed queue.
    Send(Box<SendCommand>),
    /// Receives messages from a managed queue, or blocks until there are some.
    Pull(Box<PullCommand>),
    /// Reports the results of deliveries, such as acknowledgements and failures.
    Settle(Box<SettleCommand>),
    /// Applies one action to many messages.
    Bulk(Box<BulkCommand>),
    /// Creates, replaces or deletes a document by compare-and-swap (design 16.6).
    ReplaceDocument(Box<ReplaceDocument>),
    /// Describes the session's worker until the session is closed.
    Identify(Arc<WorkerInfo>),
    /// Executes a write of a resumable session and records its reply, unless another session has
    /// resumed it (ADR 0022).
    Numbered(Box<NumberedCommand>),
    /// Makes this session the owner of a resumable session.
    Resume(Box<ResumeCommand>),
    /// Stands for a command in a valid batch that could not be decoded. Every node rejects it in
    /// the same way, with [`CommandReply::Undecodable`](crate::CommandReply::Undecodable).
    Undecodable,
}

#[deny(
    clippy::wildcard_enum_match_arm,
    clippy::match_wildcard_for_single_variants
)]
impl Command {
    /// Returns how batches, sessions and `apply` treat the command.
    #[inline]
    pub fn properties(&self) -> CommandProperties {
        let plain = CommandProperties {
            weight: 1,
            ..CommandProperties::default()
        };
        let write = CommandProperties {
            is_write: true,
            ..plain
        };
        let weighing = |messages: usize| CommandProperties {
            weight: messages.max(1),
            ..plain
        };
        match self {
            Self::Put { .. } | Self::KickJob { .. } | Self::PauseTube { .. } => write,
            Self::Kick { bound, .. } | Self::KickChunk { bound, .. } => CommandProperties {
                visited_jobs_max: *bound,
                ..write
            },
            Self::Reserve { timeout, .. } => CommandProperties {
                is_reserve: true,
                takes_jobs: true,
                may_block: *timeout != Some(Seconds(0)),
                ..write
            },
            Self::ReserveJob { job } => CommandProperties {
                is_reserve: true,
                claimed_job: Some(*job),
                ..write
            },
            Self::Delete { job }
            | Self::Release { job, .. }
            | Self::Bury { job, .. }
            | Self::Touch { job } => CommandProperties {
                claimed_job: Some(*job),
                ..write
            },
            Self::Claim(command) => {
                let inner = command.properties();
                CommandProperties {
                    is_write: inner.claimed_job.is_some(),
                    is_reserve: inner.is_reserve,
                    ..plain
                }
            }
            Self::CancelReserve | Self::CloseSession { .. } | Self::TubeRef { .. } => {
                CommandProperties {
                    is_never_skipped: true,
                    ..plain
                }
            }
            Self::Send(send) => weighing(send.messages.len()),
            Self::Settle(settle) => weighing(settle.items.len()),
            Self::Bulk(bulk) => weighing(bulk.jobs.len()),
            Self::Pull(pull) => CommandProperties {
                takes_jobs: !pull.lease,
                may_block: pull.wait != Some(Seconds(0)),
                ..weighing(usize::try_from(pull.messages_max).unwrap_or(usize::MAX))
            },
            // These can visit every message key and serve every blocked reserve.
            Self::SetQueue(_) | Self::DropQueue(_) => CommandProperties {
                visited_jobs_max: u32::MAX,
                ..plain
            },
            Self::Numbered(numbered) => CommandProperties {
                visited_jobs_max: numbered.command.properties().visited_jobs_max,
                ..plain
            },
            Self::KeepPause(_)
            | Self::ReplaceDocument(_)
            | Self::Identify(_)
            | Self::Resume(_)
            | Self::Undecodable => plain,
        }
    }
}

/// See [`Command::properties`].
#[derive(Clone, Copy, Debug, Default)]
pub struct CommandProperties {
    /// The number of messages that the command may affect, and at least 1. Limits that count
    /// commands in order to bound the work of `apply` use this weight.
    pub weight: usize,
    /// How many jobs it may visit beyond its weight.
    pub visited_jobs_max: u32,
    /// The command's job, if [`Command::Claim`] can wrap the command.
    pub claimed_job: Option<JobId>,
    /// It is a beanstalkd write, which [`Command::Numbered`] can wrap.
    pub is_write: bool,
    /// It is a `reserve` or `reserve-job`.
    pub is_reserve: bool,
    /// It reserves the next jobs for its session. A pull with a message lease does not, because
    /// that lease outlives the node.
    pub takes_jobs: bool,
    /// It waits if there is no job.
    pub may_block: bool,
    /// It is executed even while its session is blocked.
    pub is_never_skipped: bool,
}

/// A write of a resumable session.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NumberedCommand {
    pub key: SessionKey,
    pub write: WriteNumber,
    pub command: Command,
}

/// Moves a resumable session to the session that submits this command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ResumeCommand {
    pub key: SessionKey,
    pub request: ResumeRequest,
    /// Describes the client, if it turns out to have reservations.
    pub worker: Arc<WorkerInfo>,
}

/// The reservations of a closing session that its client never received, for example because they
/// were made after it disconnected (design 7.9). They do not count as attempts.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct UndeliveredJobs {
    /// Selects the reservations with this sequence number or a higher one; see
    /// [`Machine::next_sequence`](crate::Machine::next_sequence).
    pub from_sequence: Option<u64>,
    /// Also selects the reservations of these jobs.
    pub jobs: Vec<JobId>,
}

/// The reservations that were made in the last moment before the contact with their client was
/// lost. Most of them have reached no worker, so they must not be orphaned for their whole TTR.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct UnconfirmedJobs {
    /// Selects the reservations with this sequence number or a higher one.
    pub from_sequence: u64,
    /// They are orphaned for at most this many milliseconds. 0 releases them.
    pub keep_ms: u64,
}

/// A command that the leader proposes itself, outside any batch (design 3, 6, 7, 11, 12).
///
/// A command that suspends, resumes, revokes or ends an incarnation is ignored unless that exact
/// incarnation is open. A late command therefore cannot affect the node's next incarnation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LeaderCommand {
    /// Allows a new incarnation to submit batches, and ends the node's previous one. Ignored if the
    /// node is retired or has already opened this epoch or a higher one.
    OpenIncarnation(IncarnationId),
    /// Marks the node as unreachable. Its blocked reserves receive no jobs until it is resumed
    /// (design 6.3).
    SuspendIncarnation(IncarnationId),
    /// Ends a suspension, and assigns ready jobs to the node's blocked reserves in the same entry.
    ResumeIncarnation(IncarnationId),
    /// Ends an incarnation, typically because its node lease has expired. Removes its blocked
    /// reserves, and then releases its jobs.
    ExpireIncarnation(IncarnationId),
    /// Like [`Self::ExpireIncarnation`], but orphans the reservations of beanstalkd clients instead
    /// of releasing them.
    OrphanReservations {
        incarnation: IncarnationId,
        /// The latest time at which the orphaned reservations end.
        until: Timestamp,
        /// The reservations that end sooner.
        unconfirmed: Option<UnconfirmedJobs>,
    },
    /// Records that the cluster has a majority again. The reservations whose deadline has passed
    /// get one more period. Unlike other commands, this takes effect before the entry's timers
    /// fire.
    EndOutage,
    /// Releases the jobs that were reserved for an incarnation after its delivery lease expired. No
    /// client has received those reservations (design 7.9).
    RevokeReservations {
        incarnation: IncarnationId,
        /// The expiry of the delivery lease.
        after: Timestamp,
    },
    /// Does nothing. The entry's timestamp advances cluster time, which fires the timers that are
    /// due.
    Tick,
    Set(Setting),
    /// Permanently removes a node: ends its incarnation, and prevents its ID from opening another.
    RetireNode(NodeId),
    /// Gives this cluster a group number, which becomes part of its job IDs. Ignored if the cluster
    /// has ever had a job, has skipped IDs, or already has a nonzero group number.
    JoinGroups(GroupId),
    /// Replaces the routing table. Ignored unless the new version is higher.
    SetRouting(Box<RoutingTable>),
    /// Records a cluster fault. A delivery that is in progress now does not count as failed if it
    /// times out or loses its connection.
    RecordFault,
    /// Confirms that every fault up to this time is in the log, so that deliveries whose deadline
    /// had passed by then may time out.
    ConfirmHealth(Timestamp),
    /// Like [`Self::RecordFault`], but only for the deliveries of one queue.
    RecordQueueFault(TubeName),
    /// See [`MetaRow::skip_ids`](crate::MetaRow::skip_ids). It marks a restore or recovery, so from
    /// level 9 it also releases the orphaned reservations of the replaced cluster.
    SkipIds(u64),
    /// See [`MetaRow::record_replaced`](crate::MetaRow::record_replaced).
    RecordReplaced(ReplacedCluster),
    /// Records how far a node lags in applying log entries. Workers that wait on that node are then
    /// given the ready jobs that no other worker has taken (design 6.5).
    SetLag {
        incarnation: IncarnationId,
        /// How late the node is. 0 means that it has caught up.
        lag_ms: u64,
    },
}

/// A replicated setting and its new value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Setting {
    /// While this is set, puts get `OUT_OF_MEMORY`. The leader sets it when the cluster is low on
    /// disk space (design 11.5).
    PutsRefused(bool),
    /// The maximum number of jobs in the cluster.
    JobsMax(u64),
    /// The maximum total size of all bodies in the cluster.
    JobBytesMax(u64),
    /// The maximum number of tubes in the cluster.
    TubesMax(u64),
    /// The maximum number of tubes that one reserve can list.
    WatchNamesMax(u32),
    /// Raises the feature level, which all members must support. A lower value is ignored.
    FeatureLevel(u32),
    /// The maximum total size of the message history of all queues. 0 suspends recording.
    HistoryBytesMax(u64),
    /// Identifies the cluster that records the message history. The value changes after a restore
    /// or recovery, and the history is then marked as incomplete up to that time.
    HistoryClusterId(u64),
    /// The maximum number of jobs in each plain tube, and in each queue that has no
    /// [`messages_max`](crate::managed::Policy::messages_max). 0 is unlimited.
    DefaultMessagesMax(u64),
}
