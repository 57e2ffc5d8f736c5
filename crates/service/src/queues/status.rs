//! Explains whether a queue is delivering messages, and why not. The status is not stored, but derived on each request.

use trellis_api::{
    Problem,
    fields::message_id,
    queues::QueueSummary,
    status::{QueueCondition, QueueStatus},
};
use trellis_node::Node;
use trellis_push::{Annotations, DeliveryKind, OutgoingMode, Push};
use trellis_queue::managed::{DeliveryBlocker, MessageView, Phase, QueueActivity, QueueError};
use trellis_types::{Timestamp, TubeName};

/// The number of queues per read, which limits how long a read blocks `apply`.
const QUEUES_PER_READ: usize = 200;
/// Workers count as missing only after this many seconds without a delivery, because a worker may poll or be between
/// two messages.
const WORKER_GAP_S: u64 = 10;
/// A pause of at least this length, a year, is reported as lasting until the queue is resumed.
const TIMED_PAUSE_MAX_S: u64 = 365 * 86_400;

/// The state of a queue's webhook on this node, apart from the queue's own settings.
struct WebhookState {
    outgoing: OutgoingMode,
    error: Option<String>,
}

/// Returns the status of each queue, as this node has applied it, or `None` for one that no longer exists.
pub(crate) fn statuses(node: &Node, push: &Push, names: &[TubeName]) -> Vec<Option<QueueStatus>> {
    let (clock, outgoing) = (
        node.data_plane().cluster_time().unwrap_or_default(),
        push.outgoing(),
    );
    let mut statuses = Vec::with_capacity(names.len());
    for names in names.chunks(QUEUES_PER_READ) {
        let read = node.data_plane().with_machine(|machine| {
            let now = clock.max(machine.now());
            (
                names
                    .iter()
                    .map(|name| machine.activity(name, now))
                    .collect::<Vec<_>>(),
                now,
            )
        });
        // The annotations are parsed after the read, because the read blocks `apply`.
        let (activities, now) = read.unwrap_or_default();
        statuses.extend(activities.into_iter().map(|activity| {
            let activity = activity?;
            let managed = activity.queue.managed.as_ref();
            let error =
                managed.and_then(|view| push.current_error(&activity.queue.name, view.totals.done));
            Some(status(&activity, &WebhookState { outgoing, error }, now))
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

fn new_status(
    code: QueueCondition,
    needs_attention: bool,
    detail: impl Into<String>,
) -> QueueStatus {
    QueueStatus {
        code,
        detail: detail.into(),
        needs_attention,
    }
}

/// Chooses the status of a queue. A reason that stops deliveries takes precedence over a refusal of new messages,
/// because a full queue is usually its result.
fn status(activity: &QueueActivity, webhook_state: &WebhookState, now: Timestamp) -> QueueStatus {
    let queue = &activity.queue;
    if queue
        .managed
        .as_ref()
        .is_some_and(|managed| managed.deleting)
    {
        return new_status(
            QueueCondition::Deleting,
            false,
            "The queue is being deleted.",
        );
    }
    let stopped = pause_status(activity)
        .or_else(|| webhook_status(activity, webhook_state))
        .or_else(|| limit_status(activity.blocker.as_ref()?, now).into())
        .or_else(|| no_workers_status(activity, now));
    match (stopped, activity.send_error.map(send_error_status)) {
        (Some(stopped), Some(refused)) => new_status(
            stopped.code,
            stopped.needs_attention || refused.needs_attention,
            format!("{} {}", stopped.detail, refused.detail),
        ),
        (Some(status), None) | (None, Some(status)) => status,
        (None, None) if queue.ready + queue.in_flight > 0 => new_status(
            QueueCondition::Active,
            false,
            "Messages are being delivered.",
        ),
        (None, None) if queue.delayed > 0 => new_status(
            QueueCondition::Idle,
            false,
            "No message is ready, but some are delayed or await a retry.",
        ),
        (None, None) => new_status(QueueCondition::Idle, false, "No message is ready."),
    }
}

fn pause_status(activity: &QueueActivity) -> Option<QueueStatus> {
    let detail = match activity.queue.paused? {
        remaining_s @ ..TIMED_PAUSE_MAX_S => {
            format!("Delivery is paused for another {remaining_s} s.")
        }
        _ => "Delivery is paused until the queue is resumed.".to_owned(),
    };
    Some(new_status(
        QueueCondition::Paused,
        activity.queue.ready > 0,
        detail,
    ))
}

fn webhook_status(activity: &QueueActivity, webhook_state: &WebhookState) -> Option<QueueStatus> {
    let queue = &activity.queue;
    let annotations =
        Some(&queue.managed.as_ref()?.annotations).filter(|annotations| !annotations.is_empty())?;
    let consumer = Annotations::read(annotations)
        .consumer
        .filter(|stored| stored.kind == DeliveryKind::Url)?;
    if let Some(reason) = consumer.stopped {
        let detail =
            format!("The webhook is stopped because {reason}. Set it again to restart it.");
        return Some(new_status(QueueCondition::ReceiverStopped, true, detail));
    }
    let paused = match webhook_state.outgoing {
        OutgoingMode::On => None,
        OutgoingMode::Paused => Some("All webhooks are paused"),
        OutgoingMode::Restored => Some("All webhooks are paused after a restore"),
    };
    if let Some(paused) = paused {
        let detail = format!("{paused}. Start them with `trellis outgoing resume`.");
        return Some(new_status(QueueCondition::OutgoingPaused, true, detail));
    }
    // The error is reported even for an empty queue, because its messages may all have been dropped.
    let error = webhook_state.error.as_ref()?;
    let detail = format!("The webhook receiver is failing ({error}).");
    Some(new_status(QueueCondition::ReceiverFailing, true, detail))
}

fn limit_status(delivery_blocker: &DeliveryBlocker, now: Timestamp) -> QueueStatus {
    match delivery_blocker {
        DeliveryBlocker::Concurrency(limit) => {
            let detail = format!("The queue is at its concurrency limit of {limit}.");
            new_status(QueueCondition::ConcurrencyLimited, false, detail)
        }
        DeliveryBlocker::Rate(rate) => {
            let detail = format!(
                "The queue is at its rate limit of {} per {} s.",
                rate.deliveries, rate.per.0
            );
            new_status(QueueCondition::RateLimited, false, detail)
        }
        DeliveryBlocker::Key { key, blocked_by } => {
            let is_retrying = blocked_by
                .as_ref()
                .is_some_and(|message| message.phase == Phase::Delayed);
            let blocked_by = blocked_by.as_ref().map_or_else(
                || "an earlier message".to_owned(),
                |message| describe_blocker(message, now),
            );
            new_status(
                QueueCondition::BlockedByKey,
                is_retrying,
                format!("Key {key:?} is blocked behind {blocked_by}."),
            )
        }
    }
}

fn describe_blocker(message: &MessageView, now: Timestamp) -> String {
    let id = message_id(message.job);
    if message.phase == Phase::InFlight {
        return format!("{id}, which is in flight");
    }
    let remaining_s = message
        .until
        .map_or(0, |until| until.ms_since(now).div_ceil(1_000));
    match message.error.as_str() {
        "" => format!("{id}, which is retried in {remaining_s} s"),
        error => format!("{id}, which failed ({error}) and is retried in {remaining_s} s"),
    }
}

fn no_workers_status(activity: &QueueActivity, now: Timestamp) -> Option<QueueStatus> {
    let queue = &activity.queue;
    let was_active = activity.last_reserved != Timestamp(0)
        && now.seconds_since(activity.last_reserved) < WORKER_GAP_S;
    if queue.ready == 0 || queue.waiting > 0 || queue.in_flight > 0 || was_active {
        return None;
    }
    if queue.ready <= activity.ready_dead_letters {
        let detail = "The queue holds dead letters of other queues.";
        return Some(new_status(QueueCondition::HoldsDeadLetters, false, detail));
    }
    let age = queue.oldest.map_or(0, |sent| now.seconds_since(sent));
    let detail = "Messages are ready, but no worker is taking them.";
    Some(new_status(
        QueueCondition::NoWorkers,
        age >= WORKER_GAP_S,
        detail,
    ))
}

fn send_error_status(refusal: QueueError) -> QueueStatus {
    match refusal {
        QueueError::Closed => new_status(
            QueueCondition::Closed,
            false,
            "The queue is closed to new messages.",
        ),
        _ => {
            let detail = format!(
                "New messages are refused: {}.",
                Problem::from(refusal).detail()
            );
            new_status(QueueCondition::Full, true, detail)
        }
    }
}
