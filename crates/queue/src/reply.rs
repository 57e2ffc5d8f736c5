use trellis_types::{IncarnationId, JobId, NodeId, SessionId, TubeName};

use crate::{
    Change, TubeId,
    managed::{ManagedReply, Totals},
};

/// What one entry did: what to tell whom, and what changed.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Outcome {
    /// In the order in which they happened. A batch's event stands before the deferred answers
    /// that the batch itself caused.
    pub events: Vec<Event>,
    /// Every row that may differ from before, and the bodies of new jobs. May name a key twice.
    pub changes: Vec<Change>,
    /// Messages that a queue's policy discarded, for the node's log.
    pub discarded: Vec<(TubeName, JobId, DiscardReason)>,
    /// For metrics.
    pub timings: Vec<Timing>,
    /// What was added to the totals of all queues, for metrics.
    pub totals: Totals,
    /// The deliveries that a fault ended, or may have ended, and that therefore cost no attempt. For metrics.
    pub excused_deliveries: u64,
}

impl Outcome {
    /// Adds the outcome of the next entry.
    pub fn append(&mut self, next: Self) {
        let Self {
            events,
            changes,
            discarded,
            timings,
            totals,
            excused_deliveries,
        } = next;
        self.events.extend(events);
        self.changes.extend(changes);
        self.discarded.extend(discarded);
        self.timings.extend(timings);
        self.totals = self.totals.plus(&totals);
        self.excused_deliveries = self.excused_deliveries.saturating_add(excused_deliveries);
    }
}

/// How long a message of a queue waited or ran.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Timing {
    /// The queue.
    pub tube: TubeId,
    /// What was measured.
    pub kind: TimingKind,
    /// Milliseconds of cluster time.
    pub ms: u64,
}

/// What a [`Timing`] measures.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TimingKind {
    /// From the time a message is due until its first delivery.
    Wait,
    /// From a delivery until it is acknowledged, fails or times out.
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

/// Something that an origin's node has to know.
#[derive(Clone, Debug, PartialEq)]
pub enum Event {
    /// What became of a batch.
    Batch {
        /// Whose.
        incarnation: IncarnationId,
        /// Which.
        seq: u64,
        /// What.
        status: BatchStatus,
    },
    /// A reserve that was parked is answered.
    DeferredReply {
        /// Whose.
        session: SessionId,
        /// `Reserved`, `TimedOut` or `DeadlineSoon`.
        reply: CommandReply,
    },
    /// The session does not hold the job any more, and its client must not be told that it did: what it
    /// asked for is to be submitted again.
    Revoked {
        /// Whose reserve.
        session: SessionId,
        /// What it had been given.
        job: JobId,
    },
    /// Another session has taken over this reservation of a suspended origin. If the client has not been told of it yet,
    /// it is handled as [`Self::TakenBack`].
    TakenOver {
        /// The former holder.
        session: SessionId,
        /// The job.
        job: JobId,
    },
    /// The origin may send batches from now on.
    Opened(IncarnationId),
    /// The origin is over; so are its sessions.
    Ended(IncarnationId),
    /// The node is out of the cluster for ever.
    Retired(NodeId),
}

/// What became of a batch.
#[derive(Clone, Debug, PartialEq)]
pub enum BatchStatus {
    /// It was carried out now: one verdict per item.
    Applied(Vec<CommandStatus>),
    /// seq ≤ last: it was carried out before.
    Duplicate,
    /// seq > last + 1: refused whole; the origin sends again from `last` + 1.
    Gap {
        /// The last seq carried out.
        last_seq: u64,
    },
    /// The origin is not open: refused whole.
    NotOpen,
}

/// What became of one command of an applied batch.
#[derive(Clone, Debug, PartialEq)]
pub enum CommandStatus {
    /// It has this answer.
    Reply(CommandReply),
    /// A reserve that waits; a [`Event::Deferred`] will follow.
    Blocked,
    /// Not carried out, because a reserve of the same session before it in this batch parked, or
    /// was parked already; to be submitted again when the wait is over.
    Skipped,
    /// Carried out; nobody waits for an answer (`EndWait`, `CloseSession`).
    NoReply,
}

/// A reply of the machine. Bodies are not in it: they are read from the store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CommandReply {
    /// The job's id.
    Inserted(JobId),
    /// A hold begins.
    Reserved {
        /// Of this job.
        job: JobId,
        /// The fencing token: how often the job has been reserved, this time included.
        attempt: u32,
        /// The body's length.
        body_bytes: u32,
        /// The part of it that is not delivered.
        trailer_bytes: u32,
    },
    /// A held job is inside its safety margin and nothing is ready.
    DeadlineSoon,
    /// The wait is over without a job.
    TimedOut,
    /// Done (delete).
    Deleted,
    /// Done (release).
    Released,
    /// Done (bury).
    Buried,
    /// Done (touch).
    Touched,
    /// So many jobs were kicked.
    Kicked(u32),
    /// The same for a portion of a kick.
    KickedChunk {
        /// How many.
        count: u32,
        /// How many of the kind that it looked at are left in the tube.
        remaining: u32,
    },
    /// Done (kick-job).
    KickedJob,
    /// Done (pause-tube).
    Paused,
    /// No such job or tube, or not in the state or hand that the command needs.
    NotFound,
    /// Nothing was done, because this session of another node has the job. If the session still exists, the reply is
    /// `NOT_FOUND`; otherwise the command is submitted again when its reservation can be taken over.
    ReservedBy(SessionId),
    /// A bound of the cluster is reached, or puts are refused for want of disk.
    OutOfMemory,
    /// Another group takes new jobs of this tube, or none does for a moment.
    WrongGroup,
    /// The reference is set or cleared.
    TubeRefUpdated,
    /// What a managed queue answers.
    Managed(Box<ManagedReply>),
    /// The command could not be decoded.
    Undecodable,
}
