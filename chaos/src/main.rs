//! `trellis-chaos`: runs chaos and disk scenarios, and writes the fault report.

use std::{
    env,
    path::{Path, PathBuf},
    process::{Command, ExitCode},
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, bail};
use clap::{Args, Parser, Subcommand};
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use trellis_chaos::{
    DISK_SCENARIOS, DiskScenario, DiskSettings, Figures, NEMESIS_KINDS, Plan, Programs, RunResult,
    Scenario, Settings, report, result::RunVerdict, run_scenario,
};
use trellis_chaos_disk::MountArgs;
use trellis_testkit::network::Network;

/// By default, the fixed scenarios run first, and then random ones until this many minutes have
/// passed in total.
const DEFAULT_MINUTES: u64 = 30;

/// The number of steps in a random scenario. Each step is a pair of nemeses.
const PAIRS_PER_SCENARIO: usize = 3;

/// Inject faults into clusters of real processes and check what their clients observe.
#[derive(Debug, Parser)]
#[command(name = "trellis-chaos")]
struct Cli {
    #[command(subcommand)]
    command: CliCommand,
}

#[derive(Debug, Subcommand)]
enum CliCommand {
    /// Run the fixed scenarios, and then random pairs of faults.
    Run(RunArgs),
    /// Run the disk scenarios. They need FUSE, but no network namespaces.
    Disks(DiskArgs),
    /// Measure paced writers during each lasting fault, and print a Markdown table.
    Bench {
        /// Nemeses to measure [default: all lasting ones].
        nemeses: Vec<String>,
        /// Path of the server binary.
        #[arg(long)]
        binary: PathBuf,
        /// Directory for the histories and logs of runs that do not pass.
        #[arg(long, default_value = "chaos-kept")]
        keep: PathBuf,
    },
    /// Generate the fault report from the results of all test suites.
    Report {
        /// Directory that contains the result files (`*.jsonl`).
        #[arg(long)]
        results: PathBuf,
        /// Directory that contains the seeded bugs (`*.patch`).
        #[arg(long, default_value = "tests/mutations")]
        bugs: PathBuf,
        /// Path of the full report.
        #[arg(long)]
        out: PathBuf,
        /// Markdown page whose section "Results" is replaced with the totals.
        #[arg(long)]
        page: Option<PathBuf>,
    },
    /// List the scenarios and nemeses.
    List,
    /// Serve a faulty file system. A cluster starts this for each of its disks.
    #[command(hide = true)]
    Mount(MountArgs),
}

#[derive(Debug, Args)]
struct RunArgs {
    /// Run only random pairs of faults, for this many minutes. With --scenario, repeat that
    /// scenario instead, and increase the seed by one for each run.
    #[arg(long)]
    minutes: Option<u64>,
    /// Seed that determines the faults.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Run only this scenario: a name from `list`, a pair of nemeses (A+B), or several steps
    /// (A+B,C+D). A trailing * adds HAProxy.
    #[arg(long, alias = "story")]
    scenario: Option<String>,
    /// Path of the server binary.
    #[arg(long)]
    binary: PathBuf,
    /// Minimum number of acknowledged operations per second.
    #[arg(long, default_value_t = 500.0)]
    rate: f64,
    /// Require no rate and no time bounds, as for a debug build or a busy machine.
    #[arg(long, conflicts_with = "rate")]
    slow: bool,
    /// Workload profile.
    #[arg(long, default_value = "crowded")]
    profile: String,
    /// File to which each result is appended as a line of JSON.
    #[arg(long)]
    results: Option<PathBuf>,
    /// Directory for the histories and logs of runs that do not pass.
    #[arg(long, default_value = "chaos-kept")]
    keep: PathBuf,
    /// Also keep the histories and logs of runs that pass.
    #[arg(long)]
    keep_all: bool,
}

