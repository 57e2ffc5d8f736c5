//! Deterministic simulation of a cluster. It runs the production `node`, `consensus`, `beanstalk`,
//! `http` and `push` crates, including gRPC, on one thread. A seed determines the whole run.
//!
//! Each node has its own tokio runtime with a paused clock, and the `World` advances all of them by
//! one millisecond at a time. A process can therefore be killed between two steps (its runtime is
//! dropped), be frozen while the others continue, or have a clock that drifts. Only the lowest
//! layers are simulated: TCP connections over links that delay, lose or block packets, disks that
//! lose unsynced data in a crash (`trellis_consensus::testing`), and wall clocks.
//!
//! Clients use the same network and record their requests and replies in a history, while the
//! nemesis injects faults. After the faults end, the cluster must recover and drain all jobs, and
//! the history must pass the checker. Every node enforces admission, and a stranger keeps trying to
//! get in.
//!
//! Each source of nondeterminism is controlled:
//!
//! | Source | Control |
//! | --- | --- |
//! | Packet delays, faults, client requests | Generators derived from the seed |
//! | Monotonic time | Nodes read only tokio's paused clock |
//! | Wall clocks | Nodes read `WallClock`, and `determinism.c` freezes the system's clocks |
//! | Threads | There is only one, and blocking work runs inline (`run_blocking_inline`) |
//! | Election timeouts and the cluster ID (`rand`) | `determinism.c` derives the output of `getrandom` from the seed |
//! | `tokio::select!` and the wake order of `watch` | tokio seeds its generator from `getrandom` |
//! | Iteration order of hash maps | The standard library takes its keys from `getrandom` |
//! | State left by earlier runs | Each seed runs in a new process |
//!
//! Kernel sockets, RocksDB and races between threads are not simulated. The chaos suite covers the
//! first two.

mod active_fault;
mod clients;
mod clocks;
mod damage;
mod deposed_leader;
mod disk;
mod duplication;
mod fault;
mod host;
mod lasting;
mod logging;
mod nemesis;
mod net;
mod old_data;
mod outcome;
mod peer_network;
mod proxy;
mod recovery;
mod restore;
mod run;
mod schedule;
mod seeds;
mod shards;
mod stranger;
mod variant;
mod webhooks;
mod world;

pub use nemesis::scripted;
pub use outcome::Outcome;
pub use run::{RunConfig, run_seed};
pub use seeds::{SeedSeries, run_series};
pub use variant::RunKind;
