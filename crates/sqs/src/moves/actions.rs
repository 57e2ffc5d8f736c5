//! `StartMessageMoveTask`, `ListMessageMoveTasks` and `CancelMessageMoveTask`.

use serde::{Deserialize, Serialize};
use trellis_api::tokens::Access;
use trellis_service::{Permission, Selection, check_same_group};
use trellis_types::TubeName;

use super::task::{Status, Task, Tasks, handle, parse_handle};
use crate::{
    context::Context,
    error::{Error, Kind, Result, invalid},
    json::within,
    queues::{lookup, settings::Settings},
};

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase", deny_unknown_fields)]
pub(crate) struct StartTask {
    source_arn: String,
    destination_arn: Option<String>,
    max_number_of_messages_per_second: Option<i64>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase", deny_unknown_fields)]
pub(crate) struct ListTasks {
    source_arn: String,
    max_results: Option<i64>,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", deny_unknown_fields)]
pub(crate) struct TaskHandle {
    task_handle: String,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct Cancelled {
    approximate_number_of_messages_moved: u64,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct TaskList {
    results: Vec<ListedTask>,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct ListedTask {
    #[serde(skip_serializing_if = "Option::is_none")]
    task_handle: Option<String>,
    status: &'static str,
    source_arn: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    destination_arn: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    max_number_of_messages_per_second: Option<u32>,
    approximate_number_of_messages_moved: u64,
    approximate_number_of_messages_to_move: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    failure_reason: Option<String>,
    started_timestamp: u64,
}

/// Parses an ARN. The move task actions report a missing queue as `ResourceNotFoundException`.
fn parse_arn(cx: &Context<'_>, arn: &str) -> Result<TubeName> {
    cx.endpoint.parse_arn(arn).map_err(|error| match error {
        Error::Sqs(Kind::QueueDoesNotExist, message) => {
            Kind::ResourceNotFoundException.error(message)
        }
        error => error,
    })
}

pub(crate) async fn start(cx: &Context<'_>, request: StartTask) -> Result<TaskHandle> {
    let source = parse_arn(cx, &request.source_arn)?;
    cx.check(Access::Admin, &source)?;
    let destination = request.destination_arn.filter(|arn| !arn.is_empty());
    let destination = destination.map(|arn| parse_arn(cx, &arn)).transpose()?;
    let check_send = |queue: &str| cx.caller.check(Permission::Queue(Access::Produce, queue));
    match &destination {
        Some(destination) => check_send(destination.as_str())?,
        // Each message returns to its source, which can be any queue.
        None => check_send("*").map_err(|denied| {
            denied.with_advice("to move the messages to one queue, set DestinationArn")
        })?,
    }
    let rate = within(
        "MaxNumberOfMessagesPerSecond",
        request.max_number_of_messages_per_second,
        1..=500,
    )?;
    let (view, managed) = lookup::current_queue(cx.local, &source).await?;
    if managed.dead_letter_sources == 0 {
        return Err(invalid(
            "the source must be the dead-letter queue of another queue",
        ));
    }
    if let Some(destination) = &destination {
        check_destination(
            cx,
            &Settings::new(&source, managed.policy, &managed.annotations),
            destination,
        )?;
    }
    let subject = format!(
        "{source} to {}",
        destination.as_ref().map_or("its sources", TubeName::as_str)
    );
    // A move would make buried messages run, so only a return to the sources includes them.
    let buried = if destination.is_some() {
        0
    } else {
        view.buried
    };
    let task = Task {
        id: rand::random(),
        started: lookup::wall_ms(cx.local)?,
        destination,
        rate,
        to_move: view.ready + view.delayed + buried,
        moved: 0,
        moved_before_pass: None,
        status: Status::Running(Box::new(Selection::of_all(cx.local, &source).await?)),
    };
    let add = Tasks::update(cx.local, &source, |tasks| {
        if tasks.iter().any(Task::is_running) {
            return Err(invalid("the queue already has a running move task"));
        }
        tasks.insert(0, task.clone());
        Ok(Some(task.to_move))
    });
    cx.audit(subject, add).await?;
    Ok(TaskHandle {
        task_handle: handle(&source, task.id),
    })
}

fn check_destination(cx: &Context<'_>, source: &Settings, destination: &TubeName) -> Result<()> {
    check_same_group(cx.local, &source.name, "DestinationArn", destination)?;
    match lookup::applied_settings(cx.local, destination)? {
        None => Err(Kind::ResourceNotFoundException.error(format!(
            "the destination queue {destination} does not exist"
        ))),
        Some(found) if found.name == source.name => {
            Err(invalid("the destination must differ from the source"))
        }
        Some(found) if found.is_fifo() != source.is_fifo() => Err(invalid(
            "the source and the destination must both be FIFO or both standard",
        )),
        Some(_) => Ok(()),
    }
}

pub(crate) async fn list(cx: &Context<'_>, request: ListTasks) -> Result<TaskList> {
    let source = parse_arn(cx, &request.source_arn)?;
    cx.check_visible(&source)?;
    let max = within("MaxResults", request.max_results, 1..=10)?.unwrap_or(1);
    let (document, _) = Tasks::current(cx.local, &source).await?;
    let results = document.tasks.into_iter().take(max as usize).map(|task| {
        let task_handle = task.is_running().then(|| handle(&source, task.id));
        let (status, failure_reason) = match task.status {
            Status::Running(_) => ("RUNNING", None),
            Status::Completed => ("COMPLETED", None),
            Status::Cancelled => ("CANCELLED", None),
            Status::Failed(reason) => ("FAILED", Some(reason)),
        };
        ListedTask {
            task_handle,
            status,
            source_arn: request.source_arn.clone(),
            destination_arn: task.destination.map(|queue| cx.endpoint.arn(&queue)),
            max_number_of_messages_per_second: task.rate,
            approximate_number_of_messages_moved: task.moved,
            approximate_number_of_messages_to_move: task.to_move,
            failure_reason,
            started_timestamp: task.started,
        }
    });
    Ok(TaskList {
        results: results.collect(),
    })
}

pub(crate) async fn cancel(cx: &Context<'_>, request: TaskHandle) -> Result<Cancelled> {
    let (source, id) =
        parse_handle(&request.task_handle).ok_or_else(|| invalid("invalid TaskHandle"))?;
    cx.check(Access::Admin, &source)?;
    let mut moved = 0;
    let cancelling = async {
        moved = Tasks::update(cx.local, &source, |tasks| {
            let task = tasks
                .iter_mut()
                .find(|task| task.id == id && task.is_running());
            let task = task.ok_or_else(|| {
                Kind::ResourceNotFoundException.error("no running task has this handle")
            })?;
            task.status = Status::Cancelled;
            Ok(task.moved)
        })
        .await?;
        Ok(None)
    };
    cx.audit(&source, cancelling).await?;
    Ok(Cancelled {
        approximate_number_of_messages_moved: moved,
    })
}
