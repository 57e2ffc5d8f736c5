//! The replicated state of incarnations, their client sessions, and the reserves on which those are
//! blocked.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use trellis_types::{ConnectionId, JobId, SessionId, Timestamp, TubeName};

use super::name_map::NameMap;
use crate::{BlockedReserveRow, TubeId, WorkerInfo, managed::PullOptions};

/// The state of an open incarnation.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct IncarnationState {
    /// The sequence number of the last applied batch.
    pub(crate) last_seq: u64,
    /// While this is set, its blocked reserves receive no jobs.
    pub(crate) suspended: bool,
    /// Whether the node applies entries late. Its blocked reserves then receive only the jobs that
    /// no other worker takes (see `apply/lagging.rs`).
    pub(crate) lagging: bool,
    /// See [`IncarnationRow::lag_ms`](crate::IncarnationRow::lag_ms).
    pub(crate) lag_ms: u64,
    pub(crate) sessions: BTreeMap<ConnectionId, Session>,
    /// The blocked sessions, by watched tube. Each incarnation has its own queues, so that skipping
    /// a suspended one is free, and the waiters of a resumed one are found without a search.
    pub(crate) wait_queues: NameMap<WaitQueue>,
    /// The tubes that its sessions use or watch.
    pub(crate) references: BTreeSet<TubeId>,
}

impl IncarnationState {
    /// Whether a job that becomes ready passes over its blocked reserves.
    pub(crate) fn is_skipped(&self) -> bool {
        self.suspended || self.lagging
    }
}

/// The blocked sessions of one tube and incarnation, by sequence number. The numbers come from one
/// global counter, so they are comparable across queues.
pub(crate) type WaitQueue = BTreeMap<u64, ConnectionId>;

/// The replicated state of a client session. It exists only while the session has reservations, is
/// blocked, or has identified its worker.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Session {
    pub(crate) blocked_reserve: Option<BlockedReserve>,
    pub(crate) worker: Option<Arc<WorkerInfo>>,
    /// The reserved jobs by sequence number, and thus in reservation order.
    pub(crate) reservations: BTreeMap<u64, JobId>,
    /// The reserved jobs by deadline.
    pub(crate) deadlines: BTreeSet<(Timestamp, JobId)>,
}

impl Session {
    pub(crate) fn is_idle(&self) -> bool {
        self.blocked_reserve.is_none() && self.reservations.is_empty() && self.worker.is_none()
    }
}

/// A reserve or pull that waits for a job.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct BlockedReserve {
    /// The position in the wait queues. Lower numbers are served first.
    pub(crate) sequence: u64,
    /// The watched tubes, without duplicates.
    pub(crate) tubes: Box<[TubeName]>,
    /// `None` if the reserve has no timeout.
    pub(crate) timeout_at: Option<Timestamp>,
    /// When the reserve gets `DEADLINE_SOON`. It is derived from the session's earliest deadline,
    /// and is `None` for a pull.
    pub(crate) deadline_soon_at: Option<Timestamp>,
    /// The options of a pull, or `None` for a beanstalkd reserve.
    pub(crate) pull: Option<PullOptions>,
}

impl BlockedReserve {
    pub(crate) fn row(&self, session: SessionId) -> BlockedReserveRow {
        BlockedReserveRow {
            session,
            sequence: self.sequence,
            tubes: self.tubes.to_vec(),
            timeout_at: self.timeout_at,
            pull: self.pull.clone(),
        }
    }
}

/// Returns whether a reservation with this holder is a message lease, which belongs to no session.
pub(crate) fn is_lease(holder: SessionId) -> bool {
    holder == SessionId::default() || holder == SessionId::PROVISIONAL
}
