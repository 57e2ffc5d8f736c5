//! Measures the removal of a backlog from a queue that keeps history. The jobs' bodies are
//! scattered over a disk with few IOPS.

use std::time::{Duration, Instant};

use anyhow::{bail, ensure};
use trellis_types::{Seconds, TubeName};
use trellis_wire::beanstalk::{Reply, Request};

use super::bulk::{open_tube, put, put_with_priority, share};
use super::constrained::ConstrainedCluster;
use super::context::{ExperimentContext, ScaleArgs};
use super::progress::Progress;
use super::verdict::Verdict;
use super::{bystanders, payload, queues};
use crate::api::is_overload;
use crate::client::Client;
use crate::parallel;

const QUEUE: &str = "scattered";
const IOPS: u64 = 500;
const WORKERS: usize = 200;
const JOB_BYTES: usize = 1_024;
/// The size of the filler job that is put into another tube after each job, so that no two jobs of
/// the backlog share a disk page.
const FILLER_BYTES: usize = 3_072;
const POLL_INTERVAL: Duration = Duration::from_millis(100);

pub(super) fn estimate_seconds(args: &ScaleArgs) -> f64 {
    (10 + args.scattered / 4_000 + args.watch_seconds.min(args.scattered / IOPS)) as f64
}

/// Measures a bulk deletion of all jobs. It uses the HTTP API instead of the CLI, so that it can
/// stop between requests when the experiment's time is up.
pub(super) fn clear(context: &ExperimentContext) -> anyhow::Result<Vec<Verdict>> {
    measure(context, "cleared", |nodes, _, deadline| {
        let api = nodes.api()?;
        let mut selection = queues::select_all(&api, QUEUE)?;
        while Instant::now() < deadline {
            match queues::delete_selected(&api, QUEUE, &selection) {
                Ok(progress) if progress["left"] == 0 => break,
                Ok(progress) => {
                    selection = progress["selection"]
                        .as_str()
                        .map_or(selection, str::to_owned)
                }
                Err(error) if is_overload(&error) => std::thread::sleep(POLL_INTERVAL),
                Err(error) => return Err(error),
            }
        }
        Ok(())
    })
}

/// Shortens the retention, so that all jobs expire at once.
pub(super) fn expire(context: &ExperimentContext) -> anyhow::Result<Vec<Verdict>> {
    measure(context, "expired", |nodes, _, _| {
        nodes
            .api()?
            .call("PATCH", &format!("queues/{QUEUE}"), r#"{"retention_s":1}"#)?;
        Ok(())
    })
}

/// Lets workers on all nodes reserve and delete the jobs without a pause.
pub(super) fn work_off(context: &ExperimentContext) -> anyhow::Result<Vec<Verdict>> {
    measure(context, "worked off", |nodes, tube, deadline| {
        parallel::map(
            nodes.cluster.targets().iter().cycle().take(WORKERS),
            |node| run_worker(node, tube, deadline),
        )?;
        Ok(())
    })
}

fn run_worker(node: &str, tube: &TubeName, deadline: Instant) -> anyhow::Result<()> {
    let mut client = open_tube(node, tube)?;
    while Instant::now() < deadline {
        match client.round_trip(Request::ReserveWithTimeout(Seconds(1)))? {
            Reply::Reserved { job, .. } => {
                let reply = client.round_trip(Request::Delete(job))?;
                ensure!(reply == Reply::Deleted, "delete: {reply:?}");
            }
            Reply::TimedOut if ready_jobs(&mut client, tube)? == 0 => break,
            Reply::TimedOut => {}
            other => bail!("reserve: {other:?}"),
        }
    }
    Ok(())
}

/// Fills a new cluster, calls `remove` with the deadline, and watches until the tube is empty.
fn measure(
    context: &ExperimentContext,
    outcome: &str,
    remove: fn(&ConstrainedCluster, &TubeName, Instant) -> anyhow::Result<()>,
) -> anyhow::Result<Vec<Verdict>> {
    let (jobs, tube) = (context.args.scattered, TubeName::parse(QUEUE.as_bytes())?);
    let nodes = ConstrainedCluster::start(context, QUEUE, Some(IOPS))?;
    fill(&nodes, &tube, jobs)?;
    let name = format!("{jobs} scattered jobs {outcome} at {IOPS} IOPS");
    let observation = nodes.observe(&name, bystanders::AFTERMATH, || {
        let start = Instant::now();
        let deadline = start + Duration::from_secs(context.args.watch_seconds);
        remove(&nodes, &tube, deadline)?;
        let mut client = Client::open(&nodes.cluster.leader()?)?;
        while Instant::now() < deadline && ready_jobs(&mut client, &tube)? > 0 {
            std::thread::sleep(POLL_INTERVAL);
        }
        let left = ready_jobs(&mut client, &tube)?;
        ensure!(left < jobs, "no job was removed");
        let seconds = start.elapsed().as_secs_f64();
        let rate = (jobs - left) as f64 / seconds;
        Ok(format!("{rate:.0} jobs/s for {seconds:.1} s, {left} left"))
    })?;
    Ok(vec![observation.verdict])
}

fn ready_jobs(client: &mut Client, tube: &TubeName) -> anyhow::Result<u64> {
    client.stat(Some(tube), "current-jobs-ready")
}

/// Puts `jobs` jobs with random priorities into `tube`. Bodies are stored in ID order, so
/// delivering them in priority order causes random disk reads.
fn fill(nodes: &ConstrainedCluster, tube: &TubeName, jobs: u64) -> anyhow::Result<()> {
    const PRODUCERS: usize = 4;

    let settings = queues::converted_settings().to_string();
    nodes
        .api()?
        .call("PUT", &format!("queues/{QUEUE}"), &settings)?;
    let (leader, filler) = (nodes.cluster.leader()?, TubeName::parse(b"filler")?);
    let progress = Progress::new(2 * jobs, "jobs put");
    parallel::map(0..PRODUCERS, |index| {
        let requests = (0..share(jobs, PRODUCERS, index)).flat_map(|_| {
            [
                Request::Use(tube.clone()),
                put_with_priority(
                    payload::random() as u32,
                    0,
                    &payload::plain(JOB_BYTES).into(),
                ),
                Request::Use(filler.clone()),
                put(0, &payload::plain(FILLER_BYTES).into()),
            ]
        });
        Client::open(&leader)?.pipeline(requests, |reply| {
            match reply {
                Reply::Inserted(_) => progress.add(1),
                Reply::Using(_) => {}
                other => bail!("a put is answered with {other:?}"),
            }
            Ok(())
        })
    })?;
    nodes.flush()
}
