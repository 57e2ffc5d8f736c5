//! Runs a range of seeds in parallel, each in a child process, and summarizes the results.

use std::{
    collections::{BTreeMap, VecDeque},
    fmt::Display,
    fs::OpenOptions,
    io::{self, Write},
    ops::RangeInclusive,
    path::{Path, PathBuf},
    process::{Command, Stdio},
    sync::Mutex,
    thread,
    time::{Duration, Instant},
};

use rustix::process::{Pid, Resource, Rlimit, prlimit};
use trellis_checker::Coverage;

use super::{Outcome, RunKind, logging::ELECTION_STATES};

/// The CPU time after which a seed is considered to be in an endless loop. Elapsed time would also
/// count waiting on a busy machine.
const SEED_CPU_MAX: Duration = Duration::from_secs(300);

/// The elapsed time after which a seed is considered to be blocked.
const SEED_ELAPSED_MAX: Duration = Duration::from_secs(30 * 60);

/// A series of this many seeds must send a batch of webhooks. About one seed in three sends one, so
/// a series without any means that the workload no longer tests batches.
const SEEDS_TO_EXPECT_A_BATCH: u64 = 30;

/// If at least this many seeds are run, every state in `ELECTION_STATES` must occur in some run.
/// This detects a loss of test coverage.
const SEEDS_TO_EXPECT_ALL_STATES: u64 = 50;

/// The parameters for running a range of seeds.
#[derive(Clone, Debug)]
pub struct SeedSeries {
    pub seeds: RangeInclusive<u64>,
    /// The number of seeds that run in parallel.
    pub jobs: usize,
    /// The simulated seconds of fault injection in each run.
    pub seconds: u64,
    /// The directory that keeps the histories of the runs that did not pass.
    pub history_dir: PathBuf,
    /// The commit under test.
    pub commit: String,
    /// A file to which one JSON line is appended per outcome, for `tests/run fault-report`.
    pub results: Option<PathBuf>,
    /// Whether to start further seeds after one has not passed.
    pub keep_going: bool,
    /// The kind of every run, if the seeds do not select it.
    pub forced: Option<RunKind>,
}

/// The combined results of the seeds that have finished.
#[derive(Debug, Default)]
struct Totals {
    passed: u64,
    inconclusive: Vec<u64>,
    failed: Vec<u64>,
    /// The operation counts and availability figures of all runs combined. The other fields of
    /// [`Coverage`] are not filled in.
    coverage: Coverage,
    simulated_ms: u64,
    /// The sum over all runs of the simulated time multiplied by the number of hosts.
    node_ms: u64,
    faults: BTreeMap<u32, u64>,
    batched_webhooks: u64,
    transitions: BTreeMap<String, u64>,
}

/// Runs the seeds, prints the failures and the totals, and returns whether all passed.
pub fn run_series(series: &SeedSeries) -> bool {
    let start = Instant::now();
    let remaining = Mutex::new(VecDeque::from_iter(series.seeds.clone()));
    let totals = Mutex::new(Totals::default());
    thread::scope(|scope| {
        for _ in 0..series.jobs.max(1) {
            scope.spawn(|| {
                loop {
                    let next = remaining
                        .lock()
                        .ok()
                        .and_then(|mut remaining| remaining.pop_front());
                    let Some(seed) = next else { return };
                    let passed = run_and_record(series, seed, &totals, start);
                    if !passed
                        && !series.keep_going
                        && let Ok(mut remaining) = remaining.lock()
                    {
                        remaining.clear();
                    }
                }
            });
        }
    });
    let Ok(totals) = totals.into_inner() else {
        return false;
    };
    print_totals(&totals, start.elapsed());
    let all_passed = totals.failed.is_empty() && totals.inconclusive.is_empty();
    if matches!(series.forced, Some(RunKind::Clocks | RunKind::Shards)) {
        // These runs have too few kinds of load and faults to reach every election state.
        return all_passed;
    }
    let lacks_batches = totals.passed >= SEEDS_TO_EXPECT_A_BATCH && totals.batched_webhooks == 0;
    if lacks_batches {
        println!("INCONCLUSIVE: no seed sent webhooks in a batch");
    }
    let is_reached = |state| {
        totals
            .transitions
            .keys()
            .any(|transition| transition.ends_with(state))
    };
    let missing_state = ELECTION_STATES
        .into_iter()
        .find(|state| totals.passed >= SEEDS_TO_EXPECT_ALL_STATES && !is_reached(*state));
    if let Some(state) = missing_state {
        println!("INCONCLUSIVE: no election reached the state {state}");
    }
    all_passed && !lacks_batches && missing_state.is_none()
}

