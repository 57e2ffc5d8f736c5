//! Decides when a leader gives way, and who campaigns (design 14 and 18.4).
//!
//! The decisions do no I/O. [`resignation`] is the leader's, and [`campaign`] is every voter's.
//! Each returns a named result with its reason, which the log prints. [`lifeline`] and [`poll`]
//! collect a voter's inputs, and [`task`] acts on its decision.
//!
//! A wrong decision costs an election but is safe. Raft still decides who wins, and reads do not
//! rely on the leader lease.

pub(crate) mod campaign;
mod lifeline;
pub(crate) mod poll;
pub(crate) mod resignation;
pub(crate) mod task;
