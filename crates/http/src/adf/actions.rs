//! What each action is in a managed queue. The left end comes first: what was put there has a more urgent priority than what
//! was put at the right end, and each has its place among its own.

use bytes::Bytes;
use trellis_api::{Code, Problem};
use trellis_queue::managed::{
    End, Message, Order, Policy, Refusal, Send, Sent, SetQueue, Settle, Settled, Settling,
};
use trellis_service::{AuditEntry, Caller, LocalQueues, delete_queue_and_messages, purge_queue};
use trellis_types::{JobId, Priority, Seconds, TubeName};
use trellis_wire::adf::{Action, Done, Request};

/// Of what was put at the right end.
const RIGHT: Priority = Priority(1 << 31);
/// Of what was put at the left end, or returned to it.
const LEFT: Priority = Priority((1 << 31) - 1);

/// Seconds after which a queue goes on if whoever held it back has died.
const PUT_BACK_WITHIN: u32 = 3;

/// Done, or why not, in plain words.
pub(super) type Outcome = Result<Done, String>;

/// One delivery of a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Delivery {
    pub(super) job: JobId,
    pub(super) attempt: u32,
}

/// The words of a problem for people who know nothing of the HTTP API.
pub(super) fn words(problem: &Problem, queue: &TubeName) -> String {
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
) -> Vec<Outcome> {
    let messages = pushes.iter().map(|request| {
        let (priority, order) = match request.action {
            Action::LeftPush => (LEFT, Order::Front),
            _ => (RIGHT, Order::Back),
        };
        Message {
            body: request.body.clone(),
            priority,
            delay_ms: 0,
            order,
            key: None,
            labels: Vec::new(),
            dedup: None,
            imported: None,
            trailer_bytes: 0,
            in_turn: false,
            ttr: None,
        }
    });
    let send = Send {
        tube: queue.clone(),
        request: None,
        messages: messages.collect(),
    };
    let mut told = local.execute(send.clone()).await;
    if told.as_ref().is_err_and(is_no_queue) {
        told = match create(local, queue).await {
            Ok(_) => local.execute(send).await,
            Err(problem) => Err(problem),
        };
    }
    let outcome = |sent: &Sent| match sent {
        Sent::New(job) | Sent::Duplicate(job) => Ok(Done::Pushed(job.0)),
        Sent::Refused(refusal) => Err(words(&Problem::from(*refusal), queue)),
    };
    match told {
        Ok(sent) => sent.iter().map(outcome).collect(),

        Err(problem) => vec![Err(words(&problem, queue)); pushes.len()],
    }
}

pub(super) fn is_no_queue(problem: &Problem) -> bool {
    problem.code() == Code::QueueNotFound
}

/// Makes a queue in which a message may return as often as it likes; whether there was none. A plain tube becomes one
/// with all that is in it.
pub(super) async fn create(local: &LocalQueues, queue: &TubeName) -> Result<bool, Problem> {
    let set = SetQueue {
        tube: queue.clone(),
        version: Some(0),
        policy: Policy {
            max_retries: None,
            retry_delay: Seconds(0),
            ..Policy::default()
        },
        salt: rand::random(),
        notes: Bytes::new(),
    };
    match local.execute(set).await {
        Ok(_) => Ok(true),
        Err(problem) if problem.code() == Code::Conflict => Ok(false),
        Err(problem) => Err(problem),
    }
}

/// Makes a tube a queue if there is one: what beanstalkd clients put there can be pulled, too.
pub(super) async fn adopt(local: &LocalQueues, queue: &TubeName) -> Result<(), Problem> {
    match local.queue(queue).await?.0.is_some() {
        true => create(local, queue).await.map(|_| ()),
        false => Err(Problem::from(Refusal::NoQueue)),
    }
}

