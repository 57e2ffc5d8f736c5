//! Chaos tests: they inject faults into clusters of real processes under a recorded workload, and
//! pass the history to the checker.
//!
//! A [`Cluster`] owns the processes and their networks, disks and clocks. A [`Nemesis`] injects one
//! fault into it, verifies that the fault took effect, and heals it. A [`Scenario`] is a sequence
//! of steps, each with one nemesis or two overlapping ones. [`run_scenario`] runs it and returns a
//! [`RunResult`], and [`report`] generates the fault report from stored results. A [`DiskScenario`]
//! is a script that uses the same cluster type and result.
//!
//! Architecture invariant: a run never passes if a nemesis had no effect or too few operations were
//! acknowledged. Unless it found a violation, such a run is inconclusive.

mod cluster;
mod disks;
mod figures;
mod nemesis;
pub mod report;
pub mod result;
mod run;
mod scenario;

pub use cluster::{
    Cluster, Programs, READY_TIMEOUT, Setup, host, node_name, peer_address, wait_until,
};
pub use disks::{DISK_SCENARIOS, DiskScenario, DiskSettings};
pub use figures::Figures;
pub use nemesis::{
    InjectedFault, NEMESIS_KINDS, Nemesis, NemesisKind, OneShotNemesis, Plan, restart,
};
pub use result::RunResult;
pub use run::{Settings, run_scenario};
pub use scenario::{Scenario, Step};
