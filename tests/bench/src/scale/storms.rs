//! Experiments that measure the latency of other clients during a disruptive event.
//!
//! A *storm* is an event that involves many jobs at once: their delays expire, they are kicked, or
//! every node takes a snapshot. The p99 latency of a background load during each storm is compared
//! with a baseline from just before it. A further experiment measures the slowest put during a
//! leadership transfer.

use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use bytes::Bytes;
use trellis_types::TubeName;
use trellis_wire::beanstalk::{Reply, Request};

use super::bulk::{put, put_many};
use super::cluster::{Cluster, background_load, p99_us, wait_until};
use super::context::ExperimentContext;
use super::verdict::Verdict;
use crate::client::Client;
use crate::measurement::RunResult;
use crate::table;

/// The measured period of the background load, both for the baseline and during a storm.
const LOAD_SECONDS: f64 = 10.0;
/// The time from the start of the background load to the start of a storm.
const STORM_DELAY: Duration = Duration::from_secs(2);
/// The time allowed for background disk work to finish before a baseline is measured. Otherwise the
/// baseline would be slow too, and the ratio would look too good.
const SETTLE_TIME: Duration = Duration::from_secs(6);
/// The longest wait for all delayed jobs to become ready.
const STORM_TIMEOUT: Duration = Duration::from_secs(120);
/// The delay of the jobs that will be kicked. It is longer than the benchmark takes.
const LONG_DELAY_SECONDS: u32 = 36_000;

/// Runs three storms: many delays expire at once, many jobs are kicked, and every node takes a
/// snapshot of all those jobs.
pub(super) fn storms(context: &ExperimentContext) -> anyhow::Result<Vec<Verdict>> {
    let count = context.args.storm;
    let cluster = context.start_cluster("storms", &[])?;
    let targets = cluster.targets();
    let first_target = targets.first().context("no node")?.clone();
    let body = Bytes::from_static(&[b'x'; 64]);
    let mut verdicts = Vec::new();

    // Each put's delay is chosen so that all jobs become ready within about a second after `due`.
    // The lead time allows for putting the jobs and measuring the baseline.
    let tube = TubeName::parse(b"due")?;
    let lead_seconds = 26 + count / 15_000;
    let start = Instant::now();
    let delay =
        || u32::try_from(lead_seconds.saturating_sub(start.elapsed().as_secs())).unwrap_or(1);
    put_many(&targets, &tube, count, || put(delay(), &body))?;
    let due = start + Duration::from_secs(lead_seconds);
    std::thread::sleep(SETTLE_TIME);
    ensure!(
        due.saturating_duration_since(Instant::now()).as_secs_f64() > LOAD_SECONDS + 6.0,
        "putting the jobs took so long that they are due already"
    );
    let baseline = cluster.run_load(&background_load(LOAD_SECONDS))?;
    std::thread::sleep(due.saturating_duration_since(Instant::now() + STORM_DELAY));
    let (during, elapsed) = measure_during(&cluster, Duration::ZERO, || {
        let mut client = Client::open(&first_target)?;
        std::thread::sleep(due.saturating_duration_since(Instant::now()));
        wait_until("all are ready", STORM_TIMEOUT, || {
            let ready = client.stat(Some(&tube), "current-jobs-ready")?;
            Ok(if ready == count {
                Ok(())
            } else {
                Err(format!("{ready} of {count}"))
            })
        })
    })?;
    verdicts.push(latency_verdict(
        &format!("{count} delayed jobs fall due in one second"),
        &baseline,
        &during,
        elapsed,
    )?);

    let tube = TubeName::parse(b"kick")?;
    put_many(&targets, &tube, count, || put(LONG_DELAY_SECONDS, &body))?;
    std::thread::sleep(SETTLE_TIME);
    let baseline = cluster.run_load(&background_load(LOAD_SECONDS))?;
    let (during, elapsed) = measure_during(&cluster, STORM_DELAY, || {
        let mut client = Client::open(&first_target)?;
        client.round_trip(Request::Use(tube.clone()))?;
        let start = Instant::now();
        let mut kicked = 0;
        while kicked < count {
            let bound = u32::try_from(count - kicked).unwrap_or(u32::MAX);
            match client.round_trip(Request::Kick { bound })? {
                Reply::Kicked(number) if number > 0 => kicked += u64::from(number),
                other => anyhow::bail!("after {kicked} a kick is answered with {other:?}"),
            }
        }
        Ok(start.elapsed())
    })?;
    verdicts.push(latency_verdict(
        &format!("kick of {count}"),
        &baseline,
        &during,
        elapsed,
    )?);

    std::thread::sleep(SETTLE_TIME);
    let baseline = cluster.run_load(&background_load(LOAD_SECONDS))?;
    let (during, elapsed) = measure_during(&cluster, STORM_DELAY, || {
        let start = Instant::now();
        // Request snapshots from all nodes at once. Each request returns when its snapshot is
        // written.
        std::thread::scope(|scope| {
            let request_snapshot = |node| cluster.post(node, "/v1/snapshot?wait=true");
            let pending: Vec<_> = (0..cluster.nodes())
                .map(|node| scope.spawn(move || request_snapshot(node)))
                .collect();
            for pending in pending {
                let response = pending.join().map_err(|_| {
                    anyhow::anyhow!("a thread that requested a snapshot panicked")
                })??;
                ensure!(
                    response.contains("wrote a snapshot"),
                    "a snapshot: {response}"
                );
            }
            Ok(start.elapsed())
        })
    })?;
    verdicts.push(latency_verdict(
        &format!("each node makes a snapshot of {} jobs", 2 * count),
        &baseline,
        &during,
        elapsed,
    )?);
    Ok(verdicts)
}

