//! Scenario: measures how a slow or frozen follower affects the put latency on the other two nodes.

use std::{
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU32, Ordering},
    },
    thread::{self, JoinHandle},
    time::{Duration, Instant},
};

use anyhow::{Context, Result};
use bytes::Bytes;
use rustix::process::Signal;
use trellis_checker::history::SECOND;
use trellis_testkit::Client;
use trellis_types::{Priority, Seconds, TubeName};
use trellis_wire::beanstalk::{Reply, Request};

use super::{context::ScenarioContext, outcome::Outcome};
use crate::{
    cluster::{INITIAL_MEMBERS, LoopbackSetup, node_name},
    result::FaultRecord,
};

/// The number of clients on each of the two healthy nodes.
const CLIENTS_PER_NODE: usize = 16;

/// The body of every job.
const BODY: &[u8] = &[b'x'; 100];

/// The highest acceptable ratio of the p99 latency during a fault to that of the healthy cluster.
const P99_RATIO_MAX: f64 = 1.5;

/// The phase in which a put started, and its latency.
type LatencySample = (u32, Duration);

/// Client threads that each put a job and delete it in a loop, and measure the latency of the puts.
struct PutLoad {
    stopping: Arc<AtomicBool>,
    phase: Arc<AtomicU32>,
    clients: Vec<JoinHandle<Result<Vec<LatencySample>>>>,
}

impl PutLoad {
    fn start(addresses: &[SocketAddr]) -> Result<Self> {
        let stopping = Arc::new(AtomicBool::new(false));
        let phase = Arc::new(AtomicU32::new(0));
        let mut clients = Vec::new();
        for address in addresses {
            for _ in 0..CLIENTS_PER_NODE {
                let mut client = Client::for_tube(*address, &TubeName::parse(b"slow")?)?;
                let (stopping, phase) = (stopping.clone(), phase.clone());
                clients.push(thread::spawn(move || {
                    let mut samples = Vec::new();
                    while !stopping.load(Ordering::Relaxed) {
                        let current_phase = phase.load(Ordering::Relaxed);
                        let start = Instant::now();
                        let put = Request::Put {
                            priority: Priority(0),
                            delay: Seconds(0),
                            ttr: Seconds(60),
                            body: Bytes::from_static(BODY),
                        };
                        let job = match client.request(&put)? {
                            Reply::Inserted(job) => job,
                            other => anyhow::bail!("unexpected reply to a put: {other:?}"),
                        };
                        samples.push((current_phase, start.elapsed()));
                        client.expect_reply(&Request::Delete(job), &Reply::Deleted)?;
                    }
                    Ok(samples)
                }));
            }
        }
        Ok(Self {
            stopping,
            phase,
            clients,
        })
    }

    /// Assigns the puts that start from now on to `phase`. Phase 0 is not evaluated.
    fn set_phase(&self, phase: u32) {
        self.phase.store(phase, Ordering::Relaxed);
    }

    fn stop(self) -> Result<Vec<LatencySample>> {
        self.stopping.store(true, Ordering::Relaxed);
        let mut all_samples = Vec::new();
        for client in self.clients {
            let samples = client.join().ok().context("a client panicked")?;
            all_samples.extend(samples?);
        }
        Ok(all_samples)
    }
}

fn fault_record(
    context: &ScenarioContext,
    number: u32,
    description: &str,
    node: usize,
) -> FaultRecord {
    FaultRecord {
        fault: number,
        kind: context.name.to_owned(),
        paired_with: None,
        observation: description.to_owned(),
        nodes: vec![node_name(node)],
        from: 0,
        to: context.settings.seconds * SECOND,
        gap_ms: 0,
    }
}

/// The number of puts in some phases, and their median and p99 latency.
struct LatencySummary {
    puts: usize,
    p50: Duration,
    p99: Duration,
}

fn summarize(samples: &[LatencySample], phases: &[u32]) -> LatencySummary {
    let selected = samples.iter().filter(|(phase, _)| phases.contains(phase));
    let mut elapsed: Vec<Duration> = selected.map(|(_, elapsed)| *elapsed).collect();
    elapsed.sort();
    let quantile = |permille: usize| {
        elapsed
            .get(elapsed.len() * permille / 1_000)
            .copied()
            .unwrap_or_default()
    };
    LatencySummary {
        puts: elapsed.len(),
        p50: quantile(500),
        p99: quantile(990),
    }
}

