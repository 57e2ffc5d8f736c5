//! Layer 4: a node of the cluster. It turns the requests of client sessions into log entries, and applied entries into
//! replies.
//!
//! [`boot()`] returns a [`Node`], which has two halves. The [`DataPlane`] serves clients: sessions, batching,
//! forwarding to the leader, cluster time, leases, reads and statistics. The [`ClusterHandle`] covers bootstrap,
//! membership, health and maintenance.
//!
//! This crate does not parse client protocols, define disk formats or decide what happens to a job; those belong to the
//! frontends, the store and the state machine. Complex logic is written as state machines without I/O, such as
//! `SessionTable`, `ProposalBatcher`, `LivenessTracker` and `Router`. The surrounding tasks drive them and perform the
//! I/O.
//!
//! See design 4 to 9, 11, 12, 14.

mod apply;
mod boot;
mod budget;
mod clock;
mod counters;
mod data_plane;
mod drain_policy;
mod environment;
mod groups;
mod handle;
mod history;
mod incidents;
mod leader;
mod managed;
pub mod membership;
mod metrics;
mod node;
mod peer_calls;
mod peer_service;
mod queue_metrics;
mod reply;
mod reply_queue;
mod request;
mod server_stats;
mod session;
mod session_handle;
mod settings;
mod spare_capacity;
mod totals;
pub mod upkeep;

pub use apply::DataPlaneObserver;
pub use boot::*;
pub use budget::BudgetPermit;
pub use clock::{ClockReading, ClusterClock};
pub use counters::Counters;
pub use data_plane::{
    DataPlane, DataPlaneParts, DrainGuard, LeaderCommandError, ServingState, SubmitError, Worker,
};
pub use environment::{Environment, WallClock};
pub use groups::{
    ForwardError, ForwardedCaller, ForwardedChunk, ForwardedRequest, ForwardedResponse,
    GrantedLeases, GroupsOverview, HttpHeader, ListedGroup, ListedRule, PeerApi, RemoteWorker,
    WorkerDownstream, WorkerUpstream,
};
pub use handle::ClusterHandle;
pub use history::{IndexTerm, MessageHistory, RecordId, StoredRecord};
pub use managed::{CommandError, ManagedCommand, PauseTube, PullOutcome, load_body};
pub use metrics::NodeMetrics;
pub use node::Node;
pub use peer_calls::{GrpcPeers, PeerCalls};
pub use queue_metrics::{BUCKET_BOUNDS_MS, Histogram, QueueMetrics, Times};
pub use reply::{DeliveredMessage, SessionReply, TubeStats};
pub use reply_queue::{CloseReason, ReplySink};
pub use request::{RoutedRequest, SessionRequest, TubeRefChange};
pub use server_stats::ServerStats;
pub use session::OpenSessionError;
pub use session_handle::Session;
pub use settings::{KeepReservations, NodeSettings, ReadConsistency};
pub use trellis_consensus::{PinnedBody, blocking};

/// Exposes the session table, the proposal batcher and the delivery leases to the model checker. Product builds do not
/// enable the feature `model`.
#[cfg(feature = "model")]
pub mod model {
    pub use crate::{
        leader::{ModelBatcher, ModelDeliveryLeases},
        session::model::{ClientOutput, ModelSessionTable, PendingPoll},
    };
}

pub(crate) use budget::Budget;
pub(crate) use reply_queue::ReplyQueue;

/// Reads the monotonic clock through tokio, so that tests can pause and advance it.
pub(crate) fn now() -> std::time::Instant {
    tokio::time::Instant::now().into_std()
}

/// Returns the monotonic time that has passed since `earlier`.
pub(crate) fn since(earlier: std::time::Instant) -> std::time::Duration {
    now().saturating_duration_since(earlier)
}

/// Whether other client work was seen within the last 500 ms. Long operations, such as a large kick or a backlog of
/// timers, are throttled only in that case.
pub(crate) fn is_other_work_recent(
    last_other_work: Option<std::time::Instant>,
    now: std::time::Instant,
) -> bool {
    const RECENT_MAX: std::time::Duration = std::time::Duration::from_millis(500);
    last_other_work
        .is_some_and(|last_other_work| now.saturating_duration_since(last_other_work) <= RECENT_MAX)
}
