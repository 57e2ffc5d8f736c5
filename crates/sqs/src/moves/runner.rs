//! Runs message move tasks on the leader.
//!
//! Each step moves some messages and then records its progress in the task's document. A step is
//! safe to repeat, so neither a failover nor two leaders at once move a message twice.

use std::{collections::BTreeMap, time::Duration};

use tokio::{
    task::JoinHandle,
    time::{Instant, sleep_until},
};
use trellis_api::{Code, Problem};
use trellis_node::time;
use trellis_queue::{
    Machine,
    managed::{BulkOperation, DocumentKind},
};
use trellis_service::{LocalQueues, Selection, act_on_selection};
use trellis_types::{TubeName, limits};

use super::task::{Status, Task, Tasks};
use crate::error::Result;

const POLL_INTERVAL: Duration = Duration::from_millis(500);
const NO_SOURCE: &str = "some messages remain, because they have no source queue, or it was deleted or closed: specify a DestinationArn";

/// Polls for move tasks and runs them while this node is the leader. It never returns.
pub async fn run_move_tasks(local: LocalQueues) {
    let mut workers: BTreeMap<TubeName, JoinHandle<()>> = BTreeMap::new();
    // The document and queue versions of the queues without a running task. Their documents need
    // not be parsed again until a version changes.
    let mut idle = BTreeMap::new();
    loop {
        sleep_until(time::next_tick(POLL_INTERVAL)).await;
        workers.retain(|_, worker| !worker.is_finished());
        if !is_leader(&local) {
            continue;
        }
        let pending = local.read_local(|replica| pending_work(replica.machine, &mut idle));
        for (queue, work) in pending.unwrap_or_default() {
            workers
                .entry(queue.clone())
                .or_insert_with(|| tokio::spawn(perform(local.clone(), queue, work)));
        }
    }
}

fn is_leader(local: &LocalQueues) -> bool {
    local.node().is_ok_and(|node| node.data_plane().is_leader())
}

enum MoveWork {
    Run,
    /// Remove the document with this version, because it has no tasks or its queue was deleted.
    Remove(u64),
}

fn pending_work(
    machine: &Machine,
    idle: &mut BTreeMap<TubeName, (u64, u64)>,
) -> Vec<(TubeName, MoveWork)> {
    let mut pending = Vec::new();
    let previously_idle = std::mem::take(idle);
    for document in machine.documents(DocumentKind::Task) {
        let Ok(queue) = TubeName::parse(document.name.as_bytes()) else {
            continue;
        };
        let versions = (
            document.version,
            machine
                .settings(&queue)
                .map_or(0, |(found, _)| found.version),
        );
        if previously_idle.get(&queue) != Some(&versions) {
            match Tasks::read(machine, &queue)
                .and_then(|(found, _)| found.tasks.first().map(Task::is_running))
            {
                Some(false) => {}
                Some(true) => {
                    pending.push((queue, MoveWork::Run));
                    continue;
                }
                None => {
                    pending.push((queue, MoveWork::Remove(document.version)));
                    continue;
                }
            }
        }
        idle.insert(queue, versions);
    }
    pending
}

/// Does the work for one queue. After an error, the next poll starts it again.
async fn perform(local: LocalQueues, queue: TubeName, work: MoveWork) {
    let result = match work {
        MoveWork::Run => run(&local, &queue).await,
        MoveWork::Remove(version) => local
            .replace_document(DocumentKind::Task, queue.as_str(), version, None)
            .await
            .map_err(Into::into),
    };
    if let Err(error) = result {
        tracing::debug!(%queue, ?error, "a move task was interrupted");
    }
}

async fn run(local: &LocalQueues, queue: &TubeName) -> Result<()> {
    while is_leader(local) {
        let start = Instant::now();
        let Some(task) = Tasks::current(local, queue)
            .await?
            .0
            .tasks
            .into_iter()
            .next()
        else {
            break;
        };
        let Status::Running(mut selection) = task.status else {
            break;
        };
        let mut moved_before_pass = task.moved_before_pass;
        let (moved, status) = if selection.remaining() > 0 {
            let action = task
                .destination
                .map_or(BulkOperation::Redrive, BulkOperation::Move);
            let limit = task
                .rate
                .map_or(limits::BULK_MESSAGES_MAX as u64, u64::from);
            step(local, selection, &action, limit).await?
        } else if !selection.search_again() {
            (0, Status::Completed)
        } else if moved_before_pass.replace(task.moved) == Some(task.moved) {
            match task.destination {
                // A whole pass moved nothing. With a destination, that means a consumer took the
                // messages that it had found.
                Some(_) => (0, Status::Completed),
                None => (0, Status::Failed(NO_SOURCE.to_owned())),
            }
        } else {
            // The next pass finds the messages that were in flight during this one.
            (0, Status::Running(selection))
        };
        Tasks::update(local, queue, |tasks| {
            if let Some(stored) = tasks.iter_mut().find(|stored| stored.id == task.id) {
                stored.moved += moved;
                // The task may have been canceled during the step.
                if stored.is_running() {
                    (stored.status, stored.moved_before_pass) = (status.clone(), moved_before_pass);
                }
            }
            Ok(())
        })
        .await?;
        if task.rate.is_some() && moved > 0 {
            sleep_until(start + Duration::from_secs(1)).await;
        }
    }
    Ok(())
}

/// Moves up to `limit` messages. Returns their number and the new status.
async fn step(
    local: &LocalQueues,
    mut selection: Box<Selection>,
    action: &BulkOperation,
    limit: u64,
) -> Result<(u64, Status), Problem> {
    // Check that the destination is still a queue. Otherwise a plain tube of that name would
    // receive the messages.
    if let BulkOperation::Move(to) = action
        && !local.read_local(|replica| replica.machine.is_queue(to))?
    {
        return Ok((
            0,
            Status::Failed(format!("the destination queue {to} was deleted")),
        ));
    }
    match act_on_selection(local, &mut selection, action, limit).await {
        Ok(outcome) => Ok((outcome.done, Status::Running(selection))),
        Err(problem)
            if matches!(
                problem.code(),
                Code::QueueNotFound | Code::QueueClosed | Code::QueueFull | Code::MemoryFull
            ) =>
        {
            Ok((0, Status::Failed(problem.detail().to_owned())))
        }
        Err(problem) => Err(problem),
    }
}
