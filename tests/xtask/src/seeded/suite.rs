//! The suites that can detect a seeded bug, and the programs that each one runs.

use std::time::Duration;

/// A test suite. The variants are ordered from cheapest to most expensive.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Suite {
    /// The integration tests of the state machine, including its replay and differential tests.
    Machine,
    /// The unit tests of the `node` crate, including those of the session table.
    NodeUnits,
    /// Random walks of the model checker.
    Model,
    /// The tests of the `store` crate, with crashes, flipped bits and failing disks.
    Store,
    /// Raft clusters in one process.
    Consensus,
    /// Clusters of complete nodes in one process.
    Node,
    /// The deterministic simulation, whose histories the checker verifies.
    Simulation,
    /// Server processes on a file system that loses unsynced data. It requires root.
    Disks,
    /// Server processes in failover tests, and under a recorded load that the checker verifies.
    Processes,
}

/// One part of a suite: a program or a set of test binaries.
pub(super) struct Step {
    /// The Cargo package that contains the program.
    pub(super) package: &'static str,
    pub(super) program: Program,
    /// The time after which an executable of this step is killed and the result is inconclusive.
    pub(super) timeout: Duration,
}

/// The kind of executable that a step runs.
pub(super) enum Program {
    /// The tests in the package's library.
    UnitTests,
    /// The integration test target with this name, or all of the package's for `None`.
    Tests(Option<&'static str>),
    /// One module of a test binary: the binary's name, and the prefix of the tests' names.
    Module(&'static str, &'static str),
    /// A program's name and its arguments.
    Binary(&'static str, &'static [&'static str]),
}

const DISK_FAULT_ARGS: &[&str] = &["story", "power-cut", "sync-error", "--rounds", "2"];
const SIMULATION_ARGS: &[&str] = &["cluster", "--seeds", "1..12", "--jobs", "2"];
const MODEL_ARGS: &[&str] = &["model", "walk", "--seed", "1", "--walks", "5000"];

const MINUTES: fn(u64) -> Duration = |minutes| Duration::from_secs(60 * minutes);

impl Suite {
    pub(super) const ALL: &[Self] = &[
        Self::Machine,
        Self::NodeUnits,
        Self::Model,
        Self::Store,
        Self::Consensus,
        Self::Node,
        Self::Simulation,
        Self::Disks,
        Self::Processes,
    ];

    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Machine => "machine",
            Self::NodeUnits => "node-units",
            Self::Model => "model",
            Self::Store => "store",
            Self::Consensus => "consensus",
            Self::Node => "node",
            Self::Simulation => "simulation",
            Self::Disks => "disks",
            Self::Processes => "processes",
        }
    }

    pub(super) fn from_name(name: &str) -> Option<Self> {
        Self::ALL.iter().copied().find(|suite| suite.name() == name)
    }

    pub(super) fn steps(self) -> Vec<Step> {
        let step = |package, program, timeout| Step {
            package,
            program,
            timeout,
        };
        let tests = |package, file| step(package, Program::Tests(Some(file)), MINUTES(5));
        match self {
            Self::Machine => vec![step("trellis-queue", Program::Tests(None), MINUTES(3))],
            Self::NodeUnits => vec![step("trellis-node", Program::UnitTests, MINUTES(3))],
            Self::Model => vec![step(
                "trellis-sim",
                Program::Binary("trellis-sim", MODEL_ARGS),
                MINUTES(5),
            )],
            Self::Store => vec![step("trellis-store", Program::UnitTests, MINUTES(5))],
            Self::Consensus => vec![
                tests("trellis-consensus", "cluster"),
                tests("trellis-consensus", "broken_snapshot"),
                tests("trellis-consensus", "nemesis"),
            ],
            Self::Node => vec![
                tests("trellis-node", "serving"),
                tests("trellis-node", "failing_over"),
                tests("trellis-node", "membership"),
            ],
            Self::Simulation => vec![step(
                "trellis-sim",
                Program::Binary("trellis-sim", SIMULATION_ARGS),
                MINUTES(8),
            )],
            Self::Disks => vec![step(
                "trellis-chaos-disk",
                Program::Binary("trellis-chaos-disk", DISK_FAULT_ARGS),
                MINUTES(8),
            )],
            Self::Processes => vec![
                step(
                    "trellis-tests",
                    Program::Module("cluster", "failover::"),
                    MINUTES(5),
                ),
                step(
                    "trellis-tests",
                    Program::Module("cluster", "checked::"),
                    MINUTES(5),
                ),
            ],
        }
    }

    /// Returns whether the suite starts the `trellis` server.
    pub(super) fn needs_server_binary(self) -> bool {
        matches!(self, Self::Disks | Self::Processes)
    }

    /// Returns whether the suite may be killed at its first failed test. The process tests must finish, so that they
    /// stop the servers that they started.
    pub(super) fn can_stop_early(self) -> bool {
        !matches!(self, Self::Processes)
    }
}
