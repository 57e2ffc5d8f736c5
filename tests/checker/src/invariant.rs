//! The invariants that the checker verifies.

use std::fmt;

use serde::{Deserialize, Serialize};

/// A guarantee that a history can violate. The `I` invariants apply to any cluster, `G` to sharded
/// clusters and `M` to managed queues.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
#[allow(missing_docs)] // described by `description`
pub enum Invariant {
    I1,
    I2,
    I3,
    I4,
    I5,
    I6,
    I7,
    I8,
    I9,
    I10,
    I11,
    I12,
    I17,
    I19,
    I20,
    I21,
    I22,
    I23,
    I24,
    I25,
    I26,
    I27,
    G4,
    G5,
    G7,
    G9,
    M1,
    M2,
    M3,
    M4,
    M5,
    M6,
    M7,
    M8,
    M9,
    M10,
}

impl Invariant {
    /// The invariants of managed queues, which are checked if the run has a managed workload.
    pub const MANAGED: [Self; 10] = [
        Self::M1,
        Self::M2,
        Self::M3,
        Self::M4,
        Self::M5,
        Self::M6,
        Self::M7,
        Self::M8,
        Self::M9,
        Self::M10,
    ];

    /// The invariants that are checked if the cluster has several groups.
    pub const SHARDED: [Self; 4] = [Self::G4, Self::G5, Self::G7, Self::G9];

    /// The invariants that are checked if the run requires progress during faults.
    pub const PROGRESS: [Self; 2] = [Self::I22, Self::I23];

    /// The invariants that are checked only if the run has clock faults.
    pub const CLOCKS: [Self; 1] = [Self::I25];

    /// The invariants that are checked in every history.
    pub const CORE: [Self; 19] = [
        Self::I1,
        Self::I2,
        Self::I3,
        Self::I4,
        Self::I5,
        Self::I6,
        Self::I7,
        Self::I8,
        Self::I9,
        Self::I10,
        Self::I11,
        Self::I12,
        Self::I17,
        Self::I19,
        Self::I20,
        Self::I21,
        Self::I24,
        Self::I26,
        Self::I27,
    ];

    /// States the invariant in one sentence.
    pub fn description(self) -> &'static str {
        match self {
            Self::I1 => "an acknowledged put is never lost",
            Self::I2 => "a job whose delete was acknowledged never comes back",
            Self::I3 => "a job has at most one live reservation",
            Self::I4 => "a client that no longer holds a job cannot change it",
            Self::I5 => "a reservation ends when its TTR expires, neither earlier nor later",
            Self::I6 => "no job is stuck: a ready job is delivered to a waiting worker",
            Self::I7 => "IDs are unique and increase in the order of commits",
            Self::I8 => "a tube delivers in order of (priority, id), and nothing while paused",
            Self::I9 => {
                "a delayed job becomes ready when its delay expires, neither earlier nor later"
            }
            Self::I10 => "counters match the actual jobs",
            Self::I11 => "nodes at the same applied index hold the same state",
            Self::I12 => "cluster time never runs backward or ahead of real time",
            Self::I17 => "a response reflects every operation completed before the request",
            Self::I19 => "a node that cannot write to its disk stops acknowledging changes",
            Self::I20 => "a job body is delivered unaltered",
            Self::I21 => "a client of the proxy gets every reply while the cluster works",
            Self::I22 => "a healthy majority serves its clients for as long as a fault lasts",
            Self::I23 => {
                "during a lasting fault, a slow node is unready and healthy ones are ready"
            }
            Self::I24 => {
                "a failed node's reservations last for the node lease, and can be taken over"
            }
            Self::I25 => "every node shows the date of most clocks within seconds",
            Self::G4 => "no node acknowledges an operation for a group without a majority",
            Self::G5 => "a worker waiting in several groups gets ready jobs from any of them",
            Self::G7 => "a job ID identifies the group that owns its tube",
            Self::G9 => "a failed group delays only the operations that involve it",
            Self::I26 => {
                "without a fault, no request gets an internal error and every reserve ends at its timeout"
            }
            Self::I27 => {
                "no second worker gets a job while the first is healthy and within its TTR"
            }
            Self::M1 => {
                "every acknowledged message is done, waiting, dead, or removed on purpose and counted"
            }
            Self::M2 => "a fault of the cluster never costs a message a retry",
            Self::M3 => "a valid operation completes, and an invalid one is refused",
            Self::M4 => "order within a key holds, and moves keep delays and respect limits",
            Self::M5 => {
                "a webhook outage costs no retries, and only the current consumer is served"
            }
            Self::M6 => {
                "delays, leases and retention never end early, and no message outlives its retention"
            }
            Self::M7 => "a message body is delivered unaltered",
            Self::M8 => "on a healthy cluster, a consumer's failure, timeout or crash counts",
            Self::M9 => {
                "every queue drains and every deletion finishes once the faults are over, and a lease that no client received ends"
            }
            Self::M10 => {
                "message history agrees with what clients saw, and has gaps only for a reason"
            }
        }
    }
}

impl fmt::Display for Invariant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, f)
    }
}
