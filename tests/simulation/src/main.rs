//! The `trellis-sim` command. Its subcommand `model` runs the model checker (`trellis_sim::model`),
//! and `cluster` runs the cluster simulation (`trellis_sim::cluster`).

use std::{ops::RangeInclusive, path::PathBuf, process::ExitCode, time::Duration};

use clap::{Parser, Subcommand};
use trellis_sim::{
    cluster::{RunConfig, RunKind, SeedSeries, run_seed, run_series},
    model::{Rule, Violation, explore, run_mutation, scenarios, violation_kind, walk},
};

#[derive(Parser)]
#[command(name = "trellis-sim", about, version)]
struct Arguments {
    #[command(subcommand)]
    mode: Mode,
}

#[derive(Subcommand)]
enum Mode {
    /// Run the model checker
    #[command(subcommand)]
    Model(ModelCommand),
    /// Simulate a cluster with faults. Exits with 1 for a violation, and with 2 if a single run is
    /// inconclusive
    #[command(alias = "whole")]
    Cluster(ClusterArgs),
}

#[derive(clap::Args)]
struct ClusterArgs {
    /// Run one seed
    #[arg(long, conflicts_with = "seeds")]
    seed: Option<u64>,
    /// Run an inclusive range of seeds, such as 1..500
    #[arg(long, value_parser = parse_range)]
    seeds: Option<RangeInclusive<u64>>,
    /// Number of seeds to run in parallel. Default: the number of cores
    #[arg(long)]
    jobs: Option<usize>,
    /// Simulated seconds of fault injection in each run
    #[arg(long, default_value_t = 25)]
    seconds: u64,
    /// Directory for histories. A range of seeds keeps only those of runs that did not pass
    #[arg(long, default_value = "target/sim")]
    histories: PathBuf,
    /// File to which the outcome of a single seed is written as JSON
    #[arg(long)]
    outcome: Option<PathBuf>,
    /// File to which one JSON line is appended for each seed of a range
    #[arg(long)]
    results: Option<PathBuf>,
    /// Commit to record in the history, instead of the checked-out one
    #[arg(long)]
    commit: Option<String>,
    /// Run a schedule of overlapping faults for every seed, instead of for one in six
    #[arg(long)]
    schedule: bool,
    /// Inject clock faults for every seed, instead of for one in twelve. Such a run has a fixed
    /// number of events, and ignores --seconds
    #[arg(long, conflicts_with = "schedule")]
    clocks: bool,
    /// Run two shards, of which one has an election and then an outage. Such a run ignores
    /// --seconds
    #[arg(long, conflicts_with_all = ["schedule", "clocks"])]
    shards: bool,
    /// Continue after a seed has failed
    #[arg(long)]
    all: bool,
}

impl ClusterArgs {
    fn forced_kind(&self) -> Option<RunKind> {
        if self.schedule {
            Some(RunKind::Schedule)
        } else if self.clocks {
            Some(RunKind::Clocks)
        } else if self.shards {
            Some(RunKind::Shards)
        } else {
            None
        }
    }
}

#[derive(Subcommand)]
enum ModelCommand {
    /// Visit every reachable state of the built-in scenarios
    Exhaustive {
        /// Run only this scenario
        #[arg(long)]
        scenario: Option<String>,
        /// Maximum number of states per scenario
        #[arg(long, default_value_t = 4_000_000)]
        states: usize,
        /// Time limit per scenario
        #[arg(long, default_value_t = 120)]
        seconds: u64,
        /// Drop this rule of the protocol
        #[arg(long, value_enum)]
        drop: Option<Rule>,
    },
    /// Take random walks through random setups
    Walk {
        /// Seed of the first walk. Each further walk uses the next seed
        #[arg(long, default_value_t = 1)]
        seed: u64,
        /// Time limit for all walks
        #[arg(long, default_value_t = 60)]
        seconds: u64,
        /// Maximum number of walks
        #[arg(long, default_value_t = u64::MAX)]
        walks: u64,
        /// Drop this rule of the protocol
        #[arg(long, value_enum)]
        drop: Option<Rule>,
    },
    /// Drop each rule in turn and check that a violation is found
    Mutations {
        /// Seed of the first walk
        #[arg(long, default_value_t = 1)]
        seed: u64,
        /// Time limit for the walks of each rule, and for each scenario that is tried after them
        #[arg(long, default_value_t = 20)]
        seconds: u64,
        /// Print the trace of each violation
        #[arg(long)]
        traces: bool,
    },
}

