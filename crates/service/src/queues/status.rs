//! Explains whether a queue is delivering. The status is derived on each request, so it cannot become stale.

use trellis_api::{
    Problem,
    fields::message_id,
    queues::QueueSummary,
    status::{QueueCondition, QueueStatus},
};
use trellis_node::Node;
use trellis_push::{Kind, Notes, Outgoing, Push};
use trellis_queue::managed::{Activity, MessageView, Obstacle, Phase, Refusal};
use trellis_types::{Timestamp, TubeName};

/// Limits how long one read blocks `apply`.
const QUEUES_PER_READ: usize = 200;
/// A worker that is between two messages, or that polls, is not missing before this many seconds.
const WORKER_GAP_S: u64 = 10;
/// A longer pause, which is a year, is one until the queue is resumed.
const TIMED_PAUSE_MAX_S: u64 = 365 * 86_400;

/// What this node knows about the webhook of a queue, beyond the replicated settings.
struct Sender {
    outgoing: Outgoing,
    error: Option<String>,
}

/// Returns the status of each queue that still exists, as this node has applied it.
pub(crate) fn statuses(node: &Node, push: &Push, names: &[TubeName]) -> Vec<Option<QueueStatus>> {
    let (clock, outgoing) = (
        node.core().cluster_time().unwrap_or_default(),
        push.outgoing(),
    );
    let mut statuses = Vec::with_capacity(names.len());
    for names in names.chunks(QUEUES_PER_READ) {
        let read = node.core().look(|machine| {
            let now = clock.max(machine.now());
            (
                names
                    .iter()
                    .map(|name| machine.activity(name, now))
                    .collect::<Vec<_>>(),
                now,
            )
        });
        // Consumers are parsed after the read, which blocks `apply`.
        let (activities, now) = read.unwrap_or_default();
        statuses.extend(activities.into_iter().map(|activity| {
            let activity = activity?;
            let managed = activity.queue.managed.as_ref();
            let error =
                managed.and_then(|it| push.current_error(&activity.queue.name, it.totals.done));
            Some(status(&activity, &Sender { outgoing, error }, now))
        }));
    }
    statuses
}

/// Sets the status of the listed queues, which must belong to this group.
pub(crate) fn add_statuses(node: &Node, push: &Push, queues: &mut [QueueSummary]) {
    let named = queues
        .iter_mut()
        .filter_map(|queue| Some((TubeName::parse(queue.name.as_bytes()).ok()?, queue)));
    let (names, queues): (Vec<_>, Vec<_>) = named.unzip();
    for (queue, status) in queues.into_iter().zip(statuses(node, push, &names)) {
        queue.status = status;
    }
}

fn new(code: QueueCondition, needs_attention: bool, detail: impl Into<String>) -> QueueStatus {
    QueueStatus {
        code,
        detail: detail.into(),
        needs_attention,
    }
}

/// What stops deliveries comes first, because a full queue is usually its result.
fn status(activity: &Activity, sender: &Sender, now: Timestamp) -> QueueStatus {
    let queue = &activity.queue;
    if queue
        .managed
        .as_ref()
        .is_some_and(|managed| managed.deleting)
    {
        return new(
            QueueCondition::Deleting,
            false,
            "The queue is being deleted.",
        );
    }
    let stopped = pause(activity)
        .or_else(|| webhook(activity, sender))
        .or_else(|| limit(activity.obstacle.as_ref()?, now).into())
        .or_else(|| missing_workers(activity, now));
    match (stopped, activity.refusal.map(refusal)) {
        (Some(stopped), Some(refused)) => new(
            stopped.code,
            stopped.needs_attention || refused.needs_attention,
            format!("{} {}", stopped.detail, refused.detail),
        ),
        (Some(status), None) | (None, Some(status)) => status,
        (None, None) if queue.ready + queue.in_flight > 0 => new(
            QueueCondition::Active,
            false,
            "Messages are being delivered.",
        ),
        (None, None) if queue.delayed > 0 => new(
            QueueCondition::Idle,
            false,
            "No message is ready, but some are delayed or await a retry.",
        ),
        (None, None) => new(QueueCondition::Idle, false, "No message is ready."),
    }
}

