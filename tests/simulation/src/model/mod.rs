//! A model checker for the protocol between clients, nodes, the leader and the log (design 3, 5, 6
//! and 7).
//!
//! A [`World`] is one state of a two-node cluster. It contains the production state machine
//! ([`trellis_queue::Machine`]), each node's session table, and the leader's proposal batcher and
//! delivery leases. Raft, forward streams, time and liveness detection are abstract: there is one
//! committed log, and an election may keep any prefix of a node's uncommitted entries.
//!
//! A world contains no randomness. Each event that can happen next, including each fault, is an
//! [`Action`]. [`explore`] tries all orders of actions for a small [`Setup`], and [`walk()`]
//! samples random orders for larger ones. Safety invariants are checked as entries commit and
//! clients receive replies. Liveness is checked by running without faults until the world is
//! *quiescent*, which means that nothing more happens without a new command or fault.
//!
//! To test the checker itself, [`run_mutation`] drops one [`Rule`] of the protocol and expects a
//! violation.

mod action;
mod apply;
mod drain;
mod exhaustive;
mod invariants;
mod leader;
mod mutations;
mod quiescence;
mod rule;
mod scenarios;
mod session_record;
mod setup;
mod shared_table;
mod step;
mod trace;
mod walk;
mod world;

pub use action::Action;
pub use exhaustive::{SearchResult, explore};
pub use mutations::{MutationResult, run_mutation};
pub use rule::Rule;
pub use scenarios::{Scenario, scenarios};
pub use setup::{CLIENTS, FaultBudget, NODES, ScriptCommand, Setup};
pub use trace::{Violation, violation_kind};
pub use walk::{WalkResult, setup_for_seed, walk};
pub use world::World;
