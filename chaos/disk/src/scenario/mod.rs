//! Runs the disk fault scenarios.
//!
//! Most scenarios start three real nodes, each on its own faulty file system, inject faults under a recorded workload,
//! and pass the history to the checker. The others verify their expectations directly. Each run prints its result as
//! one line of JSON, which the fault report reads.

mod backups;
mod cluster;
mod damage;
mod disk_full;
mod lost_write;
mod power_cut;
mod result;
mod slow_follower;
mod sync_error;
mod sync_hang;
mod workload;

use std::{
    fs::OpenOptions,
    io::Write,
    path::PathBuf,
    process::Command,
    time::{Duration, Instant, SystemTime, UNIX_EPOCH},
};

use anyhow::{Context, Result, bail};
use clap::Parser;
use serde_json::{Map, Value, json};
use trellis_checker::Invariant;

use cluster::ClusterConfig;
use result::{FaultRecord, RunResult};
use workload::CheckedHistory;

/// The options of the subcommand `story`, which runs scenarios.
#[derive(Clone, Debug, Parser)]
pub struct Args {
    /// Their names; none: all of them.
    pub stories: Vec<String>,
    /// The trellis to run; without it the one beside this program.
    #[arg(long, env = "TRELLIS_BIN")]
    pub trellis: Option<PathBuf>,
    /// How often what a story repeats is repeated.
    #[arg(long, default_value_t = 10)]
    pub rounds: u32,
    /// Where chance begins.
    #[arg(long, default_value_t = 1)]
    pub seed: u64,
    /// The workload's profile.
    #[arg(long, default_value = "busy")]
    pub profile: String,
    /// How long one side of a comparison is measured, in seconds.
    #[arg(long, default_value_t = 20)]
    pub seconds: u64,
    /// A file that the results are added to, a line of JSON each.
    #[arg(long)]
    pub out: Option<PathBuf>,
}

/// A named test in [`SCENARIOS`].
struct Scenario {
    name: &'static str,
    /// Whether the history must fail the checker. Such a scenario tests the test setup itself.
    expects_violation: bool,
    description: &'static str,
    run: fn(&ScenarioContext) -> Result<Outcome>,
}

/// The inputs of a running scenario.
struct ScenarioContext {
    args: Args,
    config: ClusterConfig,
    name: &'static str,
}

/// What a scenario returns.
struct Outcome {
    /// The checker's result, if the scenario recorded a workload.
    checked_history: Option<CheckedHistory>,
    /// The injected faults, for a scenario that has no history from which to read them.
    faults: Vec<FaultRecord>,
    /// Measurements and other details to store in the result.
    figures: Map<String, Value>,
    /// A message for each expectation that was not met.
    failures: Vec<String>,
}

