//! Puts, consumes and deletes many jobs, over connections to all nodes.

use anyhow::{bail, ensure};
use bytes::Bytes;
use trellis_types::{JobId, Priority, Seconds, TubeName};
use trellis_wire::beanstalk::{Reply, Request};

use super::progress::Progress;
use crate::client::Client;
use crate::parallel;

/// The connections per node of [`consume_many`], and the jobs that each reserves at once.
const WORKERS_PER_NODE: usize = 16;
const WORKER_BATCH_JOBS: u64 = 64;

/// Connects a client that uses and watches only `tube`.
pub(super) fn open_tube(target: &str, tube: &TubeName) -> anyhow::Result<Client> {
    let mut client = Client::open(target)?;
    let requests = [
        Request::Use(tube.clone()),
        Request::Watch(tube.clone()),
        Request::Ignore(TubeName::parse(b"default")?),
    ];
    client.pipeline(requests, |reply| {
        let is_expected = matches!(reply, Reply::Using(_) | Reply::Watching(_));
        ensure!(is_expected, "can't select a tube: {reply:?}");
        Ok(())
    })?;
    Ok(client)
}

/// Builds a put with a delay of `delay` seconds.
pub(super) fn put(delay: u32, body: &Bytes) -> Request {
    put_with_priority(1024, delay, body)
}

pub(super) fn put_with_priority(priority: u32, delay: u32, body: &Bytes) -> Request {
    Request::Put {
        priority: Priority(priority),
        delay: Seconds(delay),
        ttr: Seconds(600),
        body: body.clone(),
    }
}

/// Puts `count` jobs into `tube`, divided among one concurrent connection per target. `next_put`
/// builds each request. Returns the job IDs of each connection.
pub(super) fn put_many(
    targets: &[String],
    tube: &TubeName,
    count: u64,
    next_put: impl Fn() -> Request + Sync,
) -> anyhow::Result<Vec<Vec<JobId>>> {
    let progress = Progress::new(count, "jobs put");
    for_each_target(targets, |index, client| {
        let using = client.round_trip(Request::Use(tube.clone()))?;
        ensure!(matches!(using, Reply::Using(_)), "use: {using:?}");
        let share = share(count, targets.len(), index);
        let mut ids = Vec::with_capacity(usize::try_from(share)?);
        let puts = (0..share).map(|_| next_put());
        let on_reply = |reply| match reply {
            Reply::Inserted(id) => {
                ids.push(id);
                Ok(())
            }
            other => bail!("a put is answered with {other:?}"),
        };
        client.pipeline_with_progress(puts, on_reply, |count| progress.add(count))?;
        Ok(ids)
    })
}

/// Deletes the jobs that [`put_many`] returned.
pub(super) fn delete_many(targets: &[String], jobs: &[Vec<JobId>]) -> anyhow::Result<()> {
    let count = jobs.iter().map(Vec::len).sum::<usize>() as u64;
    let progress = Progress::new(count, "jobs deleted");
    for_each_target(targets, |index, client| {
        let own_jobs = jobs.get(index).map(Vec::as_slice).unwrap_or_default();
        let deletes = own_jobs.iter().map(|job| Request::Delete(*job));
        let on_reply = |reply| {
            ensure!(
                reply == Reply::Deleted,
                "a delete is answered with {reply:?}"
            );
            Ok(())
        };
        client.pipeline_with_progress(deletes, on_reply, |count| progress.add(count))
    })?;
    Ok(())
}

/// Reserves `count` ready jobs of `tube`, and sends the request that `finish` builds for each.
pub(super) fn consume_many(
    targets: &[String],
    tube: &TubeName,
    count: u64,
    finish: fn(JobId) -> Request,
) -> anyhow::Result<()> {
    let progress = Progress::new(count, "jobs consumed");
    let workers = WORKERS_PER_NODE * targets.len();
    parallel::map(0..workers, |index| {
        let mut client = open_tube(&targets[index % targets.len()], tube)?;
        let mut left = share(count, workers, index);
        while left > 0 {
            let batch = left.min(WORKER_BATCH_JOBS);
            let mut jobs = Vec::new();
            let reserves = (0..batch).map(|_| Request::ReserveWithTimeout(Seconds(5)));
            client.pipeline(reserves, |reply| match reply {
                Reply::Reserved { job, .. } => {
                    jobs.push(job);
                    Ok(())
                }
                other => bail!("a reserve is answered with {other:?}"),
            })?;
            client.pipeline(jobs.into_iter().map(finish), |reply| {
                let is_finished = matches!(reply, Reply::Deleted | Reply::Buried | Reply::Released);
                ensure!(is_finished, "can't finish a job: {reply:?}");
                Ok(())
            })?;
            progress.add(batch);
            left -= batch;
        }
        Ok(())
    })?;
    Ok(())
}

/// Runs `work` concurrently for all targets, each with its index and a new client. Returns the
/// results in the order of `targets`.
pub(super) fn for_each_target<T: Send>(
    targets: &[String],
    work: impl Fn(usize, &mut Client) -> anyhow::Result<T> + Sync,
) -> anyhow::Result<Vec<T>> {
    parallel::map(targets.iter().enumerate(), |(index, target)| {
        work(index, &mut Client::open(target)?)
    })
}

/// Returns the size of part number `index` when `count` is divided into `parts` nearly equal parts.
pub(super) fn share(count: u64, parts: usize, index: usize) -> u64 {
    let (parts, index) = (parts as u64, index as u64);
    count / parts + u64::from(index < count % parts)
}
