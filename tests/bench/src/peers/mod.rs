//! `trellis-bench peers`: compares a Trellis cluster with other queue servers under the same loads.
//! Here a *peer* is such a competing system, not a Raft peer.
//!
//! One peer at a time runs next to Trellis, with their data on the same disk. Each load gets a new
//! Trellis cluster and, unless the peer is slow to start, a new peer. The rounds alternate between
//! the two, so that other activity on the machine affects both alike. The CPU usage of the idle
//! server is reported too.
//!
//! Syncs are counted afterward in separate runs, because `strace` slows a server down.

mod load_spec;
mod peer;
mod peer_server;
mod result;
mod syncs;

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Instant;

use clap::{Args, ValueEnum};

use self::load_spec::LoadSpec;
use self::peer::Peer;
use self::peer_server::PeerServer;
use self::result::{HEADER, PeerResult, table_row};
use crate::comparison::ComparisonArgs;
use crate::measurement::{RunResult, cpu_seconds, report_failures};
use crate::plan::{Load, Plan};
use crate::servers::{Launcher, Server, WorkDir, program_version};
use crate::{disk, drive, machine, order, table};

/// The loads for every peer by default.
const DEFAULT_LOADS: &str = "put:256 cycle:256 put:1:1000";
/// Further default loads, which show the latency of Trellis. They run only with the first
/// installed peer.
const FIRST_PEER_LOADS: &str = "put:1 delivery:1";
/// The connection counts at which `--full` measures puts and cycles.
const CONNECTIONS_FULL: &str = "1 16 64 256 1024";
/// The additional loads of `--full`.
const LOADS_FULL: &str = "put:1:1000 put:16:64 delivery:1 delivery:16";
/// `--full` repeats all its loads with this body size.
const BODY_BYTES_FULL: usize = 8192;
/// If a load generator thread uses at least this fraction of a core, it may be the bottleneck.
const CLIENT_BUSY_CORES: f64 = 0.9;

/// The arguments of `trellis-bench peers`.
#[derive(Debug, Args)]
pub(crate) struct PeersArgs {
    #[command(flatten)]
    comparison: ComparisonArgs,
    /// Systems to compare with, separated by spaces or commas. The default is all of them.
    #[arg(long, default_value = "")]
    peers: String,
    /// Loads in the form mix:connections[:depth[:bytes]], such as `put:256` or `put:64:1:8192`. The
    /// default is the loads with 256 connections and with pipelined puts.
    #[arg(long, default_value = "")]
    loads: String,
    /// Measure puts and cycles at each of these connection counts, instead of --loads.
    #[arg(long, default_value = "")]
    connections: String,
    /// Operations in flight per connection, with --connections.
    #[arg(long, default_value_t = 1)]
    depth: usize,
    /// Measure 1 to 1,024 connections, pipelined puts and deliveries, and repeat them with 8 KiB
    /// bodies. This takes hours.
    #[arg(long)]
    full: bool,
    /// Do not count fsyncs.
    #[arg(long)]
    no_syncs: bool,
}

impl PeersArgs {
    fn peers(&self) -> anyhow::Result<Vec<Peer>> {
        let requested: Vec<&str> = split_list(&self.peers).collect();
        if requested.is_empty() {
            return Ok(Peer::value_variants().to_vec());
        }
        requested
            .into_iter()
            .map(|name| {
                let variants = Peer::value_variants().iter();
                let names: Vec<String> = variants
                    .filter_map(|peer| Some(peer.to_possible_value()?.get_name().to_owned()))
                    .collect();
                Peer::from_str(name, true).map_err(|_| {
                    anyhow::anyhow!("unknown peer '{name}'; the peers are {}", names.join(", "))
                })
            })
            .collect()
    }

