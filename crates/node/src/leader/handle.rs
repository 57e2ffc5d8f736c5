//! The interface through which forward streams and other tasks reach the leader task.

use std::{
    collections::BTreeMap,
    sync::Arc,
    time::{Duration, Instant},
};

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot};
use trellis_queue::LeaderCommand;
use trellis_rpc::pb::forward_downstream::FromLeader;
use trellis_types::{IncarnationId, NodeId, Timestamp};

use crate::{
    clock::LeaderClock,
    incidents::{Faults, IncidentReport},
};

/// The capacity of the leader task's event channel.
pub(crate) const EVENTS_MAX: usize = 1_024;
/// The capacity of a stream's outgoing channel. The leader resets a stream whose channel is full.
pub(crate) const DOWNSTREAM_MESSAGES_MAX: usize = 64;

/// A handle to the leader task of one term.
#[derive(Clone)]
pub(crate) struct LeaderHandle {
    pub(crate) term: u64,
    pub(crate) events: mpsc::Sender<LeaderEvent>,
    pub(crate) state: Arc<LeaderState>,
}

/// The state that other tasks read without sending an event.
pub(crate) struct LeaderState {
    pub(crate) clock: LeaderClock,
    /// No majority has acknowledged this leader within the election timeout, so it serves no
    /// streams or reads.
    pub(crate) quorum_lost: Mutex<bool>,
    /// The incarnations that were live at the latest check.
    pub(crate) live: Mutex<Vec<IncarnationId>>,
    /// How long each node's replies to pings took at the latest check.
    pub(crate) delays: Mutex<BTreeMap<NodeId, Duration>>,
    /// The nodes whose pings ask for a large reply (design 18.3).
    pub(crate) padded_nodes: Mutex<Vec<NodeId>>,
}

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
        next_sequence: u64,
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
    /// Proposes `commands` in one entry. `done` receives the entry's index once it is applied.
    Propose {
        commands: Vec<LeaderCommand>,
        done: oneshot::Sender<Result<u64, String>>,
    },
}

impl LeaderHandle {
    /// Returns the cluster time, or `None` while the leader has no quorum.
    pub(crate) fn clock(&self, now: Instant) -> Option<Timestamp> {
        (!*self.state.quorum_lost.lock()).then(|| self.state.clock.now(now))
    }

    pub(crate) fn live_incarnations(&self) -> Vec<IncarnationId> {
        self.state.live.lock().clone()
    }
}
