//! Experiments with large bodies, and with sustained traffic of small jobs.

use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use bytes::Bytes;
use trellis_types::TubeName;

use super::bulk::{put, put_many};
use super::cluster::{closed_loop, growth, largest};
use super::context::ExperimentContext;
use super::progress::Progress;
use super::verdict::{Verdict, format_bytes};
use crate::plan::{Load, Mix};
use crate::table;

/// The largest body that the default settings allow.
const LARGE_BODY_BYTES: usize = 65_535;
const VERY_LARGE_BODY_BYTES: usize = 16 << 20;

/// Measures cycles of put, reserve and delete with large bodies.
pub(super) fn large_bodies(context: &ExperimentContext) -> anyhow::Result<Vec<Verdict>> {
    let mut verdicts = Vec::new();
    for (size, connections, settings) in [
        (LARGE_BODY_BYTES, 16, &[][..]),
        (VERY_LARGE_BODY_BYTES, 4, &["body_bytes_max=67108864"][..]),
    ] {
        let cluster = context.start_cluster(&format!("bodies-{size}"), settings)?;
        let load = Load {
            body_bytes: size,
            ..closed_loop(Mix::Cycle, connections, 6.0)
        };
        let result = cluster.run_load(&load)?;
        let latency = table::main_latency(&result).context("nothing was timed")?;
        verdicts.push(Verdict::new(
            format!(
                "cycles of {} bodies, {connections} connections",
                format_bytes(size as f64)
            ),
            format!(
                "{:.1}/s, {}/s; p50 {}, p99 {}; largest node {}",
                result.per_second,
                format_bytes(result.per_second * size as f64),
                table::format_micros(latency.p50_us),
                table::format_micros(latency.p99_us),
                format_bytes(largest(&cluster.rss()))
            ),
            "no failure",
            result.operations > 0,
        ));
    }
    Ok(verdicts)
}

/// Runs cycles for several minutes while one old job stays in the cluster. Checks that disk usage
/// stops growing, and measures the write amplification.
pub(super) fn churn(context: &ExperimentContext) -> anyhow::Result<Vec<Verdict>> {
    const SLICE_SECONDS: f64 = 9.0;

    let minutes = context.args.minutes;
    let cluster = context.start_cluster("churn", &[])?;
    let tube = TubeName::parse(b"old")?;
    put_many(&cluster.targets(), &tube, 1, || {
        put(0, &Bytes::from_static(&[b'x'; 256]))
    })?;
    let written = cluster.written_bytes();
    let start = Instant::now();
    let (progress, mut reported_seconds) = (
        Progress::new((60.0 * minutes) as u64, "seconds of cycles"),
        0,
    );
    let (mut operations, mut sizes, mut rates) = (0.0, Vec::new(), Vec::new());
    while start.elapsed() < Duration::from_secs_f64(60.0 * minutes) {
        let load = closed_loop(Mix::Cycle, 64, SLICE_SECONDS);
        let result = cluster.run_load(&load)?;
        // The warm-up also wrote to the disk, so extrapolate the rate to include it.
        operations += result.per_second * (load.seconds + load.warm_up);
        rates.push(result.per_second);
        sizes.push(cluster.disk_bytes() as f64);
        progress.add(start.elapsed().as_secs().saturating_sub(reported_seconds));
        reported_seconds = start.elapsed().as_secs();
    }
    let per_node = largest(&growth(&written, &cluster.written_bytes()));
    let amplification = per_node / (operations * 256.0);
    let (early, late) = sizes.split_at(sizes.len() / 2);
    let (early, late) = (largest(early), largest(late));
    ensure!(
        early.is_finite() && late.is_finite(),
        "--minutes is {minutes}; two measurements of disk usage take at least half a minute"
    );
    Ok(vec![
        Verdict::new(
            format!("{minutes} min of cycles, 64 connections, with one old job: disk of all nodes"),
            format!(
                "at most {} in the first half, {} in the second",
                format_bytes(early),
                format_bytes(late)
            ),
            "at most 1.1 × the first half",
            late <= 1.1 * early,
        ),
        Verdict::new(
            format!(
                "{operations:.0} cycles at {:.0}/s: bytes a node wrote to its disk per byte of body",
                rates.iter().sum::<f64>() / rates.len() as f64
            ),
            format!("{amplification:.2}"),
            "at most 2.5",
            amplification <= 2.5,
        ),
    ])
}