    /// Returns the loads for every peer, and those for the first peer only.
    fn load_specs(&self) -> anyhow::Result<(Vec<LoadSpec>, Vec<LoadSpec>)> {
        let by_connections = |list: &str, depth: usize| -> anyhow::Result<Vec<LoadSpec>> {
            let specs_by_mix = ["put", "cycle"].iter().flat_map(|mix| {
                split_list(list).map(move |count| format!("{mix}:{count}:{depth}").parse())
            });
            specs_by_mix.collect()
        };
        if !self.connections.is_empty() {
            return Ok((by_connections(&self.connections, self.depth)?, Vec::new()));
        }
        if !self.loads.is_empty() {
            return Ok((parse_specs(&self.loads)?, Vec::new()));
        }
        if self.full {
            let mut specs = by_connections(CONNECTIONS_FULL, 1)?;
            specs.extend(parse_specs(LOADS_FULL)?);
            let larger = specs.clone().into_iter().map(|spec| LoadSpec {
                body_bytes: Some(BODY_BYTES_FULL),
                ..spec
            });
            specs.extend(larger);
            return Ok((specs, Vec::new()));
        }
        Ok((parse_specs(DEFAULT_LOADS)?, parse_specs(FIRST_PEER_LOADS)?))
    }
}

fn split_list(list: &str) -> impl Iterator<Item = &str> {
    list.split([' ', ',']).filter(|item| !item.is_empty())
}

fn parse_specs(list: &str) -> anyhow::Result<Vec<LoadSpec>> {
    split_list(list).map(str::parse).collect()
}

/// Measures each selected, installed peer under the loads that it supports, and prints the table.
///
/// A failed measurement does not stop the others. Returns false if an operation failed or a
/// measurement is missing.
pub(crate) fn run(args: &PeersArgs) -> anyhow::Result<bool> {
    let start = Instant::now();
    let comparison = &args.comparison;
    let (specs, first_peer_specs) = args.load_specs()?;
    let peers = args.peers()?;
    let no_syncs_reason = if args.no_syncs {
        Some("disabled by --no-syncs".to_owned())
    } else {
        syncs::unavailable_reason()
    };
    let work_dir = WorkDir::new(&comparison.data_dir)?;

    println!("{}", machine::describe(&comparison.data_dir));
    println!(
        "{}-byte bodies; {} rounds of {} s after {} s of warm-up, in turn; the client has {} thread(s)",
        comparison.body_bytes,
        comparison.rounds,
        comparison.seconds,
        comparison.warm_up,
        comparison.threads
    );
    if let Some(reason) = &no_syncs_reason {
        println!("fsyncs are not counted: {reason}");
    }
    println!(
        "- Trellis: {} nodes, defaults: a majority has synced; {}",
        comparison.nodes,
        program_version(&comparison.trellis, "--version")
            .unwrap_or_else(|| "of unknown version".to_owned())
    );

    let mut bench = Bench {
        comparison,
        work_dir: &work_dir,
        count_syncs: no_syncs_reason.is_none(),
        trellis_syncs_cache: BTreeMap::new(),
        results: Vec::new(),
        missing: Vec::new(),
    };
    let mut is_first = true;
    for peer in peers {
        if peer.program().is_none() {
            println!("- {}: skipped, not installed", peer.title());
            continue;
        }
        println!(
            "- {}: {}; {}",
            peer.title(),
            peer.version(),
            peer.settings()
        );
        let extra = if is_first {
            first_peer_specs.as_slice()
        } else {
            &[]
        };
        is_first = false;
        let all = specs.iter().chain(extra).copied();
        let supported: Vec<LoadSpec> = all.filter(|spec| spec.is_supported_by(peer)).collect();
        bench.measure(peer, &supported);
    }

    let (all, missing) = (bench.results, bench.missing);
    print_table(&specs, &first_peer_specs, &all);
    for line in busy_client_warnings(&all).iter().chain(&missing) {
        println!("{line}");
    }
    println!(
        "{} loads measured, {} of them without a failed operation; {} not measured; {:.0} min",
        all.len(),
        all.iter().filter(|result| result.succeeded()).count(),
        missing.len(),
        start.elapsed().as_secs_f64() / 60.0
    );
    comparison.write_json(&all)?;
    Ok(missing.is_empty() && all.iter().all(PeerResult::succeeded))
}

/// Prints a result as soon as it is available, to show progress.
fn print_progress(result: &PeerResult) {
    let ratio = result
        .ratio()
        .map_or_else(|| "no ratio".to_owned(), |value| format!("{value:.2}"));
    println!(
        "  {}: Trellis is {ratio} × {}; while idle, they used {:.2} and {:.2} cores",
        result.spec,
        result.peer.title(),
        result.idle_trellis_cores,
        result.idle_peer_cores
    );
}