/// What concerns a queue as a whole.
pub(super) async fn manage(local: &LocalQueues, caller: &Caller, request: &Request) -> Outcome {
    let queue = &request.queue;
    let audit = |action: &str| AuditEntry::new(caller, format_args!("Adf {action} {queue}"));
    let done = match request.action {
        Action::Count => count(local, queue).await.map(Done::Counted),
        Action::Clear => {
            let entry = audit("clear");
            let purged = purge_queue(local, queue, false).await;
            entry.finish_with(purged.as_ref().map(|count| Some(*count)));
            purged.map(Done::Counted)
        }
        Action::CreateQueue => {
            let entry = audit("createqueue");
            let Some(created) = create(local, queue)
                .await
                .map(|is_new| is_new.then_some(()))
                .transpose()
            else {
                entry.finish(&Code::Conflict.name(), None);
                return Err(format!("queue {queue} already exists"));
            };
            entry.finish_with(created.as_ref().map(|()| None));
            created.map(|()| Done::Plainly)
        }
        Action::DeleteQueue => {
            let (entry, messages) = (audit("deletequeue"), local.backlog(queue));
            let deleted = delete_queue_and_messages(local, queue).await;
            entry.finish_with(deleted.as_ref().map(|()| messages));
            deleted.map(|()| Done::Plainly)
        }
        // The others name a message.
        _ => Err(Problem::unexpected()),
    };
    done.map_err(|problem| words(&problem, queue))
}

async fn count(local: &LocalQueues, queue: &TubeName) -> Result<u64, Problem> {
    let view = local
        .queue(queue)
        .await?
        .0
        .ok_or_else(|| Problem::from(Refusal::NoQueue))?;
    Ok(view.ready + view.delayed)
}

/// How a pulled message is finished.
pub(super) fn end(action: Action) -> End {
    let back = |order, priority| End::Release {
        delay_ms: 0,
        order,
        priority: Some(priority),
    };
    match action {
        Action::Delete => End::Done,
        Action::RightCancel => back(Order::Back, RIGHT),
        _ => back(Order::Front, LEFT),
    }
}

/// Finishes deliveries of one queue, one after the other. Whether each was still there to be finished.
pub(super) async fn finish(
    local: &LocalQueues,
    queue: &TubeName,
    ends: impl IntoIterator<Item = (Delivery, End)>,
) -> Result<Vec<bool>, Problem> {
    let settling = |(delivery, end): (Delivery, End)| Settling {
        job: delivery.job,
        attempt: delivery.attempt,
        end,
        response: None,
    };
    let settle = Settle {
        tube: queue.clone(),
        items: ends.into_iter().map(settling).collect(),
    };
    let settled = local.execute(settle).await?;
    let is_done = |settled: &Settled| matches!(settled, Settled::Done | Settled::Late);
    Ok(settled.iter().map(is_done).collect())
}

/// Returns messages to the left end of their queue, the first of them leftmost. Whoever waits there gets the first one, so
/// nothing is delivered until all are back.
pub(super) async fn put_back(local: &LocalQueues, queue: &TubeName, messages: &[Delivery]) {
    let pause_left = async || {
        let name = queue.clone();
        local
            .read_linearizable(move |moment| moment.machine.queue(&name, moment.now)?.paused)
            .await
    };
    // From level 3 a queue delivers nothing before the end of the command.
    let pauses =
        messages.len() > 1 && !local.at_level_3() && matches!(pause_left().await, Ok(None));
    // Whatever fails here: they return all the same when their session ends.
    if pauses {
        let _ = local.pause(queue, Seconds(PUT_BACK_WITHIN)).await;
    }
    let newest_first: Vec<_> = messages
        .iter()
        .rev()
        .map(|message| (*message, end(Action::LeftCancel)))
        .collect();
    let _ = finish(local, queue, newest_first).await;
    // A longer pause is an operator's.
    if pauses && matches!(pause_left().await, Ok(Some(left)) if left <= PUT_BACK_WITHIN.into()) {
        let _ = local.pause(queue, Seconds(0)).await;
    }
}

/// What a client hears of a message that it names and does not have.
pub(super) fn not_pulled(id: &str) -> String {
    format!("no message is reserved by a pull with requestid {id:?}")
}
