//! Layer 2: the peer protocol and disk formats. Messages and services are generated from `proto/` and converted to and
//! from the types of [`trellis_queue`].
//!
//! This crate has no job or Raft logic and reads no clock or disk. Its formats are protobuf with numbered fields, so
//! they do not depend on Rust types. See design 2, 5, 12.

mod boot_id;
mod channels;
pub mod codec;
mod dns;
mod identity;
mod network;
mod tls;

pub use boot_id::{BootId, PeerBootIds};
pub use channels::{ChannelKind, PeerChannel, Peers, Reachability, server_builder};
pub use identity::{
    ClusterId, Identity, IdentityGuard, SharedIdentity, is_sender_removed, responder_cluster,
    sender_cluster, sender_node,
};
pub use network::{Incoming, Network, PeerStream, TcpNetwork};
pub use tls::{TlsNetwork, TlsStatus};

/// Messages, clients and servers as generated from `proto/trellis/*.proto`; the documentation
/// stands there.
#[allow(missing_docs, unreachable_pub, clippy::all)]
pub mod pb {
    include!(concat!(env!("OUT_DIR"), "/trellis.v1.rs"));
}

/// Largest message between nodes, in bytes: one body of the largest kind in one entry, twice over.
pub const GRPC_MESSAGE_BYTES_MAX: usize = 128 * 1024 * 1024;
