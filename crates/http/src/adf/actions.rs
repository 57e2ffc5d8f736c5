//! Maps Adf actions to commands on managed queues.
//!
//! The two ends of a queue are two adjacent priorities, of which the left one is delivered first.
//! Within its priority, a message pushed left goes to the front and one pushed right goes to the
//! back.

use bytes::Bytes;
use trellis_api::{Code, Problem};
use trellis_queue::managed::{
    Disposition, ExhaustedAction, Message, Policy, QueueError, QueuePosition, SendCommand,
    SendOutcome, SetQueue, SettleCommand, SettleOutcome, Settlement,
};
use trellis_service::{AuditEntry, Caller, LocalQueues, delete_queue_and_messages, purge_queue};
use trellis_types::{JobId, Priority, Seconds, TubeName};
use trellis_wire::adf::{Action, Request, Success};

/// The priority of messages that are pushed or returned to the right end.
const RIGHT_PRIORITY: Priority = Priority(1 << 31);
/// The priority of messages that are pushed or returned to the left end.
const LEFT_PRIORITY: Priority = Priority((1 << 31) - 1);

/// The result of an action, or the error text for the client.
pub(super) type ActionResult = Result<Success, String>;

/// One delivery of a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Delivery {
    pub(super) job: JobId,
    pub(super) attempt: u32,
}

/// The error text for an Adf client, with advice on creating a missing queue.
pub(super) fn error_text(problem: &Problem, queue: &TubeName) -> String {
    match problem.missing_queue() {
        Some(_) => format!("queue {queue} does not exist: create it with createqueue or a push"),
        None => problem.detail().to_owned(),
    }
}

/// Pushes messages to one queue in order, and returns one result for each. Creates the queue if it
/// does not exist.
pub(super) async fn push(
    local: &LocalQueues,
    queue: &TubeName,
    pushes: &[&Request],
) -> Vec<ActionResult> {
    let messages = pushes.iter().map(|request| {
        let (priority, position) = match request.action {
            Action::LeftPush => (LEFT_PRIORITY, QueuePosition::Front),
            _ => (RIGHT_PRIORITY, QueuePosition::Back),
        };
        Message {
            position,
            ..Message::new(request.body.clone(), priority, 0)
        }
    });
    let send = SendCommand {
        tube: queue.clone(),
        idempotency_key: None,
        messages: messages.collect(),
    };
    let mut result = local.execute(send.clone()).await;
    if result.as_ref().is_err_and(is_queue_not_found) {
        result = match create_queue(local, queue).await {
            Ok(_) => local.execute(send.clone()).await,
            Err(problem) => Err(problem),
        };
    }
    let to_result = |(sent, message): (&SendOutcome, &Message)| match sent.job() {
        Ok(job) => Ok(Success::Pushed(job.0)),
        Err(error) => Err(error_text(
            &local.send_problem(queue, message, error),
            queue,
        )),
    };
    match result {
        Ok(sent) => sent.iter().zip(&send.messages).map(to_result).collect(),
        Err(problem) => vec![Err(error_text(&problem, queue)); pushes.len()],
    }
}

pub(super) fn is_queue_not_found(problem: &Problem) -> bool {
    problem.code() == Code::QueueNotFound
}

/// Creates a queue with unlimited retries and no retry delay. Returns false if it already exists. A
/// plain tube is converted and keeps its jobs.
pub(super) async fn create_queue(local: &LocalQueues, queue: &TubeName) -> Result<bool, Problem> {
    let command = SetQueue {
        tube: queue.clone(),
        version: Some(0),
        policy: Policy {
            max_retries: None,
            retry_delay: Seconds(0),
            exhausted: Some(ExhaustedAction::Bury),
            ..Policy::default()
        },
        salt: rand::random(),
        queues_max: None,
        annotations: Bytes::new(),
    };
    match local.execute(command).await {
        Ok(_) => Ok(true),
        Err(problem) if problem.code() == Code::Conflict => Ok(false),
        Err(problem) => Err(problem),
    }
}

/// Converts an existing plain tube to a queue, so that Adf clients can pull the jobs that
/// beanstalkd clients put there. Fails if no tube has this name.
pub(super) async fn convert_tube(local: &LocalQueues, queue: &TubeName) -> Result<(), Problem> {
    if local.queue(queue).await?.0.is_some() {
        create_queue(local, queue).await.map(|_| ())
    } else {
        Err(Problem::from(QueueError::NoQueue))
    }
}