#[derive(Debug, Args)]
struct DiskArgs {
    /// Scenarios to run [default: all].
    scenarios: Vec<String>,
    /// Path of the server binary [default: `trellis` in this program's directory].
    #[arg(long, alias = "trellis", env = "TRELLIS_BIN")]
    binary: Option<PathBuf>,
    /// Number of times that a scenario repeats its fault.
    #[arg(long, default_value_t = 10)]
    rounds: u32,
    /// Seed that determines the faults.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Workload profile.
    #[arg(long, default_value = "busy")]
    profile: String,
    /// Seconds for which each side of a comparison is measured.
    #[arg(long, default_value_t = 20)]
    seconds: u64,
    /// File to which each result is appended as a line of JSON.
    #[arg(long, alias = "out")]
    results: Option<PathBuf>,
}

fn main() -> ExitCode {
    match run(Cli::parse().command) {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            eprintln!("trellis-chaos: {error:#}");
            ExitCode::from(2)
        }
    }
}

fn run(command: CliCommand) -> Result<bool> {
    match command {
        CliCommand::Report {
            results,
            bugs,
            out,
            page,
        } => {
            report::write(&results, &bugs, &out, page.as_deref())?;
            println!("{}", out.display());
            Ok(true)
        }
        CliCommand::List => {
            for scenario in Scenario::fixed() {
                let step_names: Vec<_> =
                    scenario.steps.iter().map(|step| step.outer.name).collect();
                println!("{:<14} {}", scenario.name, step_names.join(", "));
            }
            for plan in Plan::ALL {
                println!("{:<14} {}", plan.name(), plan.description());
            }
            println!();
            for kind in NEMESIS_KINDS {
                println!(
                    "{:<20} fault {:>2}: {}",
                    kind.name, kind.fault_number, kind.description
                );
            }
            println!("\nScenarios of `disks`:");
            for scenario in DISK_SCENARIOS {
                println!("{:<20} {}", scenario.name, scenario.description);
            }
            Ok(true)
        }
        CliCommand::Run(args) => run_chaos(args),
        CliCommand::Bench {
            nemeses,
            binary,
            keep,
        } => run_bench(&nemeses, &binary, keep),
        CliCommand::Disks(args) => run_disks(args),
        CliCommand::Mount(args) => trellis_chaos_disk::serve(args).map(|()| true),
    }
}

/// Returns the programs of a cluster in network namespaces. Fails if it could not be created.
fn namespace_programs(server: &Path) -> Result<Programs> {
    if !Network::is_supported() {
        bail!("network namespaces need root");
    }
    Ok(Programs {
        server: server.canonicalize().context("--binary")?,
        disk: env::current_exe()?,
    })
}

/// Prints a table of how each long-lasting fault and each sequence of two faults affects writes.
/// Each row is measured on a new cluster, whose only load is writes at a fixed rate.
fn run_bench(nemeses: &[String], binary: &Path, keep_dir: PathBuf) -> Result<bool> {
    let settings = Settings {
        programs: namespace_programs(binary)?,
        profile: "idle".to_owned(),
        rate_min: 0.0,
        replies_min: 0,
        checks_progress: true,
        commit: git_commit(),
        keep_dir,
        keep_all: false,
    };
    let lasting = NEMESIS_KINDS.iter().filter(|kind| kind.lasting);
    let sequences = Plan::ALL.into_iter().filter(|plan| plan.is_sequence());
    let mut rows: Vec<_> = lasting
        .map(|kind| (kind.name, kind.description))
        .chain(sequences.map(|plan| (plan.name(), plan.description())))
        .collect();
    if let Some(name) = nemeses
        .iter()
        .find(|name| rows.iter().all(|(known, _)| known != name))
    {
        bail!("{name:?} is not a lasting nemesis or a sequence");
    }
    rows.retain(|(known, _)| nemeses.is_empty() || nemeses.iter().any(|name| name == known));
    println!("| Fault | Longest pause | Acknowledged in the last 15 s | p99 in the last 15 s |");
    println!("| --- | ---: | ---: | ---: |");
    let mut all_passed = true;
    for (name, description) in rows {
        let result = run_scenario(&Scenario::named(name)?, 1, &settings, &mut |_| {})?;
        if let Some(figures) = result.measurements.get(name) {
            let figures: Figures = serde_json::from_value(figures.clone())?;
            println!(
                "| {} | {:.2} s | {}% | {} |",
                description,
                figures.longest_pause_ms as f64 / 1e3,
                figures.acknowledged_percent,
                figures
                    .p99_ms
                    .map_or("none".to_owned(), |p99| format!("{p99} ms"))
            );
        }
        for reason in &result.reasons {
            eprintln!("{name} {}: {reason}", result.verdict);
            all_passed = false;
        }
    }
    Ok(all_passed)
}

