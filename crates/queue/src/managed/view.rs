use std::sync::Arc;

use bytes::Bytes;
use trellis_types::{JobId, Priority, Seconds, SessionId, Timestamp, TubeName};

use super::{DeadLetterInfo, Phase, Policy, QueueError, Rate, Totals};
use crate::WorkerInfo;

/// What can be said of a queue, or of a plain tube, at one moment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QueueView {
    /// Its name.
    pub name: TubeName,
    /// Its settings; `None` for a plain tube.
    pub managed: Option<ManagedView>,
    /// May be delivered, but for limits and a pause.
    pub ready: u64,
    /// Will be ready later.
    pub delayed: u64,
    /// With workers.
    pub in_flight: u64,
    /// Laid aside.
    pub buried: u64,
    /// Bytes of all bodies.
    pub bytes: u64,
    /// When the oldest ready message was sent: the oldest of those that are first of their priority.
    pub oldest: Option<Timestamp>,
    /// Waiting workers.
    pub waiting: u64,
    /// Seconds of a running pause that are left.
    pub paused: Option<u64>,
}

/// The facts that explain whether a queue or plain tube is delivering.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QueueActivity {
    /// Its settings and counts.
    pub queue: QueueView,
    /// The limit that holds back all of its ready messages.
    pub blocker: Option<DeliveryBlocker>,
    /// Why a managed queue would refuse even the smallest message.
    pub send_error: Option<QueueError>,
    /// When a delivery last started, as far as this process has seen; otherwise 0.
    pub last_reserved: Timestamp,
    /// See [`DeadLetterCounts::ready`].
    pub ready_dead_letters: u64,
}

/// A limit that prevents deliveries.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DeliveryBlocker {
    /// This many messages may be in flight.
    Concurrency(u32),
    /// The rate limit is used up.
    Rate(Rate),
    /// Every ready message waits for another message of its key.
    Key {
        /// One of these keys.
        key: String,
        /// The message that it waits for, unless too many delayed ones precede that.
        blocked_by: Option<Box<MessageView>>,
    },
}

/// Dead letters that are in another queue than the one in which they failed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DeadLetterCounts {
    /// Those that failed in this queue.
    pub elsewhere: u64,
    /// Those that are ready in this queue. A lower bound if it also has other messages that are not ready.
    pub ready: u64,
}

/// What only a queue has.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ManagedView {
    /// Another one after each change.
    pub version: u64,
    /// Its settings.
    pub policy: Policy,
    /// What the doors note about it.
    pub annotations: Bytes,
    /// Since it was made.
    pub totals: Totals,
    /// Operations today.
    pub operations_today: u64,
    /// How many queues have it as their dead-letter queue.
    pub dead_letter_sources: u32,
    /// Whether it is being deleted.
    pub deleting: bool,
}

/// What can be said of a message, or of a plain job, at one moment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MessageView {
    /// Which.
    pub job: JobId,
    /// Where it is.
    pub queue: TubeName,
    /// Where it is in its life.
    pub phase: Phase,
    /// When it was sent.
    pub created: Timestamp,
    /// When it becomes ready, or its delivery ends.
    pub until: Option<Timestamp>,
    /// Who has it; nobody in particular if it is leased.
    pub holder: Option<SessionId>,
    /// The worker that has it, if that is known.
    pub worker: Option<Arc<WorkerInfo>>,
    /// Since when he has it, if that is known.
    pub reserved_at: Option<Timestamp>,
    /// Its urgency.
    pub priority: Priority,
    /// How long it may be kept.
    pub timeout: Seconds,
    /// Deliveries so far: the newest attempt.
    pub attempt: u32,
    /// Failures that count.
    pub failures: u32,
    /// What was said of the last one.
    pub error: String,
    /// Its key.
    pub key: Option<String>,
    /// Its labels.
    pub labels: Vec<(String, String)>,
    /// That it died, and where.
    pub dead_letter: Option<DeadLetterInfo>,
    /// Length of its stored body, including the trailer.
    pub body_bytes: u32,
    /// See [`Message::trailer_bytes`](super::Message::trailer_bytes).
    pub trailer_bytes: u32,
    /// When the first delivery that failed began, if that is known.
    pub first_delivered: Option<Timestamp>,
}

impl MessageView {
    /// Whether it is in this queue, or is one of its dead letters.
    pub fn belongs_to(&self, queue: &TubeName) -> bool {
        self.queue == *queue
            || self
                .dead_letter
                .as_ref()
                .is_some_and(|info| info.queue == *queue)
    }
}

/// The messages of one key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyView {
    /// The key.
    pub key: String,
    /// Its ready messages.
    pub waiting: u64,
    /// Those with workers.
    pub in_flight: u64,
    /// Whether its next one waits for an earlier one.
    pub blocked: bool,
}