/// Executes an action on a whole queue: `count`, `clear`, `createqueue` or `deletequeue`.
pub(super) async fn run_queue_action(
    local: &LocalQueues,
    caller: &Caller,
    request: &Request,
) -> ActionResult {
    let (local, queue) = (&local.for_client(caller), &request.queue);
    let audit = |action: &str| AuditEntry::new(caller, format_args!("Adf {action} {queue}"));
    let result = match request.action {
        Action::Count => count(local, queue).await.map(Success::Count),
        Action::Clear => {
            let entry = audit("clear");
            let purged = purge_queue(local, queue, false).await;
            entry.finish_with(purged.as_ref().map(|count| Some(*count)));
            purged.map(Success::Count)
        }
        Action::CreateQueue => {
            let entry = audit("createqueue");
            let Some(created) = create_queue(local, queue)
                .await
                .map(|is_new| is_new.then_some(()))
                .transpose()
            else {
                entry.finish(&Code::Conflict.name(), None);
                return Err(format!("queue {queue} already exists"));
            };
            entry.finish_with(created.as_ref().map(|()| None));
            created.map(|()| Success::Empty)
        }
        Action::DeleteQueue => {
            let (entry, messages) = (audit("deletequeue"), local.backlog(queue));
            let deleted = delete_queue_and_messages(local, queue).await;
            entry.finish_with(deleted.as_ref().map(|()| messages));
            deleted.map(|()| Success::Empty)
        }
        // The callers handle pushes, pulls and settlements themselves.
        _ => Err(Problem::unexpected()),
    };
    result.map_err(|problem| error_text(&problem, queue))
}

async fn count(local: &LocalQueues, queue: &TubeName) -> Result<u64, Problem> {
    let view = local
        .queue(queue)
        .await?
        .0
        .ok_or_else(|| Problem::from(QueueError::NoQueue))?;
    Ok(view.ready + view.delayed)
}

/// How `delete`, `rcancel` or `lcancel` settles a pulled message.
pub(super) fn disposition_of(action: Action) -> Disposition {
    let release = |position, priority| Disposition::Release {
        delay_ms: 0,
        position,
        priority: Some(priority),
    };
    match action {
        Action::Delete => Disposition::Ack,
        Action::RightCancel => release(QueuePosition::Back, RIGHT_PRIORITY),
        _ => release(QueuePosition::Front, LEFT_PRIORITY),
    }
}

/// Settles deliveries of one queue in order, with one command. Returns for each whether the
/// settlement took effect.
pub(super) async fn settle(
    local: &LocalQueues,
    queue: &TubeName,
    dispositions: impl IntoIterator<Item = (Delivery, Disposition)>,
) -> Result<Vec<bool>, Problem> {
    let to_settlement = |(delivery, disposition): (Delivery, Disposition)| Settlement {
        job: delivery.job,
        attempt: delivery.attempt,
        disposition,
        response: None,
    };
    let command = SettleCommand {
        tube: queue.clone(),
        items: dispositions.into_iter().map(to_settlement).collect(),
        receipt_handles: false,
    };
    let settled = local.execute(command).await?;
    let is_settled =
        |settled: &SettleOutcome| matches!(settled, SettleOutcome::Applied | SettleOutcome::Late);
    Ok(settled.iter().map(is_settled).collect())
}

/// Returns deliveries to the left end of their queue, so that the first of `messages` is leftmost.
///
/// They are released in reverse order. A waiting worker must not get one before all are back, or it
/// would get the last one first.
pub(super) async fn return_to_front(local: &LocalQueues, queue: &TubeName, messages: &[Delivery]) {
    // A queue delivers nothing until the settle command ends.
    let reversed: Vec<_> = messages
        .iter()
        .rev()
        .map(|message| (*message, disposition_of(Action::LeftCancel)))
        .collect();
    // Errors are ignored, because the messages also return when their sessions end.
    let _ = settle(local, queue, reversed).await;
}

/// The error text for a settlement whose request ID has no reserved message.
pub(super) fn not_pulled_error(id: &str) -> String {
    format!("no message is reserved by a pull with requestid {id:?}")
}
