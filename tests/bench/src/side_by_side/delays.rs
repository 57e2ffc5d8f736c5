//! The table for a typical deployment: the rate of each [`Pattern`] with a network between all
//! processes and with slower disks, relative to `beanstalkd -b -f0` and to another build.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::Context;
use serde::Serialize;
use trellis_wire::beanstalk::Request;

use super::deployment::Deployment;
use super::frameworks::Runner;
use super::options::{Report, SideBySideArgs};
use super::pairs::Pairs;
use super::patterns::{BODY_BYTES, PUT, Pattern};
use crate::client::Client;
use crate::measurement::median;
use crate::servers::{Launcher, Relay, Server, WorkDir};
use crate::{order, table};

/// Typical of the zones of one cloud region, and of their network volumes.
pub(super) const ROUND_TRIP: Duration = Duration::from_millis(1);
const SYNC: Duration = Duration::from_millis(2);
/// Short, because there are 375 runs with a baseline.
const DEFAULT_SECONDS: f64 = 0.7;
const CLIENT_COUNTS: [usize; 3] = [1, 8, 64];
const PATTERNS: [Pattern; 5] = [
    Pattern::Producer,
    Pattern::PlainWorker,
    Pattern::Laravel,
    Pattern::LaravelThreeQueues,
    Pattern::EmptyPoll,
];
const HEADER: [&str; 7] = [
    "Pattern",
    "Clients",
    "Per second",
    "× -f0 (range)",
    "× baseline (range)",
    "On loopback, per second",
    "× baseline (range)",
];

/// The operations per second of Trellis, paired with those of each other server.
#[derive(Debug, Default, Serialize)]
struct Row {
    pattern: &'static str,
    clients: usize,
    beanstalkd: Pairs<f64>,
    baseline: Pairs<f64>,
    baseline_on_loopback: Pairs<f64>,
}

/// Measures the selected patterns and prints the table. A failed operation is an error.
pub(super) fn run(
    args: &SideBySideArgs,
    work_dir: &WorkDir,
    report: &mut Report,
) -> anyhow::Result<()> {
    let seconds = args.pair_seconds.unwrap_or(DEFAULT_SECONDS);
    let [round_trip, sync] = measure_delays(args, work_dir)?.map(table::format_micros);
    println!(
        "delays: round trips of {ROUND_TRIP:?} between all processes (measured: {round_trip}) and syncs of {SYNC:?} \
         (measured: {sync}); clients on a follower, a blocked worker on every node, {BODY_BYTES}-byte bodies; \
         medians of {} pairs of about {seconds} s, relative to beanstalkd -b -f0 with the same delays",
        args.pairs
    );
    let mut rows = Vec::new();
    for pattern in PATTERNS {
        if args.selects(pattern.name()) {
            rows.extend(measure(pattern, seconds, args, work_dir).context(pattern.name())?);
        }
    }
    let columns = if args.baseline.is_some() { 7 } else { 4 };
    let cells = rows.iter().map(format_row);
    println!("{}", table::format_table(&HEADER[..columns], cells));
    report.insert("delays".to_owned(), serde_json::to_value(rows)?);
    Ok(())
}

/// Returns the median microseconds of a command that needs only a round trip through the relay, and
/// of one that bypasses the relay and needs a sync.
pub(super) fn measure_delays(
    args: &SideBySideArgs,
    work_dir: &WorkDir,
) -> anyhow::Result<[f64; 2]> {
    let beanstalkd = start_beanstalkd(args, work_dir)?;
    let relay = Relay::start(&beanstalkd.server.targets, ROUND_TRIP)?;
    let time = |target: &str, request: Request| {
        let mut client = Client::open(target)?;
        let samples = (0..200).map(|_| {
            let start = Instant::now();
            client.round_trip(request.clone())?;
            Ok(start.elapsed().as_secs_f64() * 1e6)
        });
        samples.collect::<anyhow::Result<_>>().map(median)
    };
    Ok([
        time(&relay.addresses[0], Request::ListTubeUsed)?,
        time(&beanstalkd.server.targets[0], PUT)?,
    ])
}

