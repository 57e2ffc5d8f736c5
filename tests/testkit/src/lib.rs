//! Tools that the tests of several crates share: protocol scripts, servers as child processes, network namespaces,
//! certificates, and clients that record histories for the checker.
//!
//! Architecture invariant: product crates depend on this crate only in their tests.

pub mod admin;
pub mod certificates;
pub mod fixture;
pub mod network;
pub mod process;
pub mod recording;
mod reservation;
pub mod script;
