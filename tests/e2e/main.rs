//! End-to-end tests, which run the `trellis` binary as child processes.
//!
//! `tests/tiers.toml` and `.config/nextest.toml` select these tests by their module paths.

mod api;
mod cli;
mod cluster;
mod compat;
mod faults;
mod mistakes;
mod proxy;
mod upgrade;
