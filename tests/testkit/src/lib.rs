//! Test tools: what tests of several layers share. Talks (scripted conversations), the servers that
//! they are played on, and real servers as child processes.
//!
//! Architecture invariant: nothing of the product depends on this crate.

pub mod admin;
pub mod certificates;
pub mod fixture;
pub mod network;
pub mod process;
pub mod recording;
mod reservation;
pub mod script;
