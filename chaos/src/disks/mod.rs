//! The disk scenarios, which are scripts instead of sequences of nemeses.
//!
//! Most of them start three nodes on loopback, each on its own faulty file system, inject faults
//! under a recorded workload, and pass the history to the checker. The others verify their
//! expectations directly.
//!
//! Unlike the nemeses for the same faults, they pace themselves by replies and require no minimum
//! rate, so they also run on a slow machine. A disk scenario and a nemesis can have the same name,
//! such as `power-cut`.

mod backups;
mod context;
mod damage;
mod disk_full;
mod lost_write;
mod outcome;
mod power_cut;
mod slow_follower;
mod sync_error;
mod sync_hang;
mod workload;

use std::{
    process::Command,
    sync::mpsc,
    time::{Instant, SystemTime, UNIX_EPOCH},
};

use anyhow::{Context as _, Result};
use serde_json::json;
use trellis_checker::Invariant;

pub use context::DiskSettings;

use crate::result::{RunResult, RunVerdict, Suite};
use context::ScenarioContext;
use outcome::Outcome;
use workload::CheckedHistory;

/// A named test in [`DISK_SCENARIOS`].
pub struct DiskScenario {
    pub name: &'static str,
    /// Whether the checker must find a violation. Such a scenario tests the test setup itself.
    expects_violation: bool,
    pub description: &'static str,
    script: fn(&ScenarioContext) -> Result<Outcome>,
}

/// All disk scenarios, in the order in which they run.
pub const DISK_SCENARIOS: &[DiskScenario] = &[
    DiskScenario {
        name: "power-cut",
        expects_violation: false,
        description: "power cut of all three nodes at once, which loses unsynced data",
        script: |context| power_cut::power_cuts(context, 3, &context.settings.profile),
    },
    DiskScenario {
        name: "power-cut-large",
        expects_violation: false,
        description: "power cut of all nodes with large bodies, so that random pages of a write survive",
        script: |context| power_cut::power_cuts(context, 3, "bodies"),
    },
    DiskScenario {
        name: "power-cut-two",
        expects_violation: false,
        description: "power cut of two of three nodes",
        script: |context| power_cut::power_cuts(context, 2, &context.settings.profile),
    },
    DiskScenario {
        name: "power-cut-one",
        expects_violation: false,
        description: "power cut of one node",
        script: |context| power_cut::power_cuts(context, 1, &context.settings.profile),
    },
    DiskScenario {
        name: "lying-disks",
        expects_violation: true,
        description: "all disks ignore syncs before a power cut; the checker must find a violation",
        script: power_cut::ignored_syncs,
    },
    DiskScenario {
        name: "sync-error",
        expects_violation: false,
        description: "one fsync of the log fails, on the leader and then on a follower; the node must exit",
        script: sync_error::log_sync_error,
    },
    DiskScenario {
        name: "state-sync-error",
        expects_violation: false,
        description: "one fsync of the state fails during a snapshot; the node must exit",
        script: sync_error::state_sync_error,
    },
    DiskScenario {
        name: "sync-hang",
        expects_violation: false,
        description: "fsync of the leader's log hangs for 30 s",
        script: sync_hang::leader_sync_hangs,
    },
    DiskScenario {
        name: "slow-follower",
        expects_violation: false,
        description: "a follower has a slow disk or is frozen; the put latency on the other nodes must stay low",
        script: slow_follower::slow_follower,
    },
    DiskScenario {
        name: "disk-low",
        expects_violation: false,
        description: "the disks of a majority are low on space; puts must be refused and deletes accepted",
        script: disk_full::low_space,
    },
    DiskScenario {
        name: "no-space",
        expects_violation: false,
        description: "ENOSPC on log, state and snapshots of one node, and recovery",
        script: disk_full::no_space,
    },
    DiskScenario {
        name: "lost-write",
        expects_violation: false,
        description: "a write to a node's log is lost or misdirected; the node must refuse to start or stay correct",
        script: lost_write::lost_write,
    },
    DiskScenario {
        name: "damaged-files",
        expects_violation: false,
        description: "each kind of file of one node is truncated, zeroed at its end, removed or rolled back while another node lags",
        script: damage::damaged_files,
    },
    DiskScenario {
        name: "backup-cut",
        expects_violation: false,
        description: "power cut at every write, sync and file creation of `backup save` and `restore`",
        script: backups::power_cuts,
    },
];

