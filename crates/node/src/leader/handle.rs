use std::{sync::Arc, time::Instant};

use crate::incidents::{Faults, IncidentReport};
use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot};
use trellis_queue::LeaderCommand;
use trellis_rpc::pb::forward_downstream::FromLeader;
use trellis_types::{IncarnationId, Timestamp};

use crate::clock::LeaderClock;

/// Events of streams that wait for the leader.
pub(crate) const EVENTS_MAX: usize = 1_024;
/// Pings that wait in a stream: one that does not take them is a doubt.
pub(crate) const DOWNSTREAM_MESSAGES_MAX: usize = 64;

/// The way to this node's leading task, while it leads.
#[derive(Clone)]
pub(crate) struct LeaderHandle {
    pub(crate) term: u64,
    pub(crate) events: mpsc::Sender<LeaderEvent>,
    pub(super) state: Arc<LeaderState>,
}

/// What others may look at without asking the task.
pub(super) struct LeaderState {
    pub(super) clock: LeaderClock,
    /// No majority acknowledges this leader: it answers neither pings nor reads.
    pub(super) quorum_lost: Mutex<bool>,
    pub(super) live: Mutex<Vec<IncarnationId>>,
}

/// What streams, and this node's other tasks, tell the leading task.
pub(crate) enum LeaderEvent {
    Open {
        stream: u64,
        incarnation: IncarnationId,
        downstream: mpsc::Sender<FromLeader>,
    },
    Batch {
        stream: u64,
        incarnation: IncarnationId,
        seq: u64,
        commands: usize,
        bytes: Bytes,
    },
    Pong {
        stream: u64,
        number: u64,
        applied: u64,
        incidents: IncidentReport,
    },
    /// The nodes of other groups were probed at this time.
    Probed {
        at: trellis_types::Timestamp,
        faults: Faults,
    },
    Closed {
        stream: u64,
    },
    Propose {
        commands: Vec<LeaderCommand>,
        done: oneshot::Sender<Result<u64, String>>,
    },
}

impl LeaderHandle {
    /// The leader's clock; `None` while no majority acknowledges it.
    pub(crate) fn clock(&self, now: Instant) -> Option<Timestamp> {
        (!*self.state.quorum_lost.lock()).then(|| self.state.clock.now(now))
    }

    pub(crate) fn live_incarnations(&self) -> Vec<IncarnationId> {
        self.state.live.lock().clone()
    }
}
