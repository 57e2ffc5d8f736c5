//! The tasks of the data plane. They drive the state machines in `session` and `leader`, and
//! perform their I/O.
//!
//! `fencing` opens incarnations and checks timeouts, `forwarder` streams batches to the leader,
//! `leader` runs while this node leads, and `apply` turns applied entries into replies. `reads`
//! serves the requests that need no entry, with the help of `read_index`, `stats` and
//! `unused_tubes`. `claims` resolves a command for a job that is reserved on another node.
//! `notifier` and `unrouted` have work only in a sharded cluster, and `dismissal` on a slow node.

pub(crate) mod apply;
mod claims;
pub(crate) mod clock;
pub(crate) mod dismissal;
pub(crate) mod fencing;
pub(crate) mod forwarder;
pub(crate) mod leader;
pub(crate) mod notifier;
pub(crate) mod read_index;
pub(crate) mod reads;
mod rights_checks;
pub(crate) mod sample_tubes;
pub(crate) mod stats;
pub(crate) mod unrouted;
pub(crate) mod unused_tubes;