fn print_table(specs: &[LoadSpec], first_peer_specs: &[LoadSpec], results: &[PeerResult]) {
    let rows = specs.iter().chain(first_peer_specs).flat_map(|spec| {
        let matching = results.iter().filter(move |result| result.spec == *spec);
        matching.flat_map(|result| {
            let ratio = (result.ratio()).map_or_else(String::new, |ratio| format!("{ratio:.2} ×"));
            [
                table_row(
                    result,
                    result.peer.title(),
                    &result.peer_rounds,
                    result.peer_syncs,
                    String::new(),
                ),
                table_row(
                    result,
                    "trellis",
                    &result.trellis_rounds,
                    result.trellis_syncs,
                    ratio,
                ),
            ]
        })
    });
    println!("\n{}", table::format_table(HEADER, rows));
}

/// Returns a warning for each measurement in which the load generator may have been the bottleneck.
fn busy_client_warnings(results: &[PeerResult]) -> Vec<String> {
    let sides = results.iter().flat_map(|result| {
        let peer_side = (result.peer.title(), &result.peer_rounds);
        [peer_side, ("trellis", &result.trellis_rounds)]
            .map(|(name, rounds)| (result, name, rounds))
    });
    sides
        .map(|(result, name, rounds)| (result, name, result::client_cpu_cores(rounds)))
        .filter(|(.., share)| *share >= CLIENT_BUSY_CORES)
        .map(|(result, name, share)| {
            format!(
                "client thread busy for {:.0} % of {}, {name} compared with {}: the client may be the bottleneck",
                100.0 * share,
                result.spec,
                result.peer.title()
            )
        })
        .collect()
}

/// The state of one `trellis-bench peers` invocation.
struct Bench<'a> {
    comparison: &'a ComparisonArgs,
    work_dir: &'a WorkDir,
    count_syncs: bool,
    /// Trellis's syncs per 1,000 operations, by the text of the load.
    trellis_syncs_cache: BTreeMap<String, f64>,
    results: Vec<PeerResult>,
    /// A line for each measurement that was attempted and returned an error, with the reason.
    missing: Vec<String>,
}

