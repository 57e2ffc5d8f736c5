//! The records of the sessions that `trellis proxy` can resume (ADR 0022).

use std::collections::VecDeque;

use trellis_types::{JobId, SessionId, SessionKey, Timestamp};

/// The record of a resumable session.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ResumableRow {
    pub key: SessionKey,
    /// The generation of the latest [`Command::Resume`](crate::Command::Resume), or 0 if the
    /// session has never been resumed.
    pub generation: u64,
    /// The owner's reservations with a lower sequence number than this came from an earlier owner.
    pub first_own_sequence: u64,
    pub owner: SessionOwner,
    /// The unacknowledged replies with the numbers of their writes, oldest first.
    pub replies: VecDeque<(u64, WriteReply)>,
    /// The latest write, if it is a reserve whose reply is not in `replies`.
    pub reserve: Option<LatestReserve>,
}

/// The session that may execute the writes of a resumable session.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SessionOwner {
    Attached(SessionId),
    /// The last owner has ended.
    Detached(DetachedSession),
}

/// What a record keeps of an owner that has ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DetachedSession {
    /// When the record is deleted.
    pub expires_at: Timestamp,
    /// When the orphaned reservations end at the latest.
    pub kept_until: Timestamp,
    /// The proxy's connection broke while the node was healthy. If the session is not resumed, that
    /// counts as a failure of its messages, as it does for a direct client.
    pub is_lost: bool,
    /// The owner's reservations when it ended.
    pub reservations: Vec<KeptReservation>,
}

impl DetachedSession {
    /// Returns one of the reservations as it is while it is orphaned.
    pub(crate) fn orphaned(&self, kept: &KeptReservation) -> KeptReservation {
        KeptReservation {
            deadline: kept.deadline.min(self.kept_until),
            ..*kept
        }
    }
}

/// Identifies a reservation. A later reservation of the job has another sequence number and, if a
/// `touch` has taken this one over, another deadline.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct KeptReservation {
    pub job: JobId,
    pub sequence: u64,
    pub deadline: Timestamp,
}

/// A reserve whose reply may not have reached the proxy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LatestReserve {
    pub number: u64,
    /// A reservation of the session with this sequence number or a higher one is the reserve's
    /// result.
    pub from_sequence: u64,
}

/// A recorded reply. The variants are those of [`CommandReply`](crate::CommandReply).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WriteReply {
    Inserted(JobId),
    Kicked(u32),
    Deleted,
    Released,
    Buried,
    Touched,
    KickedJob,
    Paused,
    NotFound,
    OutOfMemory,
    /// Only for a reserve that was blocked.
    DeadlineSoon,
}

impl WriteReply {
    /// Returns the kind and the argument that stand for this reply in stored rows and in the
    /// digest. The numbers must never change.
    pub fn to_numbers(self) -> (u32, u64) {
        match self {
            Self::Inserted(job) => (1, job.0),
            Self::Kicked(count) => (2, count.into()),
            Self::Deleted => (3, 0),
            Self::Released => (4, 0),
            Self::Buried => (5, 0),
            Self::Touched => (6, 0),
            Self::KickedJob => (7, 0),
            Self::Paused => (8, 0),
            Self::NotFound => (9, 0),
            Self::OutOfMemory => (10, 0),
            Self::DeadlineSoon => (11, 0),
        }
    }

    /// The inverse of [`Self::to_numbers`].
    pub fn from_numbers(kind: u32, argument: u64) -> Option<Self> {
        Some(match kind {
            1 => Self::Inserted(JobId(argument)),
            2 => Self::Kicked(u32::try_from(argument).ok()?),
            3 => Self::Deleted,
            4 => Self::Released,
            5 => Self::Buried,
            6 => Self::Touched,
            7 => Self::KickedJob,
            8 => Self::Paused,
            9 => Self::NotFound,
            10 => Self::OutOfMemory,
            11 => Self::DeadlineSoon,
            _ => return None,
        })
    }
}
