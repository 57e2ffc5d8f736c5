//! Layer 7: the beanstalkd frontend. It listens on TCP and Unix sockets, decodes requests into calls to a node's
//! sessions, and encodes their replies.
//!
//! The frontend only translates: it has no access to cluster time, the log or the state machine. A client that sends
//! too much or stops reading does not block other clients. Buffering is bounded per connection, and bodies being
//! received or sent share one [`MemoryBudget`].
//!
//! The [`reader`](connection) decodes all complete commands and submits them together. The node replies through
//! [`Outbox`], which writes to the socket from the replying thread and leaves only the bytes that the socket does not
//! accept to the connection's task.

mod accept;
mod allowance;
mod backing;
mod backlog;
mod connection;
mod door;
mod errors;
mod large;
mod listener;
mod memory_budget;
mod outbox;
mod proxy;
mod replies;
mod socket;
mod stats;

pub use backing::{Backing, Talk};
pub use door::{Door, DoorSettings, KeepAlive, serve_streams};
pub use errors::ErrorReplies;
pub use listener::{BindError, Listen};
pub use socket::Stream;
