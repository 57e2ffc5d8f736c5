//! Workers that stay connected, usually over a WebSocket, and receive batches of messages.
//!
//! A worker subscribes to queues. Each subscription collects one batch, sends it, and collects the
//! next when the worker has settled it. Subscriptions to queues of other groups are relayed to a
//! session in that group.

pub(crate) mod auth;
pub(crate) mod batch;
pub(crate) mod missing;
mod remote;
pub(crate) mod session;
pub(crate) mod shutdown;
pub(crate) mod transport;
