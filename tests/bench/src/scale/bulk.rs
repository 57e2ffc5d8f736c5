//! Puts and deletes many jobs, over one connection per node.

use anyhow::{bail, ensure};
use bytes::Bytes;
use trellis_types::{JobId, Priority, Seconds, TubeName};
use trellis_wire::beanstalk::{Reply, Request};

use super::progress::Progress;
use crate::client::Client;

/// Builds a put with a delay of `delay` seconds.
pub(super) fn put(delay: u32, body: &Bytes) -> Request {
    Request::Put {
        priority: Priority(1024),
        delay: Seconds(delay),
        ttr: Seconds(600),
        body: body.clone(),
    }
}

/// Puts `count` jobs into `tube`, divided among one concurrent connection per target. `delay` is
/// called for each job. Returns the job IDs of each connection.
pub(super) fn put_many(
    targets: &[String],
    tube: &TubeName,
    count: u64,
    body: &Bytes,
    delay: impl Fn() -> u32 + Sync,
) -> anyhow::Result<Vec<Vec<JobId>>> {
    let progress = Progress::new(count, "jobs put");
    for_each_target(targets, |index, client| {
        let using = client.round_trip(Request::Use(tube.clone()))?;
        ensure!(matches!(using, Reply::Using(_)), "use: {using:?}");
        let share = share(count, targets.len(), index);
        let mut ids = Vec::with_capacity(usize::try_from(share)?);
        let puts = (0..share).map(|_| put(delay(), body));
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

/// Runs `work` concurrently for all targets, each with its index and a new client. Returns the
/// results in the order of `targets`.
pub(super) fn for_each_target<T: Send>(
    targets: &[String],
    work: impl Fn(usize, &mut Client) -> anyhow::Result<T> + Sync,
) -> anyhow::Result<Vec<T>> {
    std::thread::scope(|scope| {
        let work = &work;
        let threads: Vec<_> = targets
            .iter()
            .enumerate()
            .map(|(index, target)| scope.spawn(move || work(index, &mut Client::open(target)?)))
            .collect();
        threads
            .into_iter()
            .map(|thread| match thread.join() {
                Ok(result) => result,
                Err(_) => bail!("a client thread panicked"),
            })
            .collect()
    })
}

/// Returns the size of part number `index` when `count` is divided into `parts` nearly equal parts.
fn share(count: u64, parts: usize, index: usize) -> u64 {
    let (parts, index) = (parts as u64, index as u64);
    count / parts + u64::from(index < count % parts)
}
