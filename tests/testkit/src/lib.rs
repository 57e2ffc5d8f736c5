//! Tools that the tests of several crates share: servers and clusters as child processes, network
//! namespaces, blocking clients, a load generator, protocol scripts, certificates, and clients that
//! record histories for the checker.
//!
//! Architecture invariant: product crates depend on this crate only in their tests.

pub mod admin;
pub mod certificates;
mod client;
mod load;
mod measure;
mod metrics;
pub mod network;
pub mod process;
pub mod receiver;
pub mod recording;
mod releases;
mod repository;
mod reservation;
mod roles;
pub mod script;
pub mod user;
mod wait;

pub use client::{Client, stats};
pub use load::{Ledger, Load};
pub use measure::{assert_latency_below, print_summary, rounds};
pub use metrics::assert_released_metrics;
pub use releases::{Release, unpack_archive};
pub use repository::repository_path;
pub use roles::Roles;
pub use wait::{poll_until, wait_until, wait_until_within};