impl Bench<'_> {
    /// Measures `peer` and Trellis under each of `specs`. Then counts their syncs, if that is
    /// enabled.
    fn measure(&mut self, peer: Peer, specs: &[LoadSpec]) {
        let first_result = self.results.len();
        let mut peer_server = PeerServer::new(peer, self.work_dir, false);
        for spec in specs {
            let succeeded = match self.measure_load(&mut peer_server, *spec) {
                Ok(result) => {
                    print_progress(&result);
                    let succeeded = result.succeeded();
                    self.results.push(result);
                    succeeded
                }
                Err(error) => {
                    self.report_missing(format!("{spec} of {}: {error:#}", peer.title()));
                    false
                }
            };
            peer_server.on_load_finished(succeeded);
        }
        drop(peer_server);
        if !self.count_syncs {
            return;
        }

        let mut peer_server = PeerServer::new(peer, self.work_dir, true);
        for index in first_result..self.results.len() {
            let spec = self.results[index].spec;
            let load = spec.load(Some(peer), self.comparison);
            let peer_syncs = peer_server
                .get_or_start()
                .and_then(|(server, launcher)| measure_syncs(server, load, launcher));
            peer_server.on_load_finished(peer_syncs.is_ok());
            let trellis_syncs = self.trellis_syncs(spec);
            for (name, syncs_result) in [(peer.title(), &peer_syncs), ("trellis", &trellis_syncs)] {
                if let Err(error) = syncs_result {
                    self.report_missing(format!("fsyncs of {name}, {spec}: {error:#}"));
                }
            }
            let result = &mut self.results[index];
            result.peer_syncs = peer_syncs.ok();
            result.trellis_syncs = trellis_syncs.ok();
        }
    }

    fn report_missing(&mut self, description: String) {
        println!("  NOT MEASURED: {description}");
        self.missing.push(format!("not measured: {description}"));
    }

    fn start_trellis(&self, launcher: &Launcher) -> anyhow::Result<Server> {
        Server::trellis(&self.comparison.trellis, self.comparison.nodes, launcher)
    }

    /// Measures the peer and a new Trellis cluster under one load, in alternating rounds. It stops
    /// after a round in which an operation failed.
    fn measure_load(
        &self,
        peer_server: &mut PeerServer<'_>,
        spec: LoadSpec,
    ) -> anyhow::Result<PeerResult> {
        let peer = peer_server.peer();
        let trellis = self.start_trellis(&self.work_dir.launcher("trellis")?)?;
        let (peer_process, _) = peer_server.get_or_start()?;
        let disk = disk::probe(&self.comparison.data_dir)?;
        let plan = |server: &Server, peer: Option<Peer>| {
            let load = spec.load(peer, self.comparison);
            Plan::new(&server.targets, &load, &server.pids())
        };
        let (peer_plan, trellis_plan) = (plan(peer_process, Some(peer))?, plan(&trellis, None)?);
        let mut result = PeerResult::new(spec, peer, disk, self.comparison.nodes);
        let (mut idle_peer, mut idle_trellis) = (Vec::new(), Vec::new());
        for round in 0..self.comparison.rounds.max(1) {
            let (trellis_round, peer_round) = order::run_pair(
                round,
                || run_with_idle_server(&trellis_plan, peer_process, &mut idle_peer),
                || run_with_idle_server(&peer_plan, &trellis, &mut idle_trellis),
            )?;
            result.peer_rounds.push(peer_round);
            result.trellis_rounds.push(trellis_round);
            if !result.succeeded() {
                break;
            }
        }
        let mean = |cores: &[f64]| cores.iter().sum::<f64>() / cores.len() as f64;
        result.idle_peer_cores = mean(&idle_peer);
        result.idle_trellis_cores = mean(&idle_trellis);
        Ok(result)
    }

    /// Returns Trellis's syncs per 1,000 operations under a load. The value does not depend on the
    /// peer, so it is cached.
    fn trellis_syncs(&mut self, spec: LoadSpec) -> anyhow::Result<f64> {
        let name = spec.to_string();
        if let Some(cached) = self.trellis_syncs_cache.get(&name) {
            return Ok(*cached);
        }
        let launcher = self.work_dir.launcher("trellis-traced")?.traced();
        let trellis = self.start_trellis(&launcher)?;
        let syncs = measure_syncs(&trellis, spec.load(None, self.comparison), &launcher)?;
        self.trellis_syncs_cache.insert(name, syncs);
        Ok(syncs)
    }
}

/// Runs `load` on a server that was started under `strace`, and returns the sync calls of all its
/// processes per 1,000 operations.
fn measure_syncs(server: &Server, load: Load, launcher: &Launcher) -> anyhow::Result<f64> {
    let plan = Plan::new(&server.targets, &load, &[])?;
    let result = drive::run(&plan)?;
    // The driver returns once the last operations have finished, so the measured period is
    // approximately the last `load.seconds` before now.
    let end = syncs::unix_time();
    anyhow::ensure!(
        report_failures(&result),
        "an operation failed while fsyncs were counted"
    );
    let trace = launcher.trace.as_deref().unwrap_or(Path::new(""));
    let calls = syncs::count(trace, end - load.seconds, end)?;
    Ok(calls as f64 / result.operations.max(1) as f64 * 1000.0)
}

/// Runs `plan`, and appends to `idle_cores` the CPU usage of the `idle` server during the run.
fn run_with_idle_server(
    plan: &Plan,
    idle: &Server,
    idle_cores: &mut Vec<f64>,
) -> anyhow::Result<RunResult> {
    let idle_cpu_seconds = || idle.pids().into_iter().filter_map(cpu_seconds).sum::<f64>();
    let (before, start) = (idle_cpu_seconds(), Instant::now());
    let result = drive::run(plan)?;
    idle_cores.push((idle_cpu_seconds() - before) / start.elapsed().as_secs_f64());
    report_failures(&result);
    Ok(result)
}
