//! `trellis-chaos`: runs chaos scenarios and writes the fault report.

use std::{
    path::PathBuf,
    process::{Command, ExitCode},
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, bail};
use clap::{Parser, Subcommand};
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use trellis_chaos::{
    NEMESIS_KINDS, RunResult, Scenario, Settings, report, result::RunVerdict, run_scenario,
};
use trellis_testkit::network::Network;

/// By default, the fixed scenarios run first, and then random ones until this many minutes have passed in total.
const DEFAULT_MINUTES: u64 = 20;

/// The number of steps in a random scenario. Each step is a pair of nemeses.
const PAIRS_PER_SCENARIO: usize = 3;

/// Real clusters, broken in every way that this machine allows.
#[derive(Debug, Parser)]
#[command(name = "trellis-chaos")]
struct Cli {
    #[command(subcommand)]
    what: CliCommand,
}

#[derive(Debug, Subcommand)]
enum CliCommand {
    /// Tell stories: all of them and then pairs drawn by the seed; with --minutes only pairs.
    Run {
        /// Draw pairs of nemeses for so long.
        #[arg(long)]
        minutes: Option<u64>,
        /// What replays a run.
        #[arg(long, default_value_t = 1)]
        seed: u64,
        /// Only this one: a story, a nemesis, two nemeses as A+B, or several such as A+B,C+D;
        /// with * at the end also through HAProxy.
        #[arg(long)]
        story: Option<String>,
        /// The program of the nodes.
        #[arg(long)]
        binary: PathBuf,
        /// Operations that must be acknowledged in a second.
        #[arg(long, default_value_t = 500.0)]
        rate: f64,
        /// The workload's profile.
        #[arg(long, default_value = "crowded")]
        profile: String,
        /// A file to which each story adds a line.
        #[arg(long)]
        results: Option<PathBuf>,
        /// Where histories and logs go of what is not sound.
        #[arg(long, default_value = "chaos-kept")]
        keep: PathBuf,
        /// Keep those of what is sound as well.
        #[arg(long)]
        keep_all: bool,
    },
    /// Write the fault report from the results of all instruments.
    Report {
        /// The folder with their files, `*.jsonl`.
        #[arg(long)]
        results: PathBuf,
        /// The report.
        #[arg(long)]
        out: PathBuf,
    },
    /// List stories and nemeses.
    List,
}

fn main() -> ExitCode {
    match run(Cli::parse().what) {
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
        CliCommand::Report { results, out } => {
            report::write(&results, &out)?;
            println!("{}", out.display());
            Ok(true)
        }
        CliCommand::List => {
            for scenario in Scenario::fixed() {
                let step_names: Vec<_> =
                    scenario.steps.iter().map(|step| step.outer.name).collect();
                println!("{:<12} {}", scenario.name, step_names.join(", "));
            }
            println!();
            for kind in NEMESIS_KINDS {
                println!(
                    "{:<20} fault {:>2}: {}",
                    kind.name, kind.fault_number, kind.description
                );
            }
            Ok(true)
        }
        CliCommand::Run {
            minutes,
            seed,
            story: scenario,
            binary,
            rate,
            profile,
            results,
            keep,
            keep_all,
        } => {
            if !Network::is_supported() {
                bail!("network namespaces need root");
            }
            let settings = Settings {
                binary: binary.canonicalize().context("--binary")?,
                profile,
                rate_min: rate,
                commit: git_commit(),
                keep_dir: keep,
                keep_all,
            };
            let scenario = scenario.map(|name| Scenario::named(&name)).transpose()?;
            let replay_options = match (&scenario, minutes) {
                (Some(scenario), _) => format!(" STORY='{}'", scenario.name),
                (None, Some(minutes)) => format!(" MINUTES={minutes}"),
                (None, None) => String::new(),
            };
            println!("seed {seed}, commit {}", settings.commit);
            println!("replay: make chaos SEED={seed}{replay_options}");
            let mut runner = Runner {
                settings,
                results_file: results,
                results: Vec::new(),
                started_at: Instant::now(),
            };
            match (scenario, minutes) {
                (Some(scenario), _) => runner.run(&scenario, seed)?,
                (None, Some(minutes)) => {
                    runner.run_random(seed, Duration::from_secs(60 * minutes))?
                }
                (None, None) => {
                    for scenario in Scenario::fixed() {
                        runner.run(&scenario, seed)?;
                    }
                    runner.run_random(seed, Duration::from_secs(60 * DEFAULT_MINUTES))?;
                }
            }
            Ok(runner.print_summary())
        }
    }
}