fn run_and_record(series: &SeedSeries, seed: u64, totals: &Mutex<Totals>, start: Instant) -> bool {
    let label = format!("seed {seed} after {:.1} s", start.elapsed().as_secs_f64());
    let (outcome, output) = match run_in_child(series, seed) {
        Ok(result) => result,
        Err(message) => {
            println!("{label}: {message}");
            if let Ok(mut totals) = totals.lock() {
                totals.failed.push(seed);
            }
            return false;
        }
    };
    let Ok(mut totals) = totals.lock() else {
        return false;
    };
    if let Some(verdict) = &outcome.verdict {
        let (total, run) = (&mut totals.coverage, &verdict.coverage);
        total.acknowledged += run.acknowledged;
        total.unknown += run.unknown;
        total.availability.add(run.availability);
        for (label, (count, of)) in &run.excused {
            let share = total.excused.entry(label.clone()).or_default();
            *share = (share.0 + count, share.1 + of);
        }
    }
    totals.simulated_ms += outcome.simulated_ms;
    totals.batched_webhooks += outcome.batched_webhooks;
    totals.node_ms += outcome.simulated_ms * outcome.nodes as u64;
    for (fault, times) in &outcome.faults {
        *totals.faults.entry(*fault).or_default() += times;
    }
    for (transition, times) in &outcome.transitions {
        *totals.transitions.entry(transition.clone()).or_default() += times;
    }
    if let Some(file) = &series.results
        && let Err(error) = append_result(series, file, &outcome)
    {
        println!("{}: {error}", file.display());
    }
    if outcome.passed() {
        totals.passed += 1;
        // Histories are large, so only those of runs that did not pass are kept.
        let _ = std::fs::remove_file(series.history_dir.join(format!("seed-{seed}.jsonl")));
        let shares = outcome
            .verdict
            .map(|verdict| verdict.coverage.excused_shares());
        println!("{label}: passed; {}", shares.unwrap_or_default());
        return true;
    }
    println!("{output}");
    if outcome.is_inconclusive() {
        println!("{label}: INCONCLUSIVE");
        totals.inconclusive.push(seed);
    } else {
        println!("{label}: FAILED");
        totals.failed.push(seed);
    }
    false
}

/// Appends the outcome as one JSON line, in the format that `tests/run fault-report` reads.
fn append_result(series: &SeedSeries, file: &Path, outcome: &Outcome) -> io::Result<()> {
    let coverage = outcome.verdict.as_ref().map(|verdict| &verdict.coverage);
    let line = serde_json::json!({
        "instrument": "sim",
        "seed": outcome.seed,
        "commit": series.commit,
        "acknowledged": coverage.map_or(0, |coverage| coverage.acknowledged),
        "unknown": coverage.map_or(0, |coverage| coverage.unknown),
        "managed": coverage.map(|coverage| coverage.managed.clone()).unwrap_or_default(),
        "faults": outcome.faults,
        "batched_webhooks": outcome.batched_webhooks,
        "moved_sessions": outcome.moved_sessions,
        "reused_connections": outcome.reused_connections,
        "early_replies": outcome.early_replies,
        "sound": outcome.passed(),
        "rejected": outcome.is_inconclusive(),
        "why": if outcome.passed() { String::new() } else { outcome.to_string() },
    });
    let mut out = OpenOptions::new().create(true).append(true).open(file)?;
    writeln!(out, "{line}")
}