fn main() -> ExitCode {
    let command = match Arguments::parse().mode {
        Mode::Model(command) => command,
        Mode::Cluster(args) => return simulate_cluster(args),
    };
    let passed = match command {
        ModelCommand::Exhaustive {
            scenario,
            states,
            seconds,
            drop,
        } => run_exhaustive(scenario.as_deref(), states, seconds, drop),
        ModelCommand::Walk {
            seed,
            seconds,
            walks,
            drop,
        } => run_walks(seed, seconds, walks, drop),
        ModelCommand::Mutations {
            seed,
            seconds,
            traces,
        } => run_mutations(seed, seconds, traces),
    };
    if passed {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    }
}

/// Parses a single seed, or `first..last` with both ends included.
fn parse_range(text: &str) -> Result<RangeInclusive<u64>, String> {
    let parse_number = |text: &str| text.parse::<u64>().map_err(|error| error.to_string());
    let (first, last) = text.split_once("..").unwrap_or((text, text));
    let range = parse_number(first)?..=parse_number(last.trim_start_matches('='))?;
    if range.is_empty() {
        return Err("the range contains no seed".to_owned());
    }
    Ok(range)
}

fn simulate_cluster(args: ClusterArgs) -> ExitCode {
    let commit = args.commit.clone().unwrap_or_else(git_head);
    if let Err(error) = std::fs::create_dir_all(&args.histories) {
        eprintln!("trellis-sim: {}: {error}", args.histories.display());
        return ExitCode::from(74);
    }
    if let Some(seeds) = args.seeds.clone() {
        println!(
            "seeds {}..{} of commit {commit}; replay one: tests/run sim SEED=n",
            seeds.start(),
            seeds.end()
        );
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        let series = SeedSeries {
            seeds,
            forced: args.forced_kind(),
            jobs: args.jobs.unwrap_or(cores),
            seconds: args.seconds,
            history_dir: args.histories,
            commit,
            keep_going: args.all,
            results: args.results,
        };
        return if run_series(&series) {
            ExitCode::SUCCESS
        } else {
            ExitCode::FAILURE
        };
    }
    let seed = args.seed.unwrap_or(1);
    if std::env::var_os("TRELLIS_SIM_SEED").is_none() {
        return rerun_deterministically(seed);
    }
    simulate_seed(&args, seed, commit)
}

/// Returns the abbreviated hash of the checked-out commit, or "unknown" if Git fails.
fn git_head() -> String {
    let git = std::process::Command::new("git")
        .args(["rev-parse", "--short", "HEAD"])
        .output();
    let head = git.ok().filter(|output| output.status.success());
    let head = head.map(|output| String::from_utf8_lossy(&output.stdout).trim().to_owned());
    head.unwrap_or_else(|| "unknown".to_owned())
}

/// Runs the same command in a child process with `TRELLIS_SIM_SEED` set, so that the seed
/// determines all randomness from the start of the process.
fn rerun_deterministically(seed: u64) -> ExitCode {
    let result = std::env::current_exe().and_then(|program| {
        let mut command = std::process::Command::new(program);
        command.args(std::env::args_os().skip(1));
        command.env("TRELLIS_SIM_SEED", seed.to_string());
        command.status()
    });
    match result {
        Ok(status) => ExitCode::from(u8::try_from(status.code().unwrap_or(70)).unwrap_or(70)),
        Err(error) => {
            eprintln!("trellis-sim: cannot re-execute itself: {error}");
            ExitCode::from(70)
        }
    }
}

fn simulate_seed(args: &ClusterArgs, seed: u64, commit: String) -> ExitCode {
    let seconds = args.seconds;
    let forced = args.forced_kind();
    let options = forced.map_or(String::new(), |kind| format!(" SIM={}", kind.flag()));
    println!(
        "seed {seed} of commit {commit}; replay: tests/run sim SEED={seed} SECONDS={seconds}{options}"
    );
    let history = args.histories.join(format!("seed-{seed}.jsonl"));
    let config = RunConfig {
        seed,
        seconds,
        commit,
        forced,
    };
    let outcome = match run_seed(&config, &history) {
        Ok(outcome) => outcome,
        Err(message) => {
            println!("{message}");
            return ExitCode::from(2);
        }
    };
    print!("{outcome}");
    println!(
        "{:.1} simulated seconds of {} nodes",
        outcome.simulated_ms as f64 / 1e3,
        outcome.nodes,
    );
    if let Some(file) = &args.outcome {
        let written = serde_json::to_vec(&outcome)
            .map_err(std::io::Error::from)
            .and_then(|text| std::fs::write(file, text));
        if let Err(error) = written {
            println!("{}: {error}", file.display());
            return ExitCode::from(2);
        }
    }
    println!("history: {}", history.display());
    match (outcome.passed(), outcome.is_inconclusive()) {
        (true, _) => ExitCode::SUCCESS,
        (_, true) => ExitCode::from(2),
        _ => ExitCode::FAILURE,
    }
}

