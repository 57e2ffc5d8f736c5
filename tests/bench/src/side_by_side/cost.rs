//! Compares the CPU time, thread sleeps and throughput of two Trellis clusters: two builds, or one
//! build with two runtime sizes. CPU time and sleeps are the totals of all nodes.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use serde::Serialize;

use super::deployment::Deployment;
use super::options::Report;
use super::options::SideBySideArgs;
use super::pairs::Pairs;
use crate::drive::Protocol;
use crate::measurement::report_failures;
use crate::plan::{Load, Mix, Plan};
use crate::servers::{Server, WorkDir, api_address};
use crate::thread_usage::ThreadUsage;
use crate::{drive, table};

pub(super) const DEFAULT_SECONDS: f64 = 1.5;
/// The length of a run's warm-up, relative to its measured period.
pub(super) const WARM_UP_FRACTION: f64 = 0.2;
/// The environment variable that sets the size of a node's second runtime, which serves HTTP, SQS
/// and webhooks.
const WORKERS_VARIABLE: &str = "TOKIO_WORKER_THREADS";
/// A large server gives half of its cores to the second runtime.
const EIGHT_CORE_WORKERS: usize = 4;
/// Without a second runtime, the worker that runs consensus does everything. This is the default
/// only on up to two cores, so it is set explicitly.
const NO_SECOND_RUNTIME: usize = 0;

#[derive(Clone, Copy, Debug)]
enum Workload {
    /// No requests. An operation is one second.
    Idle,
    /// One put at a time, at the leader.
    LeaderPuts,
    /// A closed loop over this many connections. They are spread over all nodes, starting with the
    /// followers.
    Connections(Mix, usize),
    /// Like [`Self::Connections`], with sends over the HTTP API. Only these requests pass between
    /// the two runtimes.
    HttpSends(usize),
}

type Row = (&'static str, Workload);

const FOLLOWER_PUTS: Row = (
    "Sequential puts at a follower",
    Workload::Connections(Mix::Put, 1),
);

const BUILD_ROWS: [Row; 5] = [
    FOLLOWER_PUTS,
    ("Sequential puts at the leader", Workload::LeaderPuts),
    ("Idle, per second", Workload::Idle),
    (
        "Puts, 256 connections",
        Workload::Connections(Mix::Put, 256),
    ),
    (
        "Cycles, 256 connections",
        Workload::Connections(Mix::Cycle, 256),
    ),
];

const RUNTIME_ROWS: [Row; 4] = [
    FOLLOWER_PUTS,
    (
        "Cycles, 16 connections",
        Workload::Connections(Mix::Cycle, 16),
    ),
    (
        "Cycles, 64 connections",
        Workload::Connections(Mix::Cycle, 64),
    ),
    ("HTTP sends, 64 connections", Workload::HttpSends(64)),
];

const HEADER: [&str; 8] = [
    "Workload",
    "CPU",
    "Ratio (range)",
    "Thread sleeps",
    "Ratio (range)",
    "Per second",
    "Ratio (range)",
    "Threads per node",
];

/// One side of a comparison.
struct Variant<'a> {
    program: &'a Path,
    /// The value of [`WORKERS_VARIABLE`], or `None` for the node's default.
    workers: Option<usize>,
}

/// The result of one run. CPU time and sleeps are per operation.
#[derive(Debug, Serialize)]
pub(super) struct Sample {
    pub(super) cpu_us: f64,
    sleeps: f64,
    pub(super) operations: u64,
    pub(super) per_second: f64,
    /// It shows whether the binary follows [`WORKERS_VARIABLE`].
    threads_per_node: f64,
}

/// Compares the binary under test with the one that `--baseline` names.
pub(super) fn compare_builds(
    args: &SideBySideArgs,
    work_dir: &WorkDir,
    report: &mut Report,
) -> anyhow::Result<()> {
    let subject = &args.comparison.trellis;
    let baseline = args
        .baseline
        .as_ref()
        .context("this table needs --baseline")?;
    println!("baseline: {} / {}", subject.display(), baseline.display());
    let variants = [subject, baseline].map(|program| Variant {
        program,
        workers: None,
    });
    let results = compare(&BUILD_ROWS, &variants, args, work_dir)?;
    report.insert("baseline".to_owned(), results);
    Ok(())
}

/// Compares the binary under test on the runtime of an eight-core server with the same binary on
/// one worker.
pub(super) fn compare_runtimes(
    args: &SideBySideArgs,
    work_dir: &WorkDir,
    report: &mut Report,
) -> anyhow::Result<()> {
    println!(
        "runtime: {WORKERS_VARIABLE}={EIGHT_CORE_WORKERS}, as on an eight-core server / \
         {WORKERS_VARIABLE}={NO_SECOND_RUNTIME}, one worker for everything"
    );
    let variants = [EIGHT_CORE_WORKERS, NO_SECOND_RUNTIME].map(|workers| Variant {
        program: &args.comparison.trellis,
        workers: Some(workers),
    });
    let results = compare(&RUNTIME_ROWS, &variants, args, work_dir)?;
    report.insert("runtime".to_owned(), results);
    Ok(())
}