/// Runs one seed in a child process, and returns its outcome and standard output.
fn run_in_child(series: &SeedSeries, seed: u64) -> Result<(Outcome, String), String> {
    let describe_error = |error: std::io::Error| error.to_string();
    let program = std::env::current_exe().map_err(describe_error)?;
    let outcome_file = series.history_dir.join(format!("seed-{seed}.json"));
    let mut child = Command::new(program)
        .args(["cluster", "--seed", &seed.to_string()])
        .args(["--seconds", &series.seconds.to_string()])
        .args(["--commit", &series.commit])
        .args(series.forced.map(RunKind::flag))
        .arg("--histories")
        .arg(&series.history_dir)
        .arg("--outcome")
        .arg(&outcome_file)
        .env("TRELLIS_SIM_SEED", seed.to_string())
        .stdout(Stdio::piped())
        .stderr(Stdio::inherit())
        .spawn()
        .map_err(describe_error)?;
    let cpu = Some(SEED_CPU_MAX.as_secs());
    let limit = Rlimit {
        current: cpu,
        maximum: cpu,
    };
    prlimit(Some(Pid::from_child(&child)), Resource::Cpu, limit)
        .map_err(|errno| describe_error(errno.into()))?;
    let deadline = Instant::now() + SEED_ELAPSED_MAX;
    let mut stdout = child.stdout.take();
    let reader = thread::spawn(move || {
        let mut output = String::new();
        if let Some(stdout) = &mut stdout {
            // The output is only shown to the user, so a read error or invalid UTF-8 is ignored.
            let _ = std::io::Read::read_to_string(stdout, &mut output);
        }
        output
    });
    loop {
        match child.try_wait().map_err(describe_error)? {
            Some(status) if status.code().is_none() => {
                let seconds = SEED_CPU_MAX.as_secs();
                return Err(format!(
                    "it was killed ({status}); its CPU time is limited to {seconds} s"
                ));
            }
            Some(_) => break,
            None if Instant::now() > deadline => {
                child.kill().map_err(describe_error)?;
                child.wait().map_err(describe_error)?;
                return Err(format!(
                    "it did not finish within {} s",
                    SEED_ELAPSED_MAX.as_secs()
                ));
            }
            None => thread::sleep(Duration::from_millis(20)),
        }
    }
    let output = reader.join().unwrap_or_default();
    let outcome = std::fs::read(&outcome_file)
        .map_err(describe_error)
        .and_then(|outcome| serde_json::from_slice(&outcome).map_err(|error| error.to_string()));
    // The file was needed only to pass the outcome to this process.
    let _ = std::fs::remove_file(&outcome_file);
    match outcome {
        Ok(outcome) => Ok((outcome, output)),
        Err(reason) => Err(format!("it reported no outcome ({reason})\n{output}")),
    }
}

fn print_totals(totals: &Totals, elapsed: Duration) {
    println!(
        "{} passed, {} inconclusive {:?}, {} failed {:?}; {} operations acknowledged, {} unknown",
        totals.passed,
        totals.inconclusive.len(),
        totals.inconclusive,
        totals.failed.len(),
        totals.failed,
        totals.coverage.acknowledged,
        totals.coverage.unknown,
    );
    println!("{}", totals.coverage.excused_shares());
    let real_seconds = elapsed.as_secs_f64();
    println!(
        "{:.0} simulated seconds in {real_seconds:.0} s: {:.1} cluster seconds, {:.1} node seconds per second",
        totals.simulated_ms as f64 / 1e3,
        totals.simulated_ms as f64 / 1e3 / real_seconds,
        totals.node_ms as f64 / 1e3 / real_seconds,
    );
    println!("faults by number: {}", format_counts(&totals.faults));
    println!("elections: {}", format_counts(&totals.transitions));
    println!("{}", totals.coverage.availability);
}

fn format_counts(counts: &BTreeMap<impl Display, u64>) -> String {
    let counts: Vec<_> = counts
        .iter()
        .map(|(key, times)| format!("{key}: {times}"))
        .collect();
    counts.join(", ")
}
