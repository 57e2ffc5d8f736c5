//! Experiments with many watched tubes and with many connections that are blocked in `reserve`.

use std::io::Write;
use std::net::TcpStream;
use std::time::Duration;

use anyhow::{Context, bail};
use trellis_types::TubeName;
use trellis_wire::beanstalk::{Reply, Request};

use super::bulk::for_each_target;
use super::cluster::{closed_loop, growth, largest, wait_until};
use super::context::ExperimentContext;
use super::verdict::{Verdict, format_bytes};
use crate::client::Client;
use crate::measurement::median_by;
use crate::plan::{Load, Mix};

/// The length of each worker's watch list. It is below Trellis's default limit of 1,024.
const TUBES_PER_WORKER: usize = 1_000;

/// Compares the rate of puts that rotate through many tubes with that of puts into one tube. In
/// both loads a `use` precedes each put.
pub(super) fn many_tubes(context: &ExperimentContext) -> anyhow::Result<Vec<Verdict>> {
    let count = context.args.tubes;
    let cluster = context.start_cluster("tubes", &[])?;
    // Workers on every node watch all the tubes, as they would in production.
    let lists: Vec<Vec<TubeName>> = (0..count)
        .collect::<Vec<_>>()
        .chunks(TUBES_PER_WORKER)
        .map(|chunk| chunk.iter().map(|number| rotation_tube(*number)).collect())
        .collect::<anyhow::Result<_>>()?;
    let start = std::time::Instant::now();
    let all_workers = for_each_target(&cluster.targets(), |index, _| {
        let target = cluster
            .targets()
            .get(index)
            .cloned()
            .context("no such node")?;
        let mut workers = Vec::new();
        for list in &lists {
            let mut worker = Client::open(&target)?;
            let watches = list.iter().map(|tube| Request::Watch(tube.clone()));
            worker.pipeline(watches, |reply| match reply {
                Reply::Watching(_) => Ok(()),
                other => bail!("a watch is answered with {other:?}"),
            })?;
            workers.push(worker);
        }
        Ok(workers)
    })?;
    let watch_time = start.elapsed();
    let mut rounds = [Vec::new(), Vec::new()];
    for _ in 0..3 {
        for (rotate_tubes, results) in [1, count].into_iter().zip(&mut rounds) {
            let load = Load {
                rotate_tubes,
                ..closed_loop(Mix::Put, 256, 3.0)
            };
            results.push(cluster.run_load(&load)?);
        }
    }
    drop(all_workers);
    let [one, many] = rounds
        .each_ref()
        .map(|results| median_by(results, |round| round.per_second));
    let ratio = many / one;
    Ok(vec![
        Verdict::without_target(
            format!("{count} tubes watched on every node: time until all existed"),
            format!("{:.1} s", watch_time.as_secs_f64()),
        ),
        Verdict::new(
            format!("use and put, 256 connections: rate with {count} tubes / with 1"),
            format!("{ratio:.2} ({many:.0}/s and {one:.0}/s)"),
            "at least 0.8",
            ratio >= 0.8,
        ),
    ])
}

/// Returns the name that the load driver gives to this tube of `--rotate-tubes`.
fn rotation_tube(number: usize) -> anyhow::Result<TubeName> {
    Ok(TubeName::parse(format!("roam-{number}").as_bytes())?)
}

/// Measures the CPU usage, memory and disk writes of an idle cluster in which many connections are
/// blocked in `reserve`.
pub(super) fn blocked_reserves(context: &ExperimentContext) -> anyhow::Result<Vec<Verdict>> {
    const SECONDS: f64 = 10.0;

    let count = context.args.waiting;
    let cluster = context.start_cluster("waiting", &[])?;
    let targets = cluster.targets();
    let measure = || {
        let (cpu, written) = (cluster.cpu_seconds(), cluster.written_bytes());
        std::thread::sleep(Duration::from_secs_f64(SECONDS));
        let cores: Vec<f64> = growth(&cpu, &cluster.cpu_seconds())
            .iter()
            .map(|seconds| seconds / SECONDS)
            .collect();
        (cores, growth(&written, &cluster.written_bytes()))
    };
    std::thread::sleep(Duration::from_secs(2));
    let (cores_before, _) = measure();
    let rss = cluster.rss();

    let mut streams = Vec::with_capacity(count);
    for target in targets.iter().cycle().take(count) {
        let mut stream = TcpStream::connect(target)
            .with_context(|| format!("connection {} of {count}", streams.len() + 1))?;
        stream.write_all(b"reserve\r\n")?;
        streams.push(stream);
    }
    let first = targets.first().context("no node")?;
    let mut client = Client::open(first)?;
    wait_until("all wait", Duration::from_secs(60), || {
        let waiting = client.stat(None, "current-waiting")?;
        Ok(if waiting == count as u64 {
            Ok(())
        } else {
            Err(format!("current-waiting: {waiting}"))
        })
    })?;
    drop(client);
    std::thread::sleep(Duration::from_secs(3));
    let (cores, written) = measure();
    let bytes_per_connection =
        largest(&growth(&rss, &cluster.rss())) / (count as f64 / targets.len() as f64);
    let percent = |cores: &[f64]| 100.0 * largest(cores);
    let total_percent = 100.0 * cores.iter().sum::<f64>();
    let disk_bytes: f64 = written.iter().sum();
    Ok(vec![
        Verdict::new(
            format!("{count} connections wait: CPU of the busiest node over 10 s"),
            format!(
                "{:.1} % of a core ({total_percent:.1} % all nodes; {:.1} % without connections)",
                percent(&cores),
                percent(&cores_before)
            ),
            "at most 2 %",
            percent(&cores) <= 2.0,
        ),
        Verdict::new(
            format!("{count} connections wait: memory for each"),
            format_bytes(bytes_per_connection),
            "at most 20 KiB",
            bytes_per_connection <= 20.0 * 1024.0,
        ),
        Verdict::new(
            format!("{count} connections wait: bytes written in 10 s"),
            format_bytes(disk_bytes),
            "nothing",
            disk_bytes == 0.0,
        ),
    ])
}