fn run_exhaustive(
    only: Option<&str>,
    states_max: usize,
    seconds: u64,
    dropped_rule: Option<Rule>,
) -> bool {
    let mut passed = true;
    let mut any_matched = false;
    for mut scenario in scenarios() {
        if only.is_some_and(|only| only != scenario.name) {
            continue;
        }
        any_matched = true;
        scenario.setup.dropped_rule = dropped_rule;
        let result = explore(&scenario.setup, states_max, Duration::from_secs(seconds));
        println!(
            "{:<30} {:>9} states {:>10} steps {:>7} quiescent, depth {:>3}, {}",
            scenario.name,
            result.states,
            result.steps,
            result.quiescent_states,
            result.depth,
            match (&result.violation, result.complete) {
                (Some(_), _) => "FAILED",
                (None, true) => "complete",
                (None, false) => "incomplete",
            }
        );
        if let Some(violation) = result.violation {
            println!(
                "replay: {}",
                exhaustive_command(scenario.name, dropped_rule)
            );
            print_violation(&violation);
            passed = false;
        }
    }
    if !any_matched {
        let names: Vec<_> = scenarios().iter().map(|scenario| scenario.name).collect();
        eprintln!("unknown scenario; the scenarios are {}", names.join(", "));
    }
    passed && any_matched
}

fn run_walks(seed: u64, seconds: u64, walks_max: u64, dropped_rule: Option<Rule>) -> bool {
    println!(
        "seed {seed}; replay: {}",
        walk_command(seed, None, dropped_rule)
    );
    let result = walk(seed, dropped_rule, walks_max, Duration::from_secs(seconds));
    println!("{} walks, {} steps", result.walks, result.steps);
    match result.violation {
        None => true,
        Some((seed, violation)) => {
            println!("replay: {}", walk_command(seed, Some(1), dropped_rule));
            print_violation(&violation);
            false
        }
    }
}

fn run_mutations(seed: u64, seconds: u64, print_traces: bool) -> bool {
    println!("seed {seed}; replay: {CARGO_RUN} model mutations --seed {seed} --seconds {seconds}");
    println!(
        "{:<22} {:<28} {:>9} {:>10} {:>9} {:>7}  violation",
        "rule dropped", "caught by", "attempts", "steps", "seed", "time"
    );
    let mut all_caught = true;
    for rule in Rule::all() {
        let result = run_mutation(*rule, seed, Duration::from_secs(seconds));
        all_caught &= result.violation.is_some();
        println!(
            "{:<22} {:<28} {:>9} {:>10} {:>9} {:>6.1}s  {}",
            rule.name(),
            result.caught_by.as_deref().unwrap_or("NOT CAUGHT"),
            result.attempts,
            result.steps,
            result.seed.map_or("-".to_owned(), |seed| seed.to_string()),
            result.elapsed.as_secs_f64(),
            result
                .violation
                .as_ref()
                .map_or("", |violation| violation_kind(&violation.message)),
        );
        if print_traces && let Some(violation) = result.violation {
            print_violation(&violation);
        }
    }
    all_caught
}

const CARGO_RUN: &str = "cargo run -p trellis-sim --release --";

fn walk_command(seed: u64, walks: Option<u64>, dropped_rule: Option<Rule>) -> String {
    let walks = walks.map_or(String::new(), |walks| format!(" --walks {walks}"));
    format!(
        "{CARGO_RUN} model walk --seed {seed}{walks}{}",
        drop_option(dropped_rule)
    )
}

fn exhaustive_command(scenario: &str, dropped_rule: Option<Rule>) -> String {
    format!(
        "{CARGO_RUN} model exhaustive --scenario {scenario}{}",
        drop_option(dropped_rule)
    )
}

fn drop_option(dropped_rule: Option<Rule>) -> String {
    dropped_rule.map_or(String::new(), |rule| format!(" --drop {}", rule.name()))
}

fn print_violation(violation: &Violation) {
    print!("{violation}");
}
