//! The output of the state machine: the replies and events that an entry produces.

use std::collections::BTreeSet;

use trellis_types::{IncarnationId, JobId, NodeId, ResumeRefusal, SessionId, Timestamp, TubeName};

use crate::{
    Change, TubeId, WriteReply,
    managed::{ManagedReply, Totals},
};

/// The result of applying one entry.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Outcome {
    /// The events in the order in which they happened. A batch's event precedes the deferred
    /// replies that the batch caused.
    pub events: Vec<Event>,
    /// The rows that may have changed, the bodies of new jobs, and new history records. After
    /// [`Self::append`], a key may occur more than once.
    pub changes: Vec<Change>,
    /// Messages that a queue's policy discarded, for the node's log.
    pub discarded: Vec<(TubeName, JobId, DiscardReason)>,
    /// The tubes that have become paused plain tubes. A node keeps no idle reference to them
    /// (design 7.8).
    pub paused: Vec<TubeName>,
    /// The wait and run times of messages, for metrics.
    pub timings: Vec<Timing>,
    /// The tubes that have ceased to exist after they had jobs, with their final counters.
    pub removed_tubes: Vec<crate::TubeRow>,
    /// The increments of the totals of all queues, for metrics.
    pub totals: Totals,
    /// The number of deliveries that a cluster fault may have ended, and that therefore cost no
    /// attempt. It is used for metrics.
    pub excused_deliveries: u64,
    /// The number of unresolved failed jobs that history had no room for. It is used for metrics.
    pub discarded_failed_jobs: u64,
    /// Indexes that are no longer used. Freeing millions of entries takes a while, so the caller
    /// should do it on another thread.
    pub garbage: Vec<BTreeSet<(Timestamp, JobId)>>,
}

impl Outcome {
    /// Adds the outcome of the next entry.
    pub fn append(&mut self, next: Self) {
        let Self {
            events,
            changes,
            discarded,
            paused,
            timings,
            removed_tubes,
            totals,
            excused_deliveries,
            discarded_failed_jobs,
            garbage,
        } = next;
        self.events.extend(events);
        self.changes.extend(changes);
        self.discarded.extend(discarded);
        self.paused.extend(paused);
        self.timings.extend(timings);
        self.removed_tubes.extend(removed_tubes);
        self.garbage.extend(garbage);
        self.totals = self.totals.plus(&totals);
        self.excused_deliveries = self.excused_deliveries.saturating_add(excused_deliveries);
        self.discarded_failed_jobs = self
            .discarded_failed_jobs
            .saturating_add(discarded_failed_jobs);
    }
}

/// How long a message of a queue waited or ran.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Timing {
    pub tube: TubeId,
    pub kind: TimingKind,
    /// The duration in milliseconds of cluster time.
    pub ms: u64,
}

/// What a [`Timing`] measures.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TimingKind {
    /// From the time a message is due until its first delivery.
    Wait,
    /// From a delivery until the worker acknowledges, fails, rejects or buries the message, or it
    /// times out.
    Run,
}

/// Why a queue's policy discarded a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum DiscardReason {
    /// It used up its retries.
    RetriesExhausted,
    /// A worker rejected it.
    Rejected,
    /// It waited for longer than the retention period.
    Expired,
}

/// A result of `apply` that a node must act on. Every node sees all events, and picks those that
/// concern it.
#[derive(Clone, Debug, PartialEq)]
pub enum Event {
    /// A batch was applied, skipped or rejected.
    Batch {
        incarnation: IncarnationId,
        seq: u64,
        status: BatchStatus,
    },
    /// A blocked reserve or pull has completed.
    DeferredReply {
        session: SessionId,
        /// `Reserved`, `TimedOut` or `DeadlineSoon` for a reserve, and `Managed` for a pull.
        reply: CommandReply,
    },
    /// The leader has revoked a reservation that the client has not received. The node must not
    /// report it, and resubmits the request instead.
    Revoked {
        /// The former holder.
        session: SessionId,
        job: JobId,
    },
    /// Another session has taken over a reservation of a suspended node. If the client has not
    /// received the reservation yet, the node handles this like [`Self::Revoked`].
    TakenOver {
        /// The former holder.
        session: SessionId,
        job: JobId,
    },
    /// Another session has resumed this one, so its node must close it.
    Superseded(SessionId),
    /// The incarnation is open, and may now submit batches.
    Opened(IncarnationId),
    /// The incarnation has ended, and with it all its sessions.
    Ended(IncarnationId),
    /// The node was permanently removed from the cluster.
    Retired(NodeId),
}

/// The result of a batch (design 5.5).
#[derive(Clone, Debug, PartialEq)]
pub enum BatchStatus {
    /// The batch was applied by this entry. Holds one status per command.
    Applied(Vec<CommandStatus>),
    /// The batch was skipped, because its sequence number had already been applied.
    Duplicate,
    /// The batch was rejected, because an earlier one is missing. The node must resend from
    /// `last_seq + 1`.
    Gap {
        /// The sequence number of the last applied batch.
        last_seq: u64,
    },
    /// The batch was rejected, because its incarnation is not open.
    NotOpen,
}

