//! Client sessions, and exactly-once submission of their commands.
//!
//! When a leader fails, a node cannot tell whether the commands that it sent were committed.
//! Resending them could duplicate a `put`, and not resending them could lose one. Trellis resends
//! them and removes the duplicates in the state machine:
//!
//! 1. [`SessionTable`] collects the commands of all local sessions into batches. A batch gets the
//!    next sequence number of the node's *incarnation* when it is first sent. An incarnation lasts
//!    until the node restarts or fences itself. Its ID contains an *epoch*, a counter on the node's
//!    disk, so no two incarnations share an ID.
//! 2. The [forwarder](crate::tasks::forwarder) streams the batches to the leader. When a stream
//!    fails, the next one starts by resending every unapplied batch.
//! 3. The state machine stores each incarnation's last applied sequence number. It skips a batch
//!    that it has already applied, and rejects one that would leave a gap or whose incarnation is
//!    not open.
//! 4. The node builds its replies when it applies the batch itself. They never pass through the
//!    leader, so a change of leader loses none.
//!
//! A command that is not applied within `commit_timeout` fails. If it is still unsent, it is
//! withdrawn and has no effect. Otherwise its outcome is unknown, and its session is closed. If the
//! node loses contact with the cluster, or installs a snapshot, which may cover the entries that
//! carry its replies, it *fences* itself: it closes all sessions, discards its batches and opens a
//! new incarnation. The guarantee ends with the session: a command that a client repeats after
//! reconnecting is a new command.
//!
//! Invariants:
//! - Once a batch is sent, its sequence number and bytes never change. Only unsent commands can be
//!   withdrawn.
//! - A session receives its replies in request order.
//! - While a reserve may block, its session submits no request in a later batch. The state machine
//!   skips the commands after a blocked reserve, and a later batch could overtake them.
//!
//! This module does no I/O and reads no clock. One mutex protects the table, and the caller
//! executes the accumulated [`Effects`] after unlocking it. Lock order: state machine, then session
//! table. See design 5 to 7 and 9.

mod apply;
mod batches;
mod cleanup;
mod closing;
mod delivery_lease;
mod dismissal;
mod drain;
mod effects;
mod ending;
mod failed_pulls;
mod held_jobs;
mod lost_jobs;
#[cfg(feature = "model")]
pub(crate) mod model;
mod outbound;
mod pending_reads;
mod phase;
mod pipeline;
mod pollers;
mod read;
mod recent_polls;
mod restricted;
mod table;
#[cfg(test)]
pub(crate) mod tests;
mod timeouts;
mod tube_refs;
mod unsent_jobs;
mod workers;

pub(crate) use apply::AppliedEntry;
pub(crate) use delivery_lease::DeliveryLease;
pub(crate) use effects::Effects;
pub(crate) use ending::EndCause;
pub(crate) use outbound::Outbound;
pub(crate) use phase::Phase;
pub(crate) use pipeline::SessionKind;
pub(crate) use read::{PendingRead, ReadQuery, RightsCheck};
pub use table::OpenSessionError;
pub(crate) use table::SessionTable;
