//! Compares beanstalkd in three configurations with a Trellis cluster under the same loads, in one
//! table per load.

use super::options::Report;
use super::options::SideBySideArgs;
use crate::measurement::{RunResult, median_by, report_failures};
use crate::plan::{Load, Mix, Plan};
use crate::servers::{Server, WorkDir};
use crate::{disk, drive, order, table};

/// A load, and the name under which it is reported.
struct Scenario {
    name: &'static str,
    mix: Mix,
    connections: usize,
    depth: usize,
    /// The operations per second of an open loop, or `None` for a closed loop.
    rate: Option<f64>,
}

const SCENARIOS: &[Scenario] = &[
    Scenario {
        name: "puts, 256 connections",
        mix: Mix::Put,
        connections: 256,
        depth: 1,
        rate: None,
    },
    Scenario {
        name: "puts, 1 connection",
        mix: Mix::Put,
        connections: 1,
        depth: 1,
        rate: None,
    },
    Scenario {
        name: "puts, 4 connections, 64 in flight each",
        mix: Mix::Put,
        connections: 4,
        depth: 64,
        rate: None,
    },
    Scenario {
        name: "puts, 64 connections, 1,000/s",
        mix: Mix::Put,
        connections: 64,
        depth: 16,
        rate: Some(1000.0),
    },
    Scenario {
        name: "cycles, 64 connections",
        mix: Mix::Cycle,
        connections: 64,
        depth: 1,
        rate: None,
    },
    Scenario {
        name: "delivery to a waiting worker, 16 pairs",
        mix: Mix::Delivery,
        connections: 16,
        depth: 1,
        rate: None,
    },
    Scenario {
        name: "delivery to a waiting worker, 1 pair",
        mix: Mix::Delivery,
        connections: 1,
        depth: 1,
        rate: None,
    },
];

/// The servers that are compared, in the order in which [`measure`] starts them.
const SERVER_NAMES: &[&str] = &[
    "beanstalkd, no log",
    "beanstalkd -b",
    "beanstalkd -b -f0",
    "trellis",
];
/// `NO_LOG` and `SYNCED` are the indexes of the two baselines in [`SERVER_NAMES`].
const NO_LOG: usize = 0;
const SYNCED: usize = 2;

/// Measures every server in each selected scenario, and prints one table per scenario. Returns
/// false if an operation failed.
pub(super) fn run(
    args: &SideBySideArgs,
    work_dir: &WorkDir,
    report: &mut Report,
) -> anyhow::Result<bool> {
    let comparison = &args.comparison;
    println!(
        "data in {}, where writing and syncing 4 KiB takes {} (median); {} cores; {}-byte bodies; \
         {} rounds of {} s, each server in turn",
        comparison.data_dir.display(),
        table::format_micros(disk::probe(&comparison.data_dir)?.p50_us),
        std::thread::available_parallelism()?,
        comparison.body_bytes,
        comparison.rounds,
        comparison.seconds,
    );
    println!(
        "sync: beanstalkd without a log keeps jobs in memory; -b syncs every 50 ms; -b -f0 before it replies; \
         trellis has {} nodes and replies when a majority has synced\n",
        comparison.nodes
    );

    let mut all_succeeded = true;
    for scenario in SCENARIOS.iter().filter(|item| args.selects(item.name)) {
        let rounds = measure(args, scenario, work_dir, &mut all_succeeded)?;
        print_scenario(scenario, &rounds);
        let by_server = SERVER_NAMES
            .iter()
            .map(|name| (*name).to_owned())
            .zip(rounds.iter().map(serde_json::to_value));
        let by_server: Result<serde_json::Map<_, _>, _> = by_server
            .map(|(name, value)| value.map(|item| (name, item)))
            .collect();
        report.insert(scenario.name.to_owned(), by_server?.into());
    }
    Ok(all_succeeded)
}

/// Runs all rounds of one scenario and returns the results per server. It starts new servers, so
/// that jobs from an earlier scenario cannot affect this one.
fn measure(
    args: &SideBySideArgs,
    scenario: &Scenario,
    work_dir: &WorkDir,
    all_succeeded: &mut bool,
) -> anyhow::Result<Vec<Vec<RunResult>>> {
    let comparison = &args.comparison;
    let beanstalkd = |name: &str, flags: &[&str]| {
        Server::beanstalkd(&args.beanstalkd, flags, &work_dir.launcher(name)?)
    };
    let servers = [
        beanstalkd("beanstalkd", &[])?,
        beanstalkd("beanstalkd-b", &["-b"])?,
        beanstalkd("beanstalkd-f0", &["-b", "-f0"])?,
        Server::trellis(
            &comparison.trellis,
            comparison.nodes,
            &work_dir.launcher("trellis")?,
        )?,
    ];

    let load = Load {
        rate: scenario.rate,
        ..comparison.load(scenario.mix, scenario.connections, scenario.depth)
    };
    let mut rounds = vec![Vec::new(); servers.len()];
    for round in 0..comparison.rounds.max(1) {
        for index in order::indexes(round, servers.len()) {
            let server = &servers[index];
            let result = drive::run(&Plan::new(&server.targets, &load, &server.pids())?)?;
            *all_succeeded &= report_failures(&result);
            rounds[index].push(result);
        }
    }
    Ok(rounds)
}

fn print_scenario(scenario: &Scenario, rounds: &[Vec<RunResult>]) {
    let per_second = |index: usize| median_by(&rounds[index], |round| round.per_second);
    let rows = SERVER_NAMES.iter().enumerate().map(|(index, name)| {
        let results = &rounds[index];
        let mut row = vec![(*name).to_owned()];
        row.extend(table::median_cells(results));
        for baseline in [NO_LOG, SYNCED] {
            // In an open loop the rate is given, so a ratio of rates means nothing. The servers
            // differ in latency instead.
            row.push(match scenario.rate {
                None => format!("{:.2}", per_second(index) / per_second(baseline)),
                Some(_) => String::new(),
            });
        }
        let put = |round: &RunResult| round.latency.get("put").map_or(f64::NAN, |put| put.p50_us);
        row.push(table::format_micros(median_by(results, put)));
        let server_cores = median_by(results, |round| round.server_cpu_cores.unwrap_or(f64::NAN));
        row.push(format!("{server_cores:.2}"));
        let busiest_thread =
            |round: &RunResult| round.own_cpu_by_thread.iter().copied().fold(0.0, f64::max);
        row.push(format!(
            "{:.0} %",
            100.0 * median_by(results, busiest_thread)
        ));
        row.push(format!(
            "{:.1}",
            median_by(results, |round| round.load_average)
        ));
        row
    });
    println!("{}", scenario.name);
    let header = [
        "",
        "per second",
        "p50",
        "p99",
        "p99.9",
        "× no log",
        "× -f0",
        "put p50",
        "server cores",
        "bench thread",
        "load",
    ];
    println!("{}", table::format_table(&header, rows));
}
