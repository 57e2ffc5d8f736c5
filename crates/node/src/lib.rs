//! Layer 5: a node of the cluster. It turns the requests of client sessions into log entries, and
//! applied entries into replies.
//!
//! [`boot()`] returns a [`Node`], which has two halves. The [`DataPlane`] serves clients: sessions,
//! batching, forwarding to the leader, cluster time, leases, reads and statistics. The
//! [`ClusterHandle`], from the [`cluster`] crate, covers bootstrap, membership, health and
//! maintenance. [`Groups`] uses both to connect the groups of a sharded cluster.
//!
//! This crate does not parse client protocols, define disk formats or decide what happens to a job;
//! those belong to the frontends, the store and the state machine. Complex logic is written as
//! state machines without I/O, in `session`, `leader` and `router`. `tasks` and `groups` drive them
//! and perform the I/O, and `context` holds the state that the tasks share.
//!
//! `session` explains exactly-once submission, `leader::leases` delivery leases, and `clock`
//! cluster time. See design 4 to 9, 11, 14 and 17.

mod body_pool;
mod boot;
mod clock;
mod concurrency;
mod context;
mod data_plane;
mod drain_policy;
mod environment;
mod groups;
mod history;
mod incidents;
mod leader;
mod managed;
mod metrics;
mod node;
mod peer_calls;
mod peer_service;
mod recent_clients;
mod refusals;
mod reply;
mod reply_queue;
mod request;
mod reservation;
mod rights;
mod router;
mod serving_state;
mod session;
mod session_handle;
mod settings;
mod spare_capacity;
mod stats;
mod tasks;
mod throttle;
mod tube_shares;
mod worker;

pub use body_pool::{BodyPool, BodyRefusal, MemoryProbe, PutTarget};
pub use boot::{BootParts, boot, boot_with};
pub use clock::{ClockReading, ClusterClock};
pub use data_plane::{
    DataPlane, DataPlaneParts, DrainGuard, LeaderCommandError, OpenRequest, ProxyStatus,
    SubmitError, UndeliveredLeases,
};
pub use environment::{Environment, WallClock};
pub use groups::{
    BackupChunks, Backups, ForwardError, ForwardedResponse, Groups, PeerApi, RemoteWorker,
};
pub use history::{IndexTerm, MessageHistory, RecordId, StoredRecord};
pub use managed::{CommandError, ManagedCommand, PauseTube, PullOutcome, PutJob, load_body};
pub use metrics::NodeMetrics;
pub use node::Node;
pub use peer_calls::PeerCalls;
pub use recent_clients::{ActiveClient, RecentClients};
pub use reply::{DeliveredMessage, ResumedSession, SessionReply, TubeStats};
pub use reply_queue::{CloseReason, ReplySink};
pub use request::{RoutedRequest, SessionRequest, TubeRefChange, WriteTag};
pub use reservation::Reservation;
pub use rights::ClientRights;
pub use serving_state::ServingState;
pub use session::OpenSessionError;
pub use session_handle::{Session, SessionJobs};
pub use settings::{KeepReservations, NodeSettings, ReadConsistency};
pub use stats::{
    census::{RunningJobs, TubeWorkers, WORKER_GAP, WorkerCensus},
    counters::Counters,
    queue_metrics::{BUCKET_BOUNDS_MS, Histogram, QueueMetrics, Times},
    server_stats::ServerStats,
    tube_series::{TubeSeries, TubeStep},
};
pub use tasks::{apply::DataPlaneObserver, unused_tubes::UnusedTubes};
pub use trellis_consensus::{PinnedBody, blocking, time};
pub use trellis_rpc::pb::BackupRequest;
pub use trellis_rpc::pb::{
    ForwardedCaller, ForwardedChunk, ForwardedRequest, GrantedLeases, HttpHeader, WorkerDownstream,
    WorkerUpstream,
};
pub use tube_shares::{
    ShareExhausted, TubeKind,
    storage::{StorageClaim, StorageShareExhausted},
};
pub use worker::Worker;

// The cluster layer's types are part of a node's interface, so its users need no second dependency.
pub use trellis_cluster::{self as cluster, BootError, ClusterHandle};

/// Exposes the session table, the proposal batcher and the delivery leases to the model checker.
/// Product builds do not enable the feature `model`.
#[cfg(feature = "model")]
pub mod model {
    pub use crate::{
        leader::{ModelBatcher, ModelDeliveryLeases},
        session::model::{ClientOutput, ModelSessionTable, PendingPoll},
    };
}