/// Measures one pattern on new servers, so that the jobs of an earlier pattern cannot affect it.
fn measure(
    pattern: Pattern,
    seconds: f64,
    args: &SideBySideArgs,
    work_dir: &WorkDir,
) -> anyhow::Result<Vec<Row>> {
    let (program, nodes) = (&args.comparison.trellis, args.comparison.nodes);
    let mut rows = CLIENT_COUNTS.map(|clients| Row {
        pattern: pattern.name(),
        clients,
        ..Row::default()
    });

    let with_delays =
        |name: &str, program: &Path| start_trellis(program, nodes, None, work_dir.launcher(name)?);
    let beanstalkd = start_beanstalkd(args, work_dir)?;
    let trellis = with_delays("trellis", program)?;
    let baseline = args.baseline.as_deref();
    let other_build = baseline.map(|program| with_delays("baseline", program));
    let other_build = other_build.transpose()?;
    for row in &mut rows {
        let mut runners = [(); 3].map(|()| Runner::new(pattern, row.clients, seconds));
        let mut run = |runner: usize, target: &String| {
            let relay = Relay::start(std::slice::from_ref(target), ROUND_TRIP)?;
            runners[runner].measure_rate(&relay.addresses[0])
        };
        // Trellis runs between the two others, so that each of its runs belongs to two pairs.
        for round in 0..args.pairs.get() {
            let mut rates = [0.0; 3];
            for index in order::indexes(round, rates.len()) {
                rates[index] = match (index, &other_build) {
                    (0, _) => run(index, &beanstalkd.server.targets[0])?,
                    (1, _) => run(index, trellis.roles()?.follower())?,
                    (_, Some(other_build)) => run(index, other_build.roles()?.follower())?,
                    (_, None) => continue,
                };
            }
            let [beanstalkd_rate, rate, other_rate] = rates;
            row.beanstalkd.push(rate, beanstalkd_rate);
            if other_build.is_some() {
                row.baseline.push(rate, other_rate);
            }
        }
    }
    drop((beanstalkd, trellis, other_build));

    if let Some(baseline) = baseline {
        let on_loopback = |name: &str, program: &Path| {
            Deployment::new(Server::trellis(program, nodes, &work_dir.launcher(name)?)?)
        };
        let trellis = on_loopback("trellis", program)?;
        let other_build = on_loopback("baseline", baseline)?;
        for row in &mut rows {
            let [mut subject, mut other] =
                [(); 2].map(|()| Runner::new(pattern, row.clients, seconds));
            row.baseline_on_loopback = Pairs::measure(
                args.pairs,
                || subject.measure_rate(trellis.roles()?.follower()),
                || other.measure_rate(other_build.roles()?.follower()),
            )?;
        }
    }
    Ok(rows.into())
}

/// Starts a cluster with slow syncs and with delays between its nodes. Clients need their own
/// [`Relay`].
pub(super) fn start_trellis(
    program: &Path,
    nodes: u16,
    tls_dir: Option<&Path>,
    launcher: Launcher,
) -> anyhow::Result<Deployment> {
    let launcher = launcher.with_slow_syncs(SYNC)?;
    let server = Server::trellis_apart(program, nodes, ROUND_TRIP, tls_dir, &launcher)?;
    server.check_slow_syncs()?;
    Deployment::new(server)
}

fn start_beanstalkd(args: &SideBySideArgs, work_dir: &WorkDir) -> anyhow::Result<Deployment> {
    let launcher = work_dir.launcher("beanstalkd-f0")?.with_slow_syncs(SYNC)?;
    let server = Server::beanstalkd(&args.beanstalkd, &["-b", "-f0"], &launcher)?;
    server.check_slow_syncs()?;
    Deployment::new(server)
}

fn format_row(row: &Row) -> Vec<String> {
    let rate = |pairs: &Pairs<f64>| format!("{:.0}", pairs.medians(|rate| *rate)[0]);
    let ratio = |pairs: &Pairs<f64>| pairs.format_ratio(|rate| *rate);
    vec![
        row.pattern.to_owned(),
        row.clients.to_string(),
        rate(&row.beanstalkd),
        ratio(&row.beanstalkd),
        ratio(&row.baseline),
        rate(&row.baseline_on_loopback),
        ratio(&row.baseline_on_loopback),
    ]
}
