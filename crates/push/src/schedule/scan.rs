//! Searches all schedules of a group, and deletes finished ones when their space is needed.

use futures::{StreamExt as _, stream};
use trellis_node::{CommandError, DataPlane};
use trellis_queue::managed::{DocumentKind, DropQueue, ReplaceDocument};
use trellis_types::TubeName;

use super::{OWN_QUEUE_PREFIX, Schedule, own_queues::is_disposable};

/// How many finished schedules are deleted at once. The next requests then need no search. Even the
/// smallest schedules together free the memory that the largest one needs.
const DELETED_AT_ONCE: usize = 256;

/// What the deletion of finished schedules must make room for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Room {
    /// A schedule, a token or another document.
    Document,
    /// A queue with a webhook. Only a schedule with a URL has one.
    Queue,
}

/// A schedule without further runs.
struct Finished {
    at: i64,
    name: String,
    version: u64,
    /// The schedule's own queue, if it has one that can be deleted with it.
    queue: Option<DropQueue>,
}

/// Returns what `select` makes of each schedule, its name and its version, as this node has applied
/// them.
async fn scan<T>(
    data_plane: &DataPlane,
    select: impl Fn(String, u64, &Schedule) -> Option<T>,
) -> Vec<T> {
    let documents = data_plane.with_machine(|machine| {
        let documents = machine.documents(DocumentKind::Schedule);
        documents.cloned().collect::<Vec<_>>()
    });
    let mut selected = Vec::new();
    for document in documents.into_iter().flatten() {
        if let Some(schedule) = Schedule::read(&document.value) {
            selected.extend(select(document.name, document.version, &schedule));
        }
        // Each schedule contains a whole message, so parsing all of them is slow.
        tokio::task::consume_budget().await;
    }
    selected
}

/// Returns the sorted names of the unfinished schedules that send to `queue`.
pub(crate) async fn sending_to(data_plane: &DataPlane, queue: &TubeName) -> Vec<String> {
    let select = |name, _, schedule: &Schedule| {
        (schedule.queue == queue.as_str() && schedule.next.is_some()).then_some(name)
    };
    let mut names = scan(data_plane, select).await;
    names.sort_unstable();
    names
}

pub(crate) async fn has_finished(data_plane: &DataPlane) -> bool {
    let finished = scan(data_plane, |_, _, schedule| schedule.finished_at()).await;
    !finished.is_empty()
}

/// Deletes the schedules that finished first among those that occupy `room`. Returns whether there
/// were any.
pub(crate) async fn delete_finished(
    data_plane: &DataPlane,
    room: Room,
) -> Result<bool, CommandError> {
    let select = |name: String, version, schedule: &Schedule| {
        let at = schedule.finished_at()?;
        let queue = disposable_queue(data_plane, &name, schedule);
        (room == Room::Document || queue.is_some()).then_some(Finished {
            at,
            name,
            version,
            queue,
        })
    };
    let mut finished = scan(data_plane, select).await;
    finished.sort_by_key(|schedule| (schedule.at, schedule.version));
    finished.truncate(DELETED_AT_ONCE);
    let were_any = !finished.is_empty();
    let deletions = stream::iter(finished).map(|schedule| delete(data_plane, schedule));
    let results: Vec<_> = deletions.buffer_unordered(DELETED_AT_ONCE).collect().await;
    for result in results {
        match result {
            // The schedule or its queue has changed since the search, and may be in use again.
            Ok(()) | Err(CommandError::Refused(_)) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(were_any)
}

fn disposable_queue(data_plane: &DataPlane, name: &str, schedule: &Schedule) -> Option<DropQueue> {
    if schedule.queue.strip_prefix(OWN_QUEUE_PREFIX) != Some(name) {
        return None;
    }
    let tube = TubeName::parse(schedule.queue.as_bytes()).ok()?;
    let version = data_plane.with_machine(|machine| {
        let (queue, _) = machine.settings(&tube)?;
        is_disposable(machine, &tube, queue).then_some(queue.version)
    })??;
    Some(DropQueue {
        tube,
        version: Some(version),
        purge: None,
        spares_failed_jobs: true,
    })
}

async fn delete(data_plane: &DataPlane, schedule: Finished) -> Result<(), CommandError> {
    let delete = ReplaceDocument {
        kind: DocumentKind::Schedule,
        name: schedule.name,
        version: schedule.version,
        value: None,
        send: None,
    };
    data_plane.execute(delete).await?;
    match schedule.queue {
        Some(drop) => data_plane.execute(drop).await,
        None => Ok(()),
    }
}
