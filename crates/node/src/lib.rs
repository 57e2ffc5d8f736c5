//! Layer 4: the core of a node. It implements sessions, batching, forwarding, cluster time, ticks, leases, reads,
//! cluster-wide statistics and membership.
//!
//! This crate does not parse client protocols, define disk formats or decide what happens to a job; those belong to the
//! frontends, the store and the state machine. Complex logic is written as state machines without I/O: `origin`
//! (sessions and their batches), `leader::Merger`, `leader::Presence` and [`Clocks`]. The surrounding tasks poll them
//! and perform the I/O.
//!
//! See design 4 to 9, 11, 12, 14.

mod answer;
mod archive;
mod boot;
mod budget;
mod call;
mod clock;
mod core;
mod counters;
mod environment;
mod groups;
mod incidents;
mod leader;
mod listener;
mod managed;
mod members;
pub mod membership;
mod metrics;
mod node;
mod origin;
mod peer_calls;
mod peer_service;
mod queue_metrics;
mod reply_sink;
mod server_stats;
mod session;
mod settings;
mod shedding;
mod spare_capacity;
mod totals;
pub mod upkeep;

pub use answer::{Answer, Delivered, TubeStats};
pub use archive::{ArchiveReader, RecordId, StoredRecord, Term};
pub use boot::*;
pub use budget::Admitted;
pub use call::{Call, Refer, Routed};
pub use clock::{ClockReading, Clocks};
pub use core::{Core, CoreParts, DoorState, DrainGuard, LeadError, Unanswered, Worker};
pub use counters::Counters;
pub use environment::{Environment, WallClock};
pub use groups::{
    ForwardError, ForwardedResponse, GrantedLeases, GroupsOverview, HttpHeader, ListedGroup,
    ListedRule, PassedAnswer, PassedCaller, PassedRequest, PeerApi, RemoteWorker, WorkerHears,
    WorkerSays,
};
pub use listener::CoreListener;
pub use managed::{CommandError, ManagedCommand, PauseTube, PullOutcome, load_body};
pub use members::Members;
pub use metrics::NodeMetrics;
pub use node::Node;
pub use origin::Refused;
pub use peer_calls::{GrpcPeers, PeerCalls};
pub use queue_metrics::{BUCKET_BOUNDS_MS, Histogram, QueueMetrics, Times};
pub use reply_sink::{CloseReason, ReplySink};
pub use server_stats::ServerStats;
pub use session::Session;
pub use settings::{KeepReservations, NodeSettings, Reads};
pub use trellis_consensus::{Owed, blocking};

/// The two state machines of a node as values, for a search over everything that may happen to
/// them. Only with the feature `model`, which no product build has.
#[cfg(feature = "model")]
pub mod model {
    pub use crate::{
        leader::{ModelDeliveries, ModelMerger},
        origin::model::{Heard, ModelOrigin, Poll},
    };
}

pub(crate) use budget::Budget;
pub(crate) use reply_sink::Line;

/// This process' monotonic clock; a test may wind it by tokio's. Nothing here reads another one.
pub(crate) fn now() -> std::time::Instant {
    tokio::time::Instant::now().into_std()
}

/// How long ago `moment` was, on that clock.
pub(crate) fn since(moment: std::time::Instant) -> std::time::Duration {
    now().saturating_duration_since(moment)
}

/// Whether others are at work at `now`, if something of theirs was seen last at `seen`. What is long
/// rests for them between its portions.
pub(crate) fn others_work(seen: Option<std::time::Instant>, now: std::time::Instant) -> bool {
    const WITHIN: std::time::Duration = std::time::Duration::from_millis(500);
    seen.is_some_and(|seen| now.saturating_duration_since(seen) <= WITHIN)
}
