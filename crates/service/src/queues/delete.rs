//! Deleting a queue together with its messages.

use std::time::Duration;

use tokio::time::{Instant, sleep};
use trellis_api::{Code, Precondition, Problem, Request, queues::FAILED_JOBS_FIELD, routes};
use trellis_queue::{
    Feature,
    managed::{DropQueue, Purge, QueueError},
};
use trellis_types::{Timestamp, TubeName};

use crate::{context::Context, local::LocalQueues, messages::selections::Selection};
/// How long one request waits for a deletion to finish.
const WAIT_MAX: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The messages that may be deleted with a queue.
enum DeletableMessages {
    None,
    Selected(Box<Selection>),
    All,
}

pub(crate) async fn delete(
    cx: &Context<'_>,
    request: Request<routes::DeleteQueue>,
) -> Result<(), Problem> {
    let Request {
        path: name,
        precondition,
        query,
        ..
    } = request;
    let contents = match &query.selection {
        None => DeletableMessages::None,
        Some(text) => {
            DeletableMessages::Selected(Box::new(Selection::parse(cx.local, text, &name)?))
        }
    };
    remove(cx.local, &name, precondition, contents, !query.failed_jobs).await
}

/// Deletes a queue with all its messages, including those in flight.
pub async fn delete_queue_and_messages(
    local: &LocalQueues,
    name: &TubeName,
) -> Result<(), Problem> {
    remove(
        local,
        name,
        Precondition::Exists,
        DeletableMessages::All,
        false,
    )
    .await
}

/// Deletes a queue, after which its name refers to a plain tube again. The conditions that can
/// refuse the deletion are checked before any message is deleted.
async fn remove(
    local: &LocalQueues,
    name: &TubeName,
    precondition: Precondition,
    contents: DeletableMessages,
    spares_failed_jobs: bool,
) -> Result<(), Problem> {
    if let DeletableMessages::Selected(selection) = &contents
        && selection.deleting.is_some()
    {
        return wait_until_deleted(local, selection).await;
    }
    let (view, _) = local.queue(name).await?;
    let managed = view.and_then(|view| view.managed);
    let managed = managed.ok_or_else(|| Problem::no_queue(name.as_str()))?;
    precondition.check(managed.version)?;
    let command = DropQueue {
        tube: name.clone(),
        version: Some(managed.version),
        purge: None,
        spares_failed_jobs,
    };
    let (mut selection, arrivals) = match contents {
        DeletableMessages::None => return drop_queue(local, command).await,
        _ if managed.dead_letter_sources > 0 => return Err(QueueError::InUse.into()),
        DeletableMessages::All => (Selection::of_all(local, name).await?, None),
        DeletableMessages::Selected(mut selection) => {
            if !selection
                .widen_to_queue(local, managed.totals.arrivals())
                .await?
            {
                return Err(not_all_selected());
            }
            (*selection, Some(managed.totals.arrivals()))
        }
    };
    let purge = Some(Purge { arrivals });
    drop_queue(local, DropQueue { purge, ..command }).await?;
    selection.deleting = Some(managed.version);
    wait_until_deleted(local, &selection).await
}

fn not_all_selected() -> Problem {
    let detail = "the queue has messages that are not in the selection, so nothing was deleted: close the queue and select all again";
    Problem::new(Code::NotEmpty, detail)
}

async fn wait_until_deleted(local: &LocalQueues, selection: &Selection) -> Result<(), Problem> {
    let deadline = Instant::now() + WAIT_MAX;
    while local.read_local(|replica| {
        let settings = replica.machine.settings(selection.queue());
        settings.is_some_and(|(queue, _)| Some(queue.version) <= selection.deleting)
    })? {
        if Instant::now() >= deadline {
            let detail = "the queue is still being deleted: repeat this request with `selection` to wait for completion";
            return Err(Problem::new(Code::NotEmpty, detail).with_selection(selection.to_token()));
        }
        sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

async fn drop_queue(local: &LocalQueues, command: DropQueue) -> Result<(), Problem> {
    let problem = match local.execute(command.clone()).await {
        Err(problem) if problem.code() == Code::NotEmpty => problem,
        result => return result,
    };
    let name = &command.tube;
    let count = local.read_local(|replica| replica.machine.failed_jobs(name, Timestamp(0)))?;
    let has_guard = Feature::LastingFailedJobs.is_enabled_at(local.feature_level()?);
    if count > 0 && command.spares_failed_jobs && has_guard {
        let detail = format!(
            "the queue has unresolved failed jobs ({count}), so nothing was deleted: retry or dismiss them, or add failed_jobs=true"
        );
        return Err(Problem::new(Code::NotEmpty, detail).with_field(FAILED_JOBS_FIELD));
    }
    Err(match command.purge {
        Some(_) => not_all_selected(),
        None => problem,
    })
}
