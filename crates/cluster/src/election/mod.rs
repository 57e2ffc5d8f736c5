//! Decides when a leader steps down, and which voter campaigns (design 14 and 18.4).
//!
//! A leader that knows of its own fault chooses its successor ([`handover`]). One whose followers
//! are late resigns, and leaves the choice to them.
//!
//! [`resignation`] makes that decision, and [`campaign`] makes each voter's decision.
//! Neither does I/O. Each returns an enum value whose `Display` text gives the reason for the log.
//! [`lifeline`] and [`poll`] collect a voter's inputs, and [`task`] acts on the voter's decision.
//!
//! A wrong decision costs an election but is safe. Raft still decides who wins, and reads do not
//! rely on the leader lease.

pub(crate) mod campaign;
pub(crate) mod handover;
mod lifeline;
pub(crate) mod poll;
pub(crate) mod resignation;
pub(crate) mod task;