impl DiskScenario {
    /// Returns the scenario called `name`. The error for an unknown name lists the valid ones.
    pub fn named(name: &str) -> Result<&'static Self> {
        let found = DISK_SCENARIOS.iter().find(|scenario| scenario.name == name);
        found.with_context(|| {
            let names: Vec<_> = DISK_SCENARIOS
                .iter()
                .map(|scenario| scenario.name)
                .collect();
            format!(
                "unknown disk scenario {name:?}; expected one of {}",
                names.join(", ")
            )
        })
    }

    /// Runs the scenario and prints its progress. An error inside the scenario becomes part of its
    /// result.
    pub fn run(&self, seed: u64, settings: &DiskSettings) -> Result<RunResult> {
        let start = Instant::now();
        let started_at = SystemTime::now().duration_since(UNIX_EPOCH)?.as_secs();
        let (exits, reported_exits) = mpsc::channel();
        let outcome = (self.script)(&ScenarioContext {
            name: self.name,
            seed,
            settings,
            exits,
        });
        let version = Command::new(&settings.programs.server)
            .arg("--version")
            .output();
        let version =
            version.map(|output| String::from_utf8_lossy(&output.stdout).trim().to_owned());
        let mut result = RunResult {
            rounds: Some(settings.rounds),
            version: format!("{} ({})", version.unwrap_or_default(), settings.commit),
            started_at,
            seconds: start.elapsed().as_secs_f64(),
            ..RunResult::new(Suite::Disks, self.name, seed)
        };
        let outcome = outcome.unwrap_or_else(|error| {
            let mut outcome = Outcome::default();
            outcome.record_error(&error);
            outcome
        });
        result.measurements = outcome.measurements;
        // An exit comes first among the reasons, because it explains the others.
        result.reasons = reported_exits.try_iter().collect();
        let has_violation = outcome.has_violation || !result.reasons.is_empty();
        result.reasons.extend(outcome.failures);
        result.faults = outcome.faults;
        if has_violation {
            result.verdict = RunVerdict::Failed;
        }
        if let Some(checked) = outcome.checked_history {
            apply_checker_verdict(&mut result, checked, self.expects_violation);
        }
        if result.reasons.is_empty() {
            result.verdict = RunVerdict::Passed;
        }
        Ok(result)
    }
}

/// Adds the checker's verdict and counts to the result. With `expects_violation`, only a history
/// with a violation is accepted.
fn apply_checker_verdict(result: &mut RunResult, checked: CheckedHistory, expects_violation: bool) {
    let verdict = checked.verdict;
    result.acknowledged = verdict.coverage.acknowledged;
    result.unknown = verdict.coverage.unknown;
    result.invariants = Invariant::CORE
        .map(|invariant| invariant.to_string())
        .into();
    result.faults.extend(checked.faults);
    let rate = (checked.rate * 10.0).round() / 10.0;
    result
        .measurements
        .insert("acknowledged_per_second".to_owned(), json!(rate));
    if expects_violation && let Some(invariant) = verdict.first_violated() {
        println!("  the checker found the expected violation: {invariant}");
        if let Some(path) = &checked.kept_history {
            // The violation was expected, so the history is not needed.
            let _ = std::fs::remove_file(path);
        }
        return;
    }
    println!("{verdict}");
    if expects_violation {
        result
            .reasons
            .push("the checker missed the expected violation".to_owned());
    }
    if !verdict.findings.is_empty() {
        result.verdict = RunVerdict::Failed;
    }
    let findings = verdict
        .findings
        .iter()
        .map(|finding| finding.description.clone());
    result
        .reasons
        .extend(findings.chain(verdict.unmet_requirements).take(5));
    result.kept = checked.kept_history;
}