fn run_chaos(args: RunArgs) -> Result<bool> {
    let settings = Settings {
        programs: namespace_programs(&args.binary)?,
        profile: args.profile,
        rate_min: if args.slow { 0.0 } else { args.rate },
        replies_min: 0,
        checks_progress: !args.slow,
        commit: git_commit(),
        keep_dir: args.keep,
        keep_all: args.keep_all,
    };
    let seed = args.seed;
    let scenario = args.scenario.as_deref().map(Scenario::named).transpose()?;
    let replay_options = match (&scenario, args.minutes) {
        (Some(scenario), _) => format!(" SCENARIO='{}'", scenario.name),
        (None, Some(minutes)) => format!(" MINUTES={minutes}"),
        (None, None) => String::new(),
    };
    println!("seed {seed}, commit {}", settings.commit);
    println!("replay: tests/run chaos SEED={seed}{replay_options}");
    let mut runner = Runner::new(args.results);
    match (scenario, args.minutes) {
        (Some(scenario), minutes) => {
            let time_limit = Duration::from_secs(60 * minutes.unwrap_or(0));
            for seed in seed.. {
                runner.run(&scenario, seed, &settings)?;
                if runner.started_at.elapsed() > time_limit {
                    break;
                }
            }
        }
        (None, Some(minutes)) => runner.run_random(seed, minutes, &settings)?,
        (None, None) => {
            for scenario in Scenario::fixed() {
                runner.run(&scenario, seed, &settings)?;
            }
            for name in ["overlap", "groups:overlap"] {
                runner.run(&Scenario::named(name)?, seed, &settings)?;
            }
            runner.run_random(seed, DEFAULT_MINUTES, &settings)?;
        }
    }
    runner.print_totals();
    runner.print_rates(settings.rate_min);
    Ok(runner.all_passed())
}

fn run_disks(args: DiskArgs) -> Result<bool> {
    let scenarios: Vec<&DiskScenario> = if args.scenarios.is_empty() {
        DISK_SCENARIOS.iter().collect()
    } else {
        args.scenarios
            .iter()
            .map(|name| DiskScenario::named(name))
            .collect::<Result<_>>()?
    };
    let own_program = env::current_exe()?;
    let settings = DiskSettings {
        programs: Programs {
            server: args
                .binary
                .unwrap_or_else(|| own_program.with_file_name("trellis")),
            disk: own_program,
        },
        profile: args.profile,
        rounds: args.rounds,
        seconds: args.seconds,
        commit: git_commit(),
    };
    let mut runner = Runner::new(args.results);
    for scenario in scenarios {
        runner.announce(scenario.name, args.seed);
        println!("  {}", scenario.description);
        runner.record(scenario.run(args.seed, &settings)?)?;
    }
    runner.print_totals();
    Ok(runner.all_passed())
}

/// Runs scenarios one after another and collects their results.
struct Runner {
    results_file: Option<PathBuf>,
    results: Vec<RunResult>,
    started_at: Instant,
}

impl Runner {
    fn new(results_file: Option<PathBuf>) -> Self {
        Self {
            results_file,
            results: Vec::new(),
            started_at: Instant::now(),
        }
    }

    fn run(&mut self, scenario: &Scenario, seed: u64, settings: &Settings) -> Result<()> {
        self.announce(&scenario.name, seed);
        self.record(run_scenario(scenario, seed, settings, &mut |line| {
            println!("{line}")
        })?)
    }

    fn announce(&self, scenario: &str, seed: u64) {
        let elapsed = self.started_at.elapsed().as_secs();
        println!(
            "[{:>2}:{:02}] {scenario} (seed {seed})",
            elapsed / 60,
            elapsed % 60
        );
    }

