//! Layer 3: the replicated log of a Raft group. This crate wraps openraft in a small interface,
//! [`Consensus`], for proposals, read indexes, membership changes, snapshots and metrics.
//!
//! The caller supplies a log, a [`StateStore`], a [`Transport`] to the other members, and an
//! [`ApplyObserver`] that receives the outcome of applied entries. The only other user of openraft
//! in the server is the store's log, which imports its types from [`raft`]. Batches remain opaque
//! bytes until they are applied. See design 3, 5, 8, 10, 12, 14, 15.

mod append_pipeline;
mod apply_backlog;
mod blocking;
mod clocks;
mod committed;
mod disk_quota;
mod errors;
mod fail_stop;
mod feature_level;
mod grpc;
mod handle;
mod history;
mod inbound;
mod member;
mod metrics;
mod observer;
mod payload;
mod proposal;
pub mod raft;
mod read_index;
mod role;
mod service;
mod settings;
mod snapshot;
mod status;
mod storage;
#[cfg(feature = "testing")]
pub mod testing;
pub mod time;
mod transport;
mod vote_grace;

pub use blocking::{blocking, run_blocking_inline};
pub use clocks::{ClockSource, VoterClock};
pub use disk_quota::DiskQuota;
pub use errors::{BuildError, ChangeError, Elapsed, ProposeError, ReadError};
pub use fail_stop::{FAIL_STOP_EXIT_CODE, IoCause, fail_stop, set_fail_stop_hook};
pub use feature_level::UnsupportedLevelError;
pub use grpc::GrpcTransport;
pub use handle::Consensus;
pub use history::HistorySource;
pub use inbound::RaftInbound;
pub use member::{Member, Membership, Position};
pub use metrics::{HeartbeatReply, PeerProgress, RaftMetrics, SnapshotProgress};
pub use observer::ApplyObserver;
pub use payload::Payload;
pub use proposal::Proposal;
pub use role::Role;
pub use service::RaftService;
pub use settings::ConsensusSettings;
pub use storage::{
    BodySource, BodyStore, LoadedState, PinnedBody, Snapshot, SnapshotFile, SnapshotReceiver,
    StateStore,
};
pub use transport::{Transport, TransportError, TransportResult};
