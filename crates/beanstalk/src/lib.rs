//! Layer 8: the beanstalkd frontend. It listens on TCP and Unix sockets, decodes requests for a
//! node's sessions, and encodes their replies.
//!
//! The frontend only translates: it has no access to cluster time, the log or the state machine. A
//! client that sends too much or stops reading does not block other clients. A job's body is read
//! from a socket or from disk only after its memory has been reserved (ADR 0039).
//!
//! Each connection's `Reader` decodes the complete commands that have arrived and submits them
//! together. The node replies through the connection's `Outbox`, which writes to the socket from
//! the replying thread. It leaves to the connection's task only the bytes that the socket does not
//! accept, bodies that are on disk, and TLS encryption.

mod accept;
mod allowance;
mod connection;
mod context;
mod encode;
mod error_replies;
mod frontend;
mod identity;
mod listener;
mod node_handle;
mod proxy_header;
mod settings;
#[cfg(test)]
mod share_tests;
mod socket;
mod stats;
mod watches;

pub use error_replies::ErrorReplies;
pub use frontend::{Frontend, serve_streams};
pub use identity::Clients;
pub use listener::{BindError, ListenAddress, Listener};
pub use node_handle::{NodeHandle, SessionHandle};
pub use settings::FrontendSettings;
pub use socket::{KeepAlive, Socket, Stream};
