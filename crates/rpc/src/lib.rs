//! Layer 2: the protobuf formats for peers and disk, and the gRPC connections between nodes.
//!
//! [`pb`] is generated from `proto/`, and [`codec`] converts its messages to and from the types of
//! [`trellis_queue`]. [`Peers`] opens connections over a [`Network`], and [`IdentityGuard`] rejects
//! requests that are meant for another node or cluster, or whose sender is not admitted.
//!
//! This crate has no job or Raft logic. Its formats are protobuf with numbered fields, so they do
//! not depend on Rust names. See design 2, 5 and 12.

mod boot_id;
mod channels;
pub mod codec;
mod dns;
mod identity;
mod network;
mod peer_channel;
mod secret;
mod streamed_calls;
mod tls;

pub use boot_id::{BootId, PeerBootIds};
pub use channels::{ChannelKind, Peers, Reachability, server_builder};
pub use identity::{
    Admission, Caller, ClusterId, Identity, IdentityGuard, NOT_SHARDED, SharedIdentity,
    check_receiver_group, is_not_admitted, is_sender_removed, not_admitted, responder_cluster,
    sender_cluster, sender_node,
};
pub use network::{Incoming, Network, PeerStream, TcpNetwork, TlsStatus};
pub use peer_channel::PeerChannel;
pub use secret::{Fingerprint, KnownPeer, NodeSecret};
pub use streamed_calls::StreamedCalls;
pub use tls::{TLS_FAILURE, TlsNetwork};

/// The messages, clients and servers that are generated from `proto/trellis/*.proto`, where they
/// are documented.
#[allow(missing_docs, unreachable_pub, clippy::all)]
pub mod pb {
    include!(concat!(env!("OUT_DIR"), "/trellis.v1.rs"));
}

/// The maximum size of a gRPC message between nodes. It is twice the size of the largest job body,
/// which must fit in one log entry.
pub const GRPC_MESSAGE_BYTES_MAX: usize = 128 * 1024 * 1024;
