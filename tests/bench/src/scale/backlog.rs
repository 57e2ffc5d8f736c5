//! Experiments with many jobs: memory per job, restart time, and memory after the jobs are deleted.

use std::time::Duration;

use bytes::Bytes;
use trellis_types::TubeName;

use super::bulk::{delete_many, put, put_many};
use super::cluster::{growth, largest};
use super::context::ExperimentContext;
use super::progress::Progress;
use super::verdict::{Verdict, format_bytes};
use crate::client::Client;

/// The time allowed for background writes and compactions to finish before memory is measured.
const SETTLE_TIME: Duration = Duration::from_secs(8);
/// The backlog size that is also measured when `--jobs` is larger.
pub(super) const MILLION: u64 = 1_000_000;
/// The body of every job in these experiments.
const BODY: &[u8] = &[b'x'; 256];

/// Measures the memory per ready job, and the time that a cluster with that backlog needs to
/// restart after a shutdown and after a kill.
pub(super) fn ready_jobs(context: &ExperimentContext) -> anyhow::Result<Vec<Verdict>> {
    let mut verdicts = Vec::new();
    if context.args.jobs > MILLION {
        verdicts.extend(measure_ready_jobs(context, MILLION)?);
        context.work_dir.clear()?;
    }
    verdicts.extend(measure_ready_jobs(context, context.args.jobs)?);
    Ok(verdicts)
}

fn measure_ready_jobs(context: &ExperimentContext, count: u64) -> anyhow::Result<Vec<Verdict>> {
    let mut cluster = context.start_cluster("ready", &[])?;
    let tube = TubeName::parse(b"ready")?;
    let before = cluster.rss();
    let start = std::time::Instant::now();
    put_many(&cluster.targets(), &tube, count, || {
        put(0, &Bytes::from_static(BODY))
    })?;
    let fill_time = start.elapsed();
    std::thread::sleep(SETTLE_TIME);
    let bytes_per_job = largest(&growth(&before, &cluster.rss())) / count as f64;

    cluster.stop();
    let restart_after_stop = cluster.start_nodes()?;
    let after_restart = largest(&cluster.rss()) / count as f64;
    cluster.kill();
    let restart_after_kill = cluster.start_nodes()?;
    let found = count_ready_jobs(&cluster.targets(), &tube)?;
    anyhow::ensure!(
        found == count,
        "{found} of {count} jobs remain after two restarts"
    );

    let target = 3.0 * (count as f64 / 1e6).max(1.0);
    let restart = |shutdown: &str, elapsed: Duration| {
        Verdict::new(
            format!("{count} ready jobs: all nodes {shutdown}, from start to a put on each"),
            format!("{:.2} s", elapsed.as_secs_f64()),
            format!("at most {target:.0} s"),
            elapsed.as_secs_f64() <= target,
        )
    };
    Ok(vec![
        Verdict::without_target(
            format!("{count} puts over {} connections", context.args.nodes),
            format!("{:.0}/s", count as f64 / fill_time.as_secs_f64()),
        ),
        Verdict::new(
            format!("{count} ready 256-byte jobs: memory per job on a node"),
            format!(
                "{bytes_per_job:.0} B (the whole process after a restart: {after_restart:.0} B)"
            ),
            "at most 200 B",
            bytes_per_job <= 200.0,
        ),
        restart("stopped", restart_after_stop),
        restart("killed", restart_after_kill),
    ])
}

fn count_ready_jobs(targets: &[String], tube: &TubeName) -> anyhow::Result<u64> {
    let first = targets.first().map(String::as_str).unwrap_or_default();
    Client::open(first)?.stat(Some(tube), "current-jobs-ready")
}

/// Puts and deletes jobs in ten rounds, and compares the memory of the largest node before and
/// afterward.
pub(super) fn deleted_jobs(context: &ExperimentContext) -> anyhow::Result<Vec<Verdict>> {
    let count = context.args.gone;
    let chunk = (count / 10).max(1);
    let cluster = context.start_cluster("gone", &[])?;
    let progress = Progress::new(count, "jobs put and deleted");
    let targets = cluster.targets();
    let tube = TubeName::parse(b"gone")?;
    std::thread::sleep(Duration::from_secs(2));
    let fresh = largest(&cluster.rss());
    let mut warm = fresh;
    for round in 0..10 {
        let jobs = put_many(&targets, &tube, chunk, || put(0, &Bytes::from_static(BODY)))?;
        delete_many(&targets, &jobs)?;
        progress.add(chunk);
        if round == 0 {
            warm = largest(&cluster.rss());
        }
    }
    std::thread::sleep(SETTLE_TIME);
    let after = largest(&cluster.rss());
    Ok(vec![Verdict::new(
        format!("{count} jobs put and deleted, {chunk} at a time: memory of the largest node"),
        format!(
            "{} before, {} after the first tenth, {} after all: {:.2} × the beginning, {:.2} × the first tenth",
            format_bytes(fresh),
            format_bytes(warm),
            format_bytes(after),
            after / fresh,
            after / warm
        ),
        "at most 1.2 × the beginning",
        after <= 1.2 * fresh,
    )])
}