/// Makes a follower's disk 100 times slower and then freezes the follower, twice each, with a
/// healthy phase before each fault.
pub(super) fn slow_follower(context: &ScenarioContext) -> Result<Outcome> {
    let mut cluster = context.launch_with(&LoopbackSetup {
        sync_backing_files: true,
        ..LoopbackSetup::default()
    })?;
    let leader = cluster.wait_for_sole_leader()?;
    let victim = (leader + 1) % INITIAL_MEMBERS;
    let others: Vec<SocketAddr> = (0..INITIAL_MEMBERS)
        .filter(|node| *node != victim)
        .map(|node| cluster.client_address(node))
        .collect();
    let duration = Duration::from_secs(context.settings.seconds);
    let load = PutLoad::start(&others)?;
    // Let the nodes and clients warm up.
    thread::sleep(Duration::from_secs(3));
    let mut slowed_operations = 0;
    let rounds = 2;
    for round in 0..rounds {
        load.set_phase(4 * round + 1);
        thread::sleep(duration / (2 * rounds));
        load.set_phase(4 * round + 2);
        for operation in ["sync", "write"] {
            let rule = format!("on {operation} slow 100");
            cluster.disk(victim)?.send(&rule)?;
        }
        thread::sleep(duration / rounds);
        slowed_operations += cluster.disk(victim)?.rule_hits()?;
        cluster.disk(victim)?.send("off all")?;
        // Exclude the time in which the follower catches up.
        load.set_phase(0);
        cluster.wait_until_serving(&[victim])?;
        thread::sleep(Duration::from_secs(2));
        load.set_phase(4 * round + 3);
        thread::sleep(duration / (2 * rounds));
        load.set_phase(4 * round + 4);
        cluster.signal(victim, Signal::STOP);
        thread::sleep(duration / rounds);
        load.set_phase(0);
        cluster.signal(victim, Signal::CONT);
        cluster.wait_until_serving(&[victim])?;
        thread::sleep(Duration::from_secs(2));
    }
    let final_leader = cluster.wait_for_sole_leader()?;
    let samples = load.stop()?;
    let baseline = summarize(&samples, &[1, 3, 5, 7]);
    let slowed = summarize(&samples, &[2, 6]);
    let stopped = summarize(&samples, &[4, 8]);
    let to_millis = |duration: Duration| duration.as_secs_f64() * 1_000.0;
    let ratio =
        |measured: &LatencySummary| to_millis(measured.p99) / to_millis(baseline.p99).max(0.001);
    let (slow_ratio, stop_ratio) = (ratio(&slowed), ratio(&stopped));
    println!("puts of {CLIENTS_PER_NODE} clients on each of the other two nodes");
    println!("                      puts    p50 ms    p99 ms  p99 ratio");
    for (name, summary) in [
        ("baseline", &baseline),
        ("follower's disk x100", &slowed),
        ("follower frozen", &stopped),
    ] {
        println!(
            "{name:20} {:6} {:9.2} {:9.2} {:10.2}",
            summary.puts,
            to_millis(summary.p50),
            to_millis(summary.p99),
            ratio(summary)
        );
    }
    let mut outcome = Outcome {
        faults: vec![
            fault_record(context, 29, "a follower's disk 100 times slower", victim),
            fault_record(context, 7, "a frozen follower", victim),
        ],
        ..Outcome::default()
    };
    for (name, summary) in [
        ("calm", &baseline),
        ("slow", &slowed),
        ("stopped", &stopped),
    ] {
        outcome = outcome
            .measurement(&format!("{name}_puts"), summary.puts)
            .measurement(&format!("{name}_p50_ms"), to_millis(summary.p50))
            .measurement(&format!("{name}_p99_ms"), to_millis(summary.p99));
    }
    Ok(outcome
        .measurement("slow_to_calm", slow_ratio)
        .measurement("stopped_to_calm", stop_ratio)
        .measurement("slowed_operations", slowed_operations)
        .measurement("leader_stayed", final_leader == leader)
        .require(slowed_operations > 0, "no operation was slowed")
        .require(
            slow_ratio <= P99_RATIO_MAX,
            format!("with a slow follower, p99 is {slow_ratio:.2} times the baseline"),
        )
        .require(
            stop_ratio <= P99_RATIO_MAX,
            format!("with a frozen follower, p99 is {stop_ratio:.2} times the baseline"),
        ))
}
