//! What each action is in a managed queue. The left end comes first: what was put there has a more urgent priority than what
//! was put at the right end, and each has its place among its own.

use bytes::Bytes;
use trellis_api::{Code, Problem};
use trellis_queue::managed::{
    Disposition, Message, Policy, QueueError, QueuePosition, SendCommand, SendOutcome, SetQueue,
    SettleCommand, SettleOutcome, Settlement,
};
use trellis_service::{AuditEntry, Caller, LocalQueues, delete_queue_and_messages, purge_queue};
use trellis_types::{JobId, Priority, Seconds, TubeName};
use trellis_wire::adf::{Action, Request, Success};

/// Of what was put at the right end.
const RIGHT_PRIORITY: Priority = Priority(1 << 31);
/// Of what was put at the left end, or returned to it.
const LEFT_PRIORITY: Priority = Priority((1 << 31) - 1);

/// Seconds after which a queue goes on if whoever held it back has died.
const RETURN_PAUSE_SECONDS: u32 = 3;

/// Done, or why not, in plain words.
pub(super) type ActionResult = Result<Success, String>;

/// One delivery of a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Delivery {
    pub(super) job: JobId,
    pub(super) attempt: u32,
}

/// The words of a problem for people who know nothing of the HTTP API.
pub(super) fn error_text(problem: &Problem, queue: &TubeName) -> String {
    match problem.code() {
        // While a name is being reassigned, the detail has no advice for HTTP clients and explains that.
        Code::QueueNotFound if problem.reason() != problem.detail() => {
            format!("queue {queue} does not exist: create it with createqueue or a push")
        }
        _ => problem.detail().to_owned(),
    }
}

/// Puts messages into one queue, in their order. One that does not exist is made.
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
            body: request.body.clone(),
            priority,
            delay_ms: 0,
            position,
            key: None,
            labels: Vec::new(),
            dedup: None,
            imported: None,
            trailer_bytes: 0,
            keeps_key_order: false,
            ttr: None,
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
            Ok(_) => local.execute(send).await,
            Err(problem) => Err(problem),
        };
    }
    let to_result = |sent: &SendOutcome| match sent {
        SendOutcome::New(job) | SendOutcome::Duplicate(job) => Ok(Success::Pushed(job.0)),
        SendOutcome::Refused(error) => Err(error_text(&Problem::from(*error), queue)),
    };
    match result {
        Ok(sent) => sent.iter().map(to_result).collect(),

        Err(problem) => vec![Err(error_text(&problem, queue)); pushes.len()],
    }
}

pub(super) fn is_queue_not_found(problem: &Problem) -> bool {
    problem.code() == Code::QueueNotFound
}

/// Makes a queue in which a message may return as often as it likes; whether there was none. A plain tube becomes one
/// with all that is in it.
pub(super) async fn create_queue(local: &LocalQueues, queue: &TubeName) -> Result<bool, Problem> {
    let command = SetQueue {
        tube: queue.clone(),
        version: Some(0),
        policy: Policy {
            max_retries: None,
            retry_delay: Seconds(0),
            ..Policy::default()
        },
        salt: rand::random(),
        annotations: Bytes::new(),
    };
    match local.execute(command).await {
        Ok(_) => Ok(true),
        Err(problem) if problem.code() == Code::Conflict => Ok(false),
        Err(problem) => Err(problem),
    }
}

/// Makes a tube a queue if there is one: what beanstalkd clients put there can be pulled, too.
pub(super) async fn convert_tube(local: &LocalQueues, queue: &TubeName) -> Result<(), Problem> {
    match local.queue(queue).await?.0.is_some() {
        true => create_queue(local, queue).await.map(|_| ()),
        false => Err(Problem::from(QueueError::NoQueue)),
    }
}

/// What concerns a queue as a whole.
pub(super) async fn run_queue_action(
    local: &LocalQueues,
    caller: &Caller,
    request: &Request,
) -> ActionResult {
    let queue = &request.queue;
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
        // The others name a message.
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

/// How a pulled message is finished.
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

/// Finishes deliveries of one queue, one after the other. Whether each was still there to be finished.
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
    };
    let settled = local.execute(command).await?;
    let is_settled =
        |settled: &SettleOutcome| matches!(settled, SettleOutcome::Applied | SettleOutcome::Late);
    Ok(settled.iter().map(is_settled).collect())
}

/// Returns messages to the left end of their queue, the first of them leftmost. Whoever waits there gets the first one, so
/// nothing is delivered until all are back.
pub(super) async fn return_to_front(local: &LocalQueues, queue: &TubeName, messages: &[Delivery]) {
    let remaining_pause = async || {
        let name = queue.clone();
        local
            .read_linearizable(move |replica| replica.machine.queue(&name, replica.now)?.paused)
            .await
    };
    // From level 3 a queue delivers nothing before the end of the command.
    let needs_pause =
        messages.len() > 1 && !local.at_level_3() && matches!(remaining_pause().await, Ok(None));
    // Whatever fails here: they return all the same when their session ends.
    if needs_pause {
        let _ = local.pause(queue, Seconds(RETURN_PAUSE_SECONDS)).await;
    }
    let reversed: Vec<_> = messages
        .iter()
        .rev()
        .map(|message| (*message, disposition_of(Action::LeftCancel)))
        .collect();
    let _ = settle(local, queue, reversed).await;
    // A longer pause is an operator's.
    if needs_pause
        && matches!(remaining_pause().await, Ok(Some(remaining)) if remaining <= RETURN_PAUSE_SECONDS.into())
    {
        let _ = local.pause(queue, Seconds(0)).await;
    }
}

/// What a client hears of a message that it names and does not have.
pub(super) fn not_pulled_error(id: &str) -> String {
    format!("no message is reserved by a pull with requestid {id:?}")
}
