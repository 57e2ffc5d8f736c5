//! The framework table: what each [`Pattern`] costs on Trellis, and its rate relative to
//! `beanstalkd -b -f0`.
//!
//! Workers consume a tube that is filled beforehand, so a run has a fixed number of operations
//! instead of a fixed duration. The rate of the previous run determines that number.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use anyhow::Context;
use serde::Serialize;

use super::deployment::Deployment;
use super::options::Report;
use super::options::SideBySideArgs;
use super::pairs::Pairs;
use super::patterns::{BODY_BYTES, FrameworkClient, Pattern};
use crate::servers::{Server, WorkDir, read_metric};
use crate::{parallel, table};

pub(super) const DEFAULT_SECONDS: f64 = 1.0;
const PATTERNS: [Pattern; 6] = [
    Pattern::Producer,
    Pattern::WebRequest,
    Pattern::PlainWorker,
    Pattern::Laravel,
    Pattern::LaravelThreeQueues,
    Pattern::LaravelIdle,
];
const CLIENT_COUNTS: [usize; 2] = [1, 8];
/// The number of operations over which log entries and read indexes are counted.
const COUNTED_OPERATIONS: usize = 100;
/// The operations per client in the unmeasured run that provides the first estimate of a rate.
const CALIBRATION_OPERATIONS: usize = 20;
/// Limits that run with many clients, because beanstalkd syncs their jobs one at a time.
const CALIBRATION_OPERATIONS_MAX: usize = 256;
/// The pause before metrics are read. A close has no reply, so its entry may be committed after the
/// operation ends.
const SETTLE_TIME: Duration = Duration::from_millis(200);

const HEADER: [&str; 8] = [
    "Pattern",
    "Commands",
    "Log entries",
    "Read indexes",
    "1 client, per second",
    "× -f0 (range)",
    "8 clients, per second",
    "× -f0 (range)",
];

/// The averages per operation of a single client.
#[derive(Debug, Serialize)]
struct Counts {
    commands: f64,
    log_entries: f64,
    /// `None` if the binary does not count them.
    read_indexes: Option<f64>,
}

#[derive(Debug, Serialize)]
struct Row {
    counts: Counts,
    /// The operations per second of Trellis and of beanstalkd, by the number of clients.
    per_second: BTreeMap<usize, Pairs<f64>>,
}

/// Measures the selected patterns and prints the table. A failed operation is an error.
pub(super) fn run(
    args: &SideBySideArgs,
    work_dir: &WorkDir,
    report: &mut Report,
) -> anyhow::Result<()> {
    let seconds = args.pair_seconds.unwrap_or(DEFAULT_SECONDS);
    println!(
        "frameworks: clients on a follower, a blocked worker on every node, {BODY_BYTES}-byte bodies; counts per \
         operation of one client; medians of {} pairs of about {seconds} s, relative to beanstalkd -b -f0",
        args.pairs
    );
    let (mut cells, mut rows) = (Vec::new(), BTreeMap::new());
    for pattern in PATTERNS {
        if args.selects(pattern.name()) {
            let row = measure(pattern, seconds, args, work_dir).context(pattern.name())?;
            cells.push(format_row(pattern, &row));
            rows.insert(pattern.name(), row);
        }
    }
    println!("{}", table::format_table(&HEADER, cells.into_iter()));
    report.insert("frameworks".to_owned(), serde_json::to_value(rows)?);
    Ok(())
}

/// Measures one pattern on new servers, so that the jobs and tubes of an earlier pattern cannot
/// affect it.
fn measure(
    pattern: Pattern,
    seconds: f64,
    args: &SideBySideArgs,
    work_dir: &WorkDir,
) -> anyhow::Result<Row> {
    let comparison = &args.comparison;
    let launcher = work_dir.launcher("beanstalkd-f0")?;
    let beanstalkd = Deployment::new(Server::beanstalkd(
        &args.beanstalkd,
        &["-b", "-f0"],
        &launcher,
    )?)?;
    let launcher = work_dir.launcher("trellis")?;
    let trellis = Deployment::new(Server::trellis(
        &comparison.trellis,
        comparison.nodes,
        &launcher,
    )?)?;

    let counts = count(pattern, &trellis)?;
    let mut per_second = BTreeMap::new();
    for clients in CLIENT_COUNTS {
        let runner = || Runner::new(pattern, clients, seconds);
        let (mut subject, mut baseline) = (runner(), runner());
        let pairs = Pairs::measure(
            args.pairs,
            || subject.measure_rate(trellis.roles()?.follower()),
            || baseline.measure_rate(&beanstalkd.server.targets[0]),
        )?;
        per_second.insert(clients, pairs);
    }
    Ok(Row { counts, per_second })
}