    /// Prints a result and stores it.
    fn record(&mut self, result: RunResult) -> Result<()> {
        println!(
            "  {}: {} acknowledged ({:.0} per second), {} unknown",
            result.verdict,
            result.acknowledged,
            result.rate(),
            result.unknown
        );
        if !result.measurements.is_empty() {
            println!(
                "  measurements: {}",
                serde_json::to_string(&result.measurements)?
            );
        }
        for reason in &result.reasons {
            // `cargo xtask seeded-bugs` searches the output for this prefix.
            println!("  reason: {reason}");
        }
        if result.verdict != RunVerdict::Passed {
            println!("  replay: {}", result.replay_command());
        }
        if let Some(kept) = &result.kept {
            println!("  saved in {}", kept.display());
        }
        if let Some(results_file) = &self.results_file {
            result.append_to(results_file)?;
        }
        self.results.push(result);
        Ok(())
    }

    /// Runs random scenarios, generated from `seed`, until `minutes` have passed since the runner
    /// started.
    fn run_random(&mut self, seed: u64, minutes: u64, settings: &Settings) -> Result<()> {
        let time_limit = Duration::from_secs(60 * minutes);
        let mut random = StdRng::seed_from_u64(seed);
        while self.started_at.elapsed() <= time_limit {
            let scenario = Scenario::random(PAIRS_PER_SCENARIO, &mut random);
            let seed = random.random_range(1..1_000_000);
            self.run(&scenario, seed, settings)?;
        }
        Ok(())
    }

    fn all_passed(&self) -> bool {
        self.results
            .iter()
            .all(|result| result.verdict == RunVerdict::Passed)
    }

    fn print_totals(&self) {
        let count = |verdict| {
            self.results
                .iter()
                .filter(|result| result.verdict == verdict)
                .count()
        };
        let faults: usize = self.results.iter().map(|result| result.faults.len()).sum();
        let acknowledged: u64 = self.results.iter().map(|result| result.acknowledged).sum();
        println!(
            "{} scenarios, {faults} faults, {acknowledged} acknowledged operations: {} passed, {} failed, {} inconclusive",
            self.results.len(),
            count(RunVerdict::Passed),
            count(RunVerdict::Failed),
            count(RunVerdict::Inconclusive)
        );
    }

    fn print_rates(&self, rate_min: f64) {
        let acknowledged: u64 = self.results.iter().map(|result| result.acknowledged).sum();
        let seconds: f64 = self.results.iter().map(|result| result.seconds).sum();
        let outage_seconds: f64 = self
            .results
            .iter()
            .map(|result| result.outage_seconds)
            .sum();
        let outage_acknowledged: u64 = self
            .results
            .iter()
            .map(|result| result.outage_acknowledged)
            .sum();
        let lowest_rate = self.results.iter().map(RunResult::rate).reduce(f64::min);
        println!(
            "{:.0} minutes of load, {:.0} acknowledged operations per second; {:.0} excluding outages, {:.0} in the slowest scenario \
             (minimum {:.0})",
            seconds / 60.0,
            acknowledged as f64 / seconds.max(1.0),
            acknowledged.saturating_sub(outage_acknowledged) as f64
                / (seconds - outage_seconds).max(1.0),
            lowest_rate.unwrap_or(0.0),
            rate_min
        );
    }
}

/// Returns the short hash of `HEAD`, with a suffix if tracked files have uncommitted changes.
fn git_commit() -> String {
    let git = |args: &[&str]| {
        let output = Command::new("git").args(args).output().ok()?;
        let text = String::from_utf8_lossy(&output.stdout).trim().to_owned();
        output.status.success().then_some(text)
    };
    let head = git(&["rev-parse", "--short", "HEAD"]).unwrap_or_else(|| "unknown".to_owned());
    let changes = git(&["status", "--porcelain", "--untracked-files=no"]);
    if changes.is_some_and(|text| !text.is_empty()) {
        format!("{head}, changed")
    } else {
        head
    }
}