/// Runs the background load, and starts `storm` after `delay`. Returns the load's result and the
/// duration that `storm` reports.
fn measure_during(
    cluster: &Cluster,
    delay: Duration,
    storm: impl FnOnce() -> anyhow::Result<Duration> + Send,
) -> anyhow::Result<(RunResult, Duration)> {
    std::thread::scope(|scope| {
        let storm = scope.spawn(move || {
            std::thread::sleep(delay);
            storm()
        });
        let result = cluster.run_load(&background_load(LOAD_SECONDS));
        let elapsed = storm
            .join()
            .map_err(|_| anyhow::anyhow!("the storm's thread panicked"))?;
        Ok((result?, elapsed?))
    })
}

fn latency_verdict(
    description: &str,
    baseline: &RunResult,
    during: &RunResult,
    elapsed: Duration,
) -> anyhow::Result<Verdict> {
    let ratio = p99_us(during)? / p99_us(baseline)?;
    let worst = table::main_latency(during).map_or(f64::NAN, |latency| latency.max_us);
    Ok(Verdict::new(
        format!("{description}: put p99 of other clients / baseline"),
        format!(
            "{ratio:.2} ({} and {}; worst {}; it took {:.2} s)",
            table::format_micros(p99_us(during)?),
            table::format_micros(p99_us(baseline)?),
            table::format_micros(worst),
            elapsed.as_secs_f64()
        ),
        "at most 1.5",
        ratio <= 1.5,
    ))
}

/// Transfers leadership three times under the background load, and reports the median latency of
/// the slowest put.
pub(super) fn leadership_transfer(context: &ExperimentContext) -> anyhow::Result<Vec<Verdict>> {
    let cluster = context.start_cluster("transfer", &[])?;
    let mut gaps = Vec::new();
    for _ in 0..3 {
        let (during, _) = measure_during(&cluster, Duration::from_secs(3), || {
            let start = Instant::now();
            cluster.post(0, "/v1/transfer-leader")?;
            Ok(start.elapsed())
        })?;
        gaps.push(table::main_latency(&during).map_or(f64::NAN, |latency| latency.max_us));
    }
    gaps.sort_by(f64::total_cmp);
    let median = gaps.get(1).copied().unwrap_or(f64::NAN);
    let formatted: Vec<String> = gaps.iter().map(|gap| table::format_micros(*gap)).collect();
    Ok(vec![Verdict::new(
        "leadership transfer under 500 puts/s, no operation failed: the slowest put",
        format!(
            "median {} of {}",
            table::format_micros(median),
            formatted.join(", ")
        ),
        "at most 100 ms",
        median <= 100_000.0,
    )])
}