/// The result of one command of an applied batch.
#[derive(Clone, Debug, PartialEq)]
pub enum CommandStatus {
    /// The command completed with this reply.
    Reply(CommandReply),
    /// A reserve or pull is blocked. An [`Event::DeferredReply`] will complete it, unless the
    /// session ends first.
    Blocked,
    /// The command was not executed, because an earlier command of its session blocked, got
    /// [`CommandReply::ReservedBy`] or closed the session. If the session is still open, the node
    /// resubmits it later (design 5.7).
    Skipped,
    /// The command was executed and has no reply, like `CancelReserve` and `CloseSession`.
    NoReply,
}

/// The state machine's reply to a command. It contains no job bodies; the node reads those from the
/// store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CommandReply {
    /// `put` created this job.
    Inserted(JobId),
    /// The session has reserved a job.
    Reserved {
        job: JobId,
        /// The number of times that the job has been reserved, including this one. It serves as a
        /// fencing token.
        attempt: u32,
        /// The length of the stored body, including the trailer.
        body_bytes: u32,
        /// The length of the trailer: metadata at the end of the stored body that is not delivered
        /// as part of it.
        trailer_bytes: u32,
    },
    /// The reserve got no job, and a reservation of the session is within the safety margin before
    /// its deadline.
    DeadlineSoon,
    /// The reserve ended without a job.
    TimedOut,
    Deleted,
    Released,
    Buried,
    Touched,
    /// The number of jobs that `kick` made ready.
    Kicked(u32),
    /// The reply to [`Command::KickChunk`](crate::Command::KickChunk).
    KickedChunk {
        /// The number of jobs that this chunk made ready.
        count: u32,
        /// The number of jobs of the same kind, buried or delayed, that remain in the tube.
        remaining: u32,
    },
    /// The reply to `kick-job`.
    KickedJob,
    Paused,
    /// The job or tube does not exist, or the job's state or holder does not allow the command.
    NotFound,
    /// A claim had no effect, because this session of another node holds the job. If that session
    /// still exists, the client gets `NOT_FOUND`. Otherwise, the node resubmits the claim once the
    /// reservation can be taken over.
    ReservedBy(SessionId),
    /// A cluster limit is reached, or puts are refused for lack of disk space.
    OutOfMemory,
    /// This group does not accept puts to the tube: another group owns it, or its owner is being
    /// changed.
    WrongGroup,
    /// The tube reference was added or removed.
    TubeRefUpdated,
    /// The reply to a command for managed queues or documents.
    Managed(Box<ManagedReply>),
    /// The reply to [`Command::Resume`](crate::Command::Resume).
    Resumed(Box<Resumed>),
    /// The session was not resumed, and nothing has changed.
    NotResumed(ResumeRefusal),
    /// A numbered write had no effect, because its session is not the owner or the write is too
    /// old. The node must close the session.
    Fenced,
    /// The command could not be decoded.
    Undecodable,
}

/// The result of a successful [`Command::Resume`](crate::Command::Resume).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Resumed {
    /// The replies to the first unanswered writes, in order. The remaining writes were not
    /// executed, and never will be.
    pub replies: Vec<CommandReply>,
    /// The jobs that the session has reserved.
    pub jobs: Vec<JobId>,
}

impl WriteReply {
    /// Returns `None` for a reply that is not recorded, because its command had no effect and will
    /// be repeated.
    #[deny(
        clippy::wildcard_enum_match_arm,
        clippy::match_wildcard_for_single_variants
    )]
    pub(crate) fn recorded(reply: &CommandReply) -> Option<Self> {
        Some(match reply {
            CommandReply::Inserted(job) => Self::Inserted(*job),
            CommandReply::Kicked(count @ 1..)
            | CommandReply::KickedChunk {
                count: count @ 1.., ..
            } => Self::Kicked(*count),
            CommandReply::Deleted => Self::Deleted,
            CommandReply::Released => Self::Released,
            CommandReply::Buried => Self::Buried,
            CommandReply::Touched => Self::Touched,
            CommandReply::KickedJob => Self::KickedJob,
            CommandReply::Paused => Self::Paused,
            // The node replies `NOT_FOUND` before it submits a later write, unless it repeats the
            // claim.
            CommandReply::NotFound | CommandReply::ReservedBy(_) => Self::NotFound,
            CommandReply::OutOfMemory => Self::OutOfMemory,
            CommandReply::Reserved { .. }
            | CommandReply::DeadlineSoon
            | CommandReply::TimedOut
            | CommandReply::Kicked(0)
            | CommandReply::KickedChunk { count: 0, .. }
            | CommandReply::WrongGroup
            | CommandReply::TubeRefUpdated
            | CommandReply::Managed(_)
            | CommandReply::Resumed(_)
            | CommandReply::NotResumed(_)
            | CommandReply::Fenced
            | CommandReply::Undecodable => return None,
        })
    }
}

impl From<WriteReply> for CommandReply {
    fn from(reply: WriteReply) -> Self {
        match reply {
            WriteReply::Inserted(job) => Self::Inserted(job),
            WriteReply::Kicked(count) => Self::Kicked(count),
            WriteReply::Deleted => Self::Deleted,
            WriteReply::Released => Self::Released,
            WriteReply::Buried => Self::Buried,
            WriteReply::Touched => Self::Touched,
            WriteReply::KickedJob => Self::KickedJob,
            WriteReply::Paused => Self::Paused,
            WriteReply::NotFound => Self::NotFound,
            WriteReply::OutOfMemory => Self::OutOfMemory,
            WriteReply::DeadlineSoon => Self::DeadlineSoon,
        }
    }
}
