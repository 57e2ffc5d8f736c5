//! Communication between nodes of different groups.
//!
//! A *link* is one gRPC stream that multiplexes the group sessions of many clients. `client` and
//! `server` are its two ends, `codec` is its format, and `pool` holds a node's outgoing links.
//! `session` implements a group session, both behind a link and in the home group. `forward`
//! carries HTTP API traffic, and `grpc` receives all incoming calls. All outgoing calls get their
//! connection from `group_client`. `bodies` limits the memory for the bodies in replies.

mod backup;
mod bodies;
pub(super) mod client;
mod codec;
pub(super) mod forward;
pub(crate) mod group_client;
pub(crate) mod grpc;
pub(super) mod peer_api;
pub(super) mod pool;
mod server;
pub(crate) mod session;
