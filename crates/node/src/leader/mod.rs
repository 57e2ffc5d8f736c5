//! The state and decisions of the leader's side of replication. The state lasts for one term.
//!
//! Every node, including the leader itself, opens a *forward stream* to the leader. On it the node
//! sends batches of client commands, and the leader sends a ping every 200 ms. Each stream belongs
//! to one *incarnation*: one life of a node, which owns its client sessions and ends when the node
//! restarts or loses contact for too long. The leader
//!
//! - combines the batches into log entries ([`batcher`]) and timestamps them with [cluster
//!   time](crate::clock);
//! - proposes a *tick*, an entry with only a timestamp, when a timer of the state machine is due;
//! - suspends, resumes and expires incarnations according to their replies to pings ([`liveness`]);
//! - grants delivery leases, which limit the reservations that a node may report to clients
//!   ([`leases`]);
//! - records cluster faults, so that a delivery that failed because of one does not count against
//!   the message ([`faults`]).
//!
//! Invariants:
//! - The timestamps of entries never decrease, even across terms.
//! - None of this state is replicated. A new leader starts from the state machine, and nodes resend
//!   their unapplied batches.
//! - A leader that no majority has acknowledged within the election timeout closes its streams and
//!   serves no reads.
//!
//! This module does no I/O. The streams, proposals, ticks and pings are in
//! [`tasks::leader`](crate::tasks::leader).
//!
//! The leader task owns the state. The mutexes of [`handle::LeaderState`], which it shares with
//! other tasks, are never held while another lock is taken. See design 4 to 7.

mod batcher;
pub(crate) mod confirmed;
pub(crate) mod faults;
pub(crate) mod handle;
mod leases;
mod liveness;
pub(crate) mod liveness_log;
pub(crate) mod quorum_ack;

pub(crate) use batcher::ProposalBatcher;
#[cfg(feature = "model")]
pub use batcher::model::ModelBatcher;
pub(crate) use handle::{LeaderEvent, LeaderHandle};
pub(crate) use leases::DeliveryLeases;
#[cfg(feature = "model")]
pub use leases::model::ModelDeliveryLeases;
pub(crate) use liveness::LivenessTracker;