const SCENARIOS: &[Scenario] = &[
    Scenario {
        name: "power-cut",
        expects_violation: false,
        description: "power cut of all three nodes at once: what was not synced is gone",
        run: |context| power_cut::power_cuts(context, 3, &context.args.profile),
    },
    Scenario {
        name: "power-cut-large",
        expects_violation: false,
        description: "the same with large bodies: each unsynced write is many pages, and any of them survive",
        run: |context| power_cut::power_cuts(context, 3, "bodies"),
    },
    Scenario {
        name: "power-cut-two",
        expects_violation: false,
        description: "power cut of two of three nodes",
        run: |context| power_cut::power_cuts(context, 2, &context.args.profile),
    },
    Scenario {
        name: "power-cut-one",
        expects_violation: false,
        description: "power cut of one node",
        run: |context| power_cut::power_cuts(context, 1, &context.args.profile),
    },
    Scenario {
        name: "lying-disks",
        expects_violation: true,
        description: "syncs of all disks lie, then a power cut: the checker must notice",
        run: power_cut::ignored_syncs,
    },
    Scenario {
        name: "sync-error",
        expects_violation: false,
        description: "one fsync of the log fails, of the leader and of a follower: the node stops",
        run: sync_error::log_sync_error,
    },
    Scenario {
        name: "state-sync-error",
        expects_violation: false,
        description: "one fsync of the state fails while a snapshot is made: the node stops",
        run: sync_error::state_sync_error,
    },
    Scenario {
        name: "sync-hang",
        expects_violation: false,
        description: "fsync of the leader's log hangs for 30 s",
        run: sync_hang::leader_sync_hangs,
    },
    Scenario {
        name: "slow-follower",
        expects_violation: false,
        description: "a follower's disk 100 times slower, and a follower stopped: puts on the other two",
        run: slow_follower::slow_follower,
    },
    Scenario {
        name: "disk-low",
        expects_violation: false,
        description: "the disks of a majority are low on space: puts refused, deletes possible",
        run: disk_full::low_space,
    },
    Scenario {
        name: "no-space",
        expects_violation: false,
        description: "ENOSPC on log, state and snapshots of one node, and recovery",
        run: disk_full::no_space,
    },
    Scenario {
        name: "lost-write",
        expects_violation: false,
        description: "a write of a node's log is lost or lands elsewhere: it is out, never silently wrong",
        run: lost_write::lost_write,
    },
    Scenario {
        name: "damaged-files",
        expects_violation: false,
        description: "each kind of file of one node is truncated, zeroed at its end, removed or rolled back while another node lags",
        run: damage::damaged_files,
    },
    Scenario {
        name: "backup-cut",
        expects_violation: false,
        description: "power cut at every write, sync and new name of `backup save` and `restore`",
        run: backups::power_cuts,
    },
];

impl ScenarioContext {
    fn log(&self, message: impl std::fmt::Display) {
        println!("{}: {message}", self.name);
    }
}

impl Outcome {
    fn from_history(checked_history: CheckedHistory) -> Self {
        Self {
            checked_history: Some(checked_history),
            faults: Vec::new(),
            figures: Map::new(),
            failures: Vec::new(),
        }
    }

    fn figure(mut self, name: &str, value: impl Into<Value>) -> Self {
        self.figures.insert(name.to_owned(), value.into());
        self
    }

    /// Records `failure` unless `condition` is true.
    fn require(mut self, condition: bool, failure: impl Into<String>) -> Self {
        if !condition {
            self.failures.push(failure.into());
        }
        self
    }
}

/// Runs the selected scenarios and returns whether all of them passed. It prints each result and appends it to the file
/// `--out`, if given.
///
/// # Errors
///
/// Fails if a scenario name is unknown or the file cannot be written. An error inside a scenario becomes part of its
/// result.
pub fn run(args: &Args) -> Result<bool> {
    let chosen: Vec<&Scenario> = match args.stories.is_empty() {
        true => SCENARIOS.iter().collect(),
        false => {
            let find_scenario = |name: &String| {
                let found = SCENARIOS.iter().find(|scenario| scenario.name == *name);
                found.with_context(|| {
                    let names: Vec<_> = SCENARIOS.iter().map(|scenario| scenario.name).collect();
                    format!("no story {name:?}; there are {}", names.join(", "))
                })
            };
            args.stories
                .iter()
                .map(find_scenario)
                .collect::<Result<_>>()?
        }
    };
    let mut failed = Vec::new();
    for scenario in chosen {
        let result = run_scenario(scenario, args)?;
        let line = serde_json::to_string(&result)?;
        let passed = result.why.is_empty();
        println!("{line}");
        if let Some(path) = &args.out {
            if let Some(dir) = path.parent() {
                std::fs::create_dir_all(dir)?;
            }
            let mut file = OpenOptions::new().create(true).append(true).open(path)?;
            writeln!(file, "{line}")?;
        }
        if !passed {
            failed.push(result.story);
        }
    }
    if !failed.is_empty() {
        println!("falls short: {}", failed.join(", "));
    }
    Ok(failed.is_empty())
}

