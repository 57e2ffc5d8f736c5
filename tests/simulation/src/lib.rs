//! The model checker and the deterministic simulation.
//!
//! [`model`] runs the production state machine, session table and proposal batcher of two nodes
//! over an abstract Raft log. It explores the orders in which events can occur, exhaustively or by
//! random walks.
//!
//! [`cluster`] runs complete nodes in simulated time, injects faults, and checks the history that
//! the clients record.

pub mod cluster;
pub mod model;