fn pause(activity: &Activity) -> Option<QueueStatus> {
    let detail = match activity.queue.paused? {
        left @ ..TIMED_PAUSE_MAX_S => format!("Delivery is paused for another {left} s."),
        _ => "Delivery is paused until the queue is resumed.".to_owned(),
    };
    Some(new(
        QueueCondition::Paused,
        activity.queue.ready > 0,
        detail,
    ))
}

fn webhook(activity: &Activity, sender: &Sender) -> Option<QueueStatus> {
    let queue = &activity.queue;
    let notes = Some(&queue.managed.as_ref()?.notes).filter(|notes| !notes.is_empty())?;
    let consumer = Notes::read(notes)
        .consumer
        .filter(|it| it.kind == Kind::Url)?;
    if let Some(reason) = consumer.stopped {
        let detail =
            format!("The webhook is stopped because {reason}. Set it again to restart it.");
        return Some(new(QueueCondition::ReceiverStopped, true, detail));
    }
    let paused = match sender.outgoing {
        Outgoing::On => None,
        Outgoing::Paused => Some("All webhooks are paused"),
        Outgoing::Restored => Some("All webhooks are paused after a restore"),
    };
    if let Some(paused) = paused {
        let detail = format!("{paused}. Start them with `trellis outgoing resume`.");
        return Some(new(QueueCondition::OutgoingPaused, true, detail));
    }
    // This applies to an empty queue too, whose messages may all have been dropped.
    let error = sender.error.as_ref()?;
    let detail = format!("The webhook receiver is failing ({error}).");
    Some(new(QueueCondition::ReceiverFailing, true, detail))
}

fn limit(obstacle: &Obstacle, now: Timestamp) -> QueueStatus {
    match obstacle {
        Obstacle::Concurrency(limit) => {
            let detail = format!("The queue is at its concurrency limit of {limit}.");
            new(QueueCondition::ConcurrencyLimited, false, detail)
        }
        Obstacle::Rate(rate) => {
            let detail = format!(
                "The queue is at its rate limit of {} per {} s.",
                rate.starts, rate.per.0
            );
            new(QueueCondition::RateLimited, false, detail)
        }
        Obstacle::Key { key, behind } => {
            let is_retrying = behind.as_ref().is_some_and(|it| it.phase == Phase::Delayed);
            let behind = behind
                .as_ref()
                .map_or_else(|| "an earlier message".to_owned(), |it| blocker(it, now));
            new(
                QueueCondition::BlockedByKey,
                is_retrying,
                format!("Key {key:?} is blocked behind {behind}."),
            )
        }
    }
}

fn blocker(message: &MessageView, now: Timestamp) -> String {
    let id = message_id(message.job);
    if message.phase == Phase::InFlight {
        return format!("{id}, which is in flight");
    }
    let left = message
        .until
        .map_or(0, |until| until.ms_since(now).div_ceil(1_000));
    match message.error.as_str() {
        "" => format!("{id}, which is retried in {left} s"),
        error => format!("{id}, which failed ({error}) and is retried in {left} s"),
    }
}

fn missing_workers(activity: &Activity, now: Timestamp) -> Option<QueueStatus> {
    let queue = &activity.queue;
    let was_active = activity.last_reserved != Timestamp(0)
        && now.seconds_since(activity.last_reserved) < WORKER_GAP_S;
    if queue.ready == 0 || queue.waiting > 0 || queue.in_flight > 0 || was_active {
        return None;
    }
    if queue.ready <= activity.ready_dead_letters {
        let detail = "The queue holds dead letters of other queues.";
        return Some(new(QueueCondition::HoldsDeadLetters, false, detail));
    }
    let age = queue.oldest.map_or(0, |sent| now.seconds_since(sent));
    let detail = "Messages are ready, but no worker is taking them.";
    Some(new(QueueCondition::NoWorkers, age >= WORKER_GAP_S, detail))
}

fn refusal(refusal: Refusal) -> QueueStatus {
    match refusal {
        Refusal::Closed => new(
            QueueCondition::Closed,
            false,
            "The queue is closed to new messages.",
        ),
        _ => {
            let detail = format!(
                "New messages are refused: {}.",
                Problem::from(refusal).detail()
            );
            new(QueueCondition::Full, true, detail)
        }
    }
}
