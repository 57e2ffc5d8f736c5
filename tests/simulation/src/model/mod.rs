//! The protocol between clients, origins, leader and log as a small world.
//!
//! Real are the machine ([`trellis_queue::Machine`]), each node's side of the protocol (its
//! origin: sessions, batches, resending) and the leader's merger. Abstract are Raft (one log, and
//! any surviving prefix that holds what is committed), streams, time, and whether an origin is
//! heard. Nothing is random in a world: every order of what may happen is an [`Action`].
//!
//! Source: design 3, 5, 6 and 7.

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
