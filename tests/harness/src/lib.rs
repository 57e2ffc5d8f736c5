//! Clusters that run inside a test's process, with their storage in memory.
//!
//! - [`data_planes`] runs only Raft and the data plane of each node, on an in-memory network that a
//!   test can partition. It runs on tokio's paused clock, unless a test needs threads.
//! - [`nodes`] runs whole nodes, which bootstrap their cluster over gRPC on the loopback interface.

pub mod client;
pub mod data_planes;
pub mod fake_peers;
pub mod nodes;
mod settings;

use std::time::Duration;

pub use trellis_testkit::{assert_latency_below, process::Timers};

/// The timeout of every wait. It is generous, so that tests also pass on a busy machine.
pub const WAIT_TIMEOUT: Duration = Duration::from_secs(30);