/// Runs scenarios one after another and collects their results.
struct Runner {
    settings: Settings,
    results_file: Option<PathBuf>,
    results: Vec<RunResult>,
    started_at: Instant,
}

impl Runner {
    fn run(&mut self, scenario: &Scenario, seed: u64) -> Result<()> {
        let elapsed_seconds = self.started_at.elapsed().as_secs();
        println!(
            "[{:>2}:{:02}] {} (seed {seed})",
            elapsed_seconds / 60,
            elapsed_seconds % 60,
            scenario.name
        );
        let result = run_scenario(scenario, seed, &self.settings, &mut |line| {
            println!("{line}")
        })?;
        println!(
            "  {:?}: {} acknowledged ({:.0} a second), {} unknown",
            result.verdict,
            result.acknowledged,
            result.rate(),
            result.unknown
        );
        for reason in &result.why {
            println!("  {reason}");
        }
        if result.verdict != RunVerdict::Sound {
            println!("  replay: {}", result.replay_command());
        }
        if let Some(kept) = &result.kept {
            println!("  history and logs: {}", kept.display());
        }
        if let Some(results_file) = &self.results_file {
            result.append_to(results_file)?;
        }
        self.results.push(result);
        Ok(())
    }

    /// Runs random scenarios, generated from `seed`, until `time_limit` has passed since the runner started.
    fn run_random(&mut self, seed: u64, time_limit: Duration) -> Result<()> {
        let mut random = StdRng::seed_from_u64(seed);
        while self.started_at.elapsed() <= time_limit {
            let scenario = Scenario::random(PAIRS_PER_SCENARIO, &mut random);
            let seed = random.random_range(1..1_000_000);
            self.run(&scenario, seed)?;
        }
        Ok(())
    }

    /// Prints the totals and returns whether all runs passed.
    fn print_summary(&self) -> bool {
        let count = |verdict| {
            self.results
                .iter()
                .filter(|result| result.verdict == verdict)
                .count()
        };
        let faults: usize = self.results.iter().map(|result| result.faults.len()).sum();
        let acknowledged: u64 = self.results.iter().map(|result| result.acknowledged).sum();
        println!(
            "{} stories, {faults} faults, {acknowledged} acknowledged operations: {} sound, {} broken, {} rejected",
            self.results.len(),
            count(RunVerdict::Sound),
            count(RunVerdict::Broken),
            count(RunVerdict::Rejected)
        );
        let seconds: f64 = self.results.iter().map(|result| result.seconds).sum();
        let outage_seconds: f64 = self
            .results
            .iter()
            .map(|result| result.outage_seconds)
            .sum();
        let outage_replies: u64 = self
            .results
            .iter()
            .map(|result| result.outage_answers)
            .sum();
        let lowest_rate = self.results.iter().map(RunResult::rate).reduce(f64::min);
        println!(
            "{:.0} minutes of load, {:.0} operations acknowledged a second; while somebody could {:.0}, in the slowest story {:.0} \
             ({:.0} are demanded)",
            seconds / 60.0,
            acknowledged as f64 / seconds.max(1.0),
            acknowledged.saturating_sub(outage_replies) as f64
                / (seconds - outage_seconds).max(1.0),
            lowest_rate.unwrap_or(0.0),
            self.settings.rate_min
        );
        count(RunVerdict::Sound) == self.results.len()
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
