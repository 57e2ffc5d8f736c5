//! The tasks that run the [leader's side of replication](crate::leader): one follows this node's
//! role, one per stream receives batches, and one owns the leader's state for a term.

mod role;
mod stream;
mod task;

pub(crate) use role::watch_role;
pub(crate) use stream::{Downstream, IncomingStream, open_local_stream, serve_forward};