fn run_scenario(scenario: &Scenario, args: &Args) -> Result<RunResult> {
    println!(
        "{}: {} (seed {}; replay: trellis-chaos-disk story {} --seed {} --rounds {})",
        scenario.name, scenario.description, args.seed, scenario.name, args.seed, args.rounds
    );
    let start = Instant::now();
    let own_program = std::env::current_exe()?;
    let default_binary = own_program.with_file_name("trellis");
    let context = ScenarioContext {
        args: args.clone(),
        config: ClusterConfig {
            trellis_program: args.trellis.clone().unwrap_or(default_binary),
            disk_program: own_program,
            ..ClusterConfig::default()
        },
        name: scenario.name,
    };
    let started_at = SystemTime::now().duration_since(UNIX_EPOCH)?.as_secs();
    let outcome = (scenario.run)(&context);
    let version = Command::new(&context.config.trellis_program)
        .arg("--version")
        .output();
    let version = version.map(|output| String::from_utf8_lossy(&output.stdout).trim().to_owned());
    let mut result = RunResult {
        instrument: "disks",
        story: scenario.name.to_owned(),
        seed: args.seed,
        version: format!("{} ({})", version.unwrap_or_default(), result::git_commit()),
        at: started_at,
        seconds: start.elapsed().as_secs_f64(),
        outage_seconds: 0.0,
        acknowledged: 0,
        unknown: 0,
        invariants: Vec::new(),
        faults: Vec::new(),
        verdict: "sound",
        why: Vec::new(),
        kept: None,
        figures: Map::new(),
    };
    match outcome {
        Ok(outcome) => {
            result.figures = outcome.figures;
            result.why = outcome.failures;
            result.faults = outcome.faults;
            if let Some(checked_history) = outcome.checked_history {
                result.apply_verdict(checked_history, scenario.expects_violation);
            }
        }
        Err(error) => result.why.push(format!("{error:#}")),
    }
    for reason in &result.why {
        println!("{}: FALLS SHORT: {reason}", scenario.name);
    }
    if !result.why.is_empty() && result.verdict == "sound" {
        result.verdict = "rejected";
    }
    Ok(result)
}

impl RunResult {
    /// Adds the checker's verdict and counts to the result. With `expects_violation`, a history that passes the checker
    /// is a failure.
    fn apply_verdict(&mut self, checked: CheckedHistory, expects_violation: bool) {
        let coverage = &checked.verdict.coverage;
        self.acknowledged = coverage.acknowledged;
        self.unknown = coverage.unknown;
        self.invariants = Invariant::CORE.map(|item| item.to_string()).into();
        self.faults.extend(checked.faults);
        let rate = (checked.rate * 10.0).round() / 10.0;
        self.figures
            .insert("acknowledged_per_second".to_owned(), json!(rate));
        match (expects_violation, checked.verdict.passed()) {
            (false, true) => println!("{}", checked.verdict),
            (true, false) => {
                println!(
                    "the checker noticed: {:?}",
                    checked.verdict.first_violated()
                );
                if let Some(path) = &checked.kept_history {
                    // The failure was expected, so the history is not needed.
                    let _ = std::fs::remove_file(path);
                }
            }
            (false, false) => {
                println!("{}", checked.verdict);
                self.verdict = match checked.verdict.findings.is_empty() {
                    true => "rejected",
                    false => "broken",
                };
                let findings = checked
                    .verdict
                    .findings
                    .iter()
                    .map(|item| item.description.clone());
                self.why
                    .extend(findings.chain(checked.verdict.unmet_requirements).take(5));
                self.kept = checked.kept_history;
            }
            (true, true) => self.why.push("the checker noticed nothing".to_owned()),
        }
    }
}

/// Polls `condition` until it is true and returns the time that took. Fails after `timeout`, or as soon as `condition`
/// returns an error.
fn wait_until(
    description: &str,
    timeout: Duration,
    mut condition: impl FnMut() -> Result<bool>,
) -> Result<Duration> {
    let start = Instant::now();
    while !condition()? {
        if start.elapsed() > timeout {
            bail!("waited {timeout:?} for {description}");
        }
        std::thread::sleep(Duration::from_millis(20));
    }
    Ok(start.elapsed())
}
