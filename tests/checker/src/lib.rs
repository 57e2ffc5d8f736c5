//! The workload generator and history checker that the fault-injection suites share.
//!
//! A [`workload`] is a seeded script for the clients. A simulation or a test with real processes
//! runs it and records a [`history`]: the requests and replies, the injected faults, and the final
//! state of the nodes. [`check`] turns that history into a [`Verdict`], which names the violated
//! invariants. It uses three methods:
//!
//! 1. *Linearizability per job.* Is there an order of the job's operations, each at an instant
//!    between its request and its reply, that a single queue could have executed? An operation with
//!    an unknown outcome may take effect at any later time, or never. Reservations and delays
//!    expire within time bounds. The search is that of Wing and Gong, with Lowe's cache of visited
//!    configurations.
//! 2. *Necessary conditions*, which need no search: IDs, bodies, delivery order, counters, digests,
//!    cluster time, failed disks, the final state, and the rules of managed queues and groups.
//! 3. *Linearizability per tube*, if the first two found nothing. The same search runs over all
//!    jobs of a tube, and checks delivery order, `TIMED_OUT`, peeks, pauses and tube statistics.
//!
//! Each search has a budget, and [`Coverage`] reports those that did not finish. The checks are
//! designed to report a violation only if no order explains the history, so that an unknown outcome
//! or a late reply does not fail a correct queue.
//!
//! This crate uses no sockets, clocks or tasks. It has its own search because existing libraries
//! require one next state per operation, and a reservation that expires at an uncertain time has
//! several.

pub mod checks;
mod display;
mod groups;
pub mod history;
mod invariant;
mod model;
mod operation;
mod partition;
mod run;
mod search;
mod stalls;
mod verdict;
pub mod workload;

pub use checks::check;
pub use invariant::Invariant;
pub use operation::{Connection, Operation, Outcome};
pub use run::{HistoryError, Run};
pub use verdict::{Availability, Coverage, Finding, Verdict};
