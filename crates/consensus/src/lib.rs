//! Layer 3: the replicated log of a group. It wraps openraft in a small interface for proposals, applying entries, read
//! indexes, membership, snapshots and metrics.
//!
//! The only other user of openraft is the store's log, which imports its types from [`raft`]. Batches remain opaque
//! bytes until they are applied. See design 3, 5, 8, 10, 12, 14, 15.

mod acks;
mod archive;
mod blocking;
mod clocks;
mod committed;
mod consensus;
mod errors;
mod fail_stop;
mod front;
mod grpc;
mod listener;
mod member;
pub mod memory;
mod metrics;
mod payload;
pub mod raft;
mod reads;
mod receipt;
mod reception;
mod role;
mod room;
mod service;
mod settings;
mod state;
mod too_new;
mod transport;

pub use archive::Archive;
pub use blocking::{blocking, work_in_place};
pub use clocks::{ClockSource, VoterClock};
pub use consensus::Consensus;
pub use errors::{BuildError, ChangeError, Elapsed, ProposeError, ReadError};
pub use fail_stop::{FAIL_STOP_EXIT_CODE, fail_stop, on_fail_stop};
pub use front::Front;
pub use grpc::GrpcTransport;
pub use listener::Listener;
pub use member::{Member, Membership, Position};
pub use metrics::{PeerProgress, RaftMetrics};
pub use payload::Payload;
pub use receipt::Receipt;
pub use role::Role;
pub use room::Room;
pub use service::RaftService;
pub use settings::ConsensusSettings;
pub use state::{
    Bodies, KeptBody, Loaded, Owed, Snapshot, SnapshotFile, SnapshotReceiver, StateStore,
};
pub use too_new::TooNew;
pub use transport::{Answered, Transport, TransportError};