/// Measures the selected rows, prints their table, and returns all samples. A failed operation is
/// an error.
fn compare(
    rows: &[Row],
    [subject, baseline]: &[Variant; 2],
    args: &SideBySideArgs,
    work_dir: &WorkDir,
) -> anyhow::Result<serde_json::Value> {
    let seconds = args.pair_seconds.unwrap_or(DEFAULT_SECONDS);
    println!(
        "CPU time and thread sleeps per operation on all nodes, each with a blocked worker; \
         medians of {} pairs of {seconds} s",
        args.pairs
    );
    let (mut cells, mut results) = (Vec::new(), BTreeMap::new());
    for &(name, workload) in rows.iter().filter(|(name, _)| args.selects(name)) {
        // Each row has new clusters, so that the jobs of an earlier row cannot affect it.
        let baseline = baseline.start("trellis-baseline", args, work_dir)?;
        let subject = subject.start("trellis", args, work_dir)?;
        let pairs = Pairs::measure(
            args.pairs,
            || workload.measure(&subject, seconds, args),
            || workload.measure(&baseline, seconds, args),
        )
        .context(name)?;
        cells.push(format_row(name, workload, &pairs));
        results.insert(name, pairs);
    }
    println!("{}", table::format_table(&HEADER, cells.into_iter()));
    Ok(serde_json::to_value(results)?)
}

impl Variant<'_> {
    fn start(
        &self,
        name: &str,
        args: &SideBySideArgs,
        work_dir: &WorkDir,
    ) -> anyhow::Result<Deployment> {
        let mut launcher = work_dir.launcher(name)?;
        if let Some(workers) = self.workers {
            launcher
                .environment
                .push((WORKERS_VARIABLE, workers.to_string()));
        }
        Deployment::new(Server::trellis(
            self.program,
            args.comparison.nodes,
            &launcher,
        )?)
    }
}

impl Workload {
    fn measure(
        self,
        cluster: &Deployment,
        seconds: f64,
        args: &SideBySideArgs,
    ) -> anyhow::Result<Sample> {
        let pids = cluster.server.pids();
        // The targets are ordered by role, because the two clusters may have elected different
        // nodes, and a client costs less on the leader.
        let roles = cluster.roles()?;
        let (mut targets, mix, connections) = match self {
            Self::Idle => return measure_idle(&pids, seconds),
            Self::LeaderPuts => (Vec::new(), Mix::Put, 1),
            Self::Connections(mix, connections) => (roles.followers, mix, connections),
            Self::HttpSends(connections) => (roles.followers, Mix::Put, connections),
        };
        targets.push(roles.leader);
        let mut protocol = Protocol::Beanstalk;
        if matches!(self, Self::HttpSends(_)) {
            protocol = Protocol::Http;
            for target in &mut targets {
                *target = api_address(target)?;
            }
        }
        let load = Load {
            protocol,
            warm_up: seconds * WARM_UP_FRACTION,
            seconds,
            ..args.comparison.load(mix, connections, 1)
        };
        measure_load(&targets, &load, &pids)
    }
}

/// Runs `load`, and measures the processes `pids`. A failed operation is an error.
pub(super) fn measure_load(
    targets: &[String],
    load: &Load,
    pids: &[u32],
) -> anyhow::Result<Sample> {
    let result = drive::run(&Plan::new(targets, load, pids)?)?;
    ensure!(report_failures(&result), "operations failed");
    ensure!(
        result.operations > 0,
        "no operation completed in {} s; raise --pair-seconds",
        load.seconds
    );
    let usage = result.server_cpu_cores.zip(result.server_thread_sleeps);
    let (cores, sleeps) = usage.context("can't read the nodes' usage from /proc")?;
    Ok(Sample {
        cpu_us: cores / result.per_second * 1e6,
        sleeps: sleeps as f64 / result.operations as f64,
        operations: result.operations,
        per_second: result.per_second,
        threads_per_node: read_threads(pids)?.thread_count() as f64 / pids.len() as f64,
    })
}

/// Measures the processes `pids` without a load. An operation is one second.
pub(super) fn measure_idle(pids: &[u32], seconds: f64) -> anyhow::Result<Sample> {
    std::thread::sleep(Duration::from_secs_f64(seconds * WARM_UP_FRACTION));
    let (start, before) = (Instant::now(), read_threads(pids)?);
    std::thread::sleep(Duration::from_secs_f64(seconds));
    let (elapsed, after) = (start.elapsed().as_secs_f64(), read_threads(pids)?);
    let usage = after.since(&before);
    Ok(Sample {
        cpu_us: usage.cpu_nanos as f64 / 1e3 / elapsed,
        sleeps: usage.sleeps as f64 / elapsed,
        operations: 0,
        per_second: 0.0,
        threads_per_node: after.thread_count() as f64 / pids.len() as f64,
    })
}

fn read_threads(pids: &[u32]) -> anyhow::Result<ThreadUsage> {
    ThreadUsage::read(pids).context("can't read the nodes' threads from /proc")
}

fn format_row(name: &str, workload: Workload, pairs: &Pairs<Sample>) -> Vec<String> {
    let cells = |metric: fn(&Sample) -> f64, format: fn(f64) -> String| {
        [
            pairs.medians(metric).map(format).join(" / "),
            pairs.format_ratio(metric),
        ]
    };
    let whole = |value: f64| format!("{value:.0}");
    let mut row = vec![name.to_owned()];
    row.extend(cells(|sample| sample.cpu_us, table::format_micros));
    row.extend(cells(
        |sample| sample.sleeps,
        |sleeps| format!("{sleeps:.2}"),
    ));
    row.extend(match workload {
        Workload::Idle => Default::default(),
        _ => cells(|sample| sample.per_second, whole),
    });
    row.push(
        pairs
            .medians(|sample| sample.threads_per_node)
            .map(whole)
            .join(" / "),
    );
    row
}