/// Counts with a single client, because concurrent commands share entries and read indexes.
fn count(pattern: Pattern, trellis: &Deployment) -> anyhow::Result<Counts> {
    let roles = trellis.roles()?;
    let read_counters = || {
        std::thread::sleep(SETTLE_TIME);
        let commit_index = read_metric(&roles.leader, "trellis_raft_commit_index")?;
        let read_indexes = read_metric(roles.follower(), "trellis_read_index_requests_total")?;
        anyhow::Ok((
            commit_index.context("the leader reports no commit index")?,
            read_indexes,
        ))
    };
    // The client stays connected until the counters have been read, because its close may cost an
    // entry.
    let mut clients = pattern.prepare(roles.follower(), 1, COUNTED_OPERATIONS)?;
    let (entries_before, reads_before) = read_counters()?;
    let commands = run_operations(&mut clients, COUNTED_OPERATIONS)?;
    let (entries, reads) = read_counters()?;
    let per_operation = |total: f64| total / COUNTED_OPERATIONS as f64;
    Ok(Counts {
        commands: per_operation(commands as f64),
        log_entries: per_operation(entries - entries_before),
        read_indexes: reads.map(|reads| per_operation(reads - reads_before.unwrap_or(0.0))),
    })
}

/// Runs one pattern repeatedly on one server, for about `seconds` each time.
pub(super) struct Runner {
    pattern: Pattern,
    clients: usize,
    seconds: f64,
    last_rate: Option<f64>,
}

impl Runner {
    pub(super) fn new(pattern: Pattern, clients: usize, seconds: f64) -> Self {
        Self {
            pattern,
            clients,
            seconds,
            last_rate: None,
        }
    }

    /// Returns the operations per second of one run.
    pub(super) fn measure_rate(&mut self, target: &str) -> anyhow::Result<f64> {
        let estimate = match self.last_rate {
            Some(rate) => rate,
            None => self.run(
                target,
                CALIBRATION_OPERATIONS_MAX.min(CALIBRATION_OPERATIONS * self.clients),
            )?,
        };
        let rate = self.run(target, self.clients.max((estimate * self.seconds) as usize))?;
        self.last_rate = Some(rate);
        Ok(rate)
    }

    fn run(&self, target: &str, operations: usize) -> anyhow::Result<f64> {
        let mut clients = self.pattern.prepare(target, self.clients, operations)?;
        let start = Instant::now();
        run_operations(&mut clients, operations)?;
        Ok(operations as f64 / start.elapsed().as_secs_f64())
    }
}

/// Performs a total of `operations` operations with one thread per client, and returns the number
/// of commands sent.
fn run_operations(clients: &mut [FrameworkClient], operations: usize) -> anyhow::Result<usize> {
    // With a shared counter, all clients stay busy until the end.
    let started = AtomicUsize::new(0);
    let run_client = |client: &mut FrameworkClient| {
        let mut commands = 0;
        while started.fetch_add(1, Ordering::Relaxed) < operations {
            commands += client.run_operation()?;
        }
        anyhow::Ok(commands)
    };
    Ok(parallel::map(clients, run_client)?.iter().sum())
}

fn format_row(pattern: Pattern, row: &Row) -> Vec<String> {
    let counts = &row.counts;
    let mut cells = vec![
        pattern.name().to_owned(),
        format!("{:.0}", counts.commands),
        format!("{:.2}", counts.log_entries),
        counts
            .read_indexes
            .map_or_else(|| "-".to_owned(), |reads| format!("{reads:.2}")),
    ];
    for pairs in row.per_second.values() {
        let [trellis, _] = pairs.medians(|rate| *rate);
        cells.extend([format!("{trellis:.0}"), pairs.format_ratio(|rate| *rate)]);
    }
    cells
}
