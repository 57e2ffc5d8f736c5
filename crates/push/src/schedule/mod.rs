//! Messages that are sent at times: once, or again and again.
//!
//! A schedule is a document. It says when it is due next, and only who names its present version can replace it: so of two
//! leaders that find it due one sends the message, and the other hears that it was sent.

mod cron_syntax;
mod own_queues;
mod scheduler;
mod timing;
mod url_change;

use base64::{Engine as _, engine::general_purpose::STANDARD};
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use trellis_queue::{
    Machine,
    managed::{Message, QueuePosition, SendCommand},
};
use trellis_types::{Priority, TubeName};

pub use own_queues::OWN_QUEUE_PREFIX;
pub(crate) use scheduler::{run, send_now};
pub use timing::{Timing, TimingError};
pub(crate) use url_change::finish_url_change;

/// For how many seconds a missed run is reported.
const MISSED_REPORTED_FOR_S: i64 = 3_600;

/// A schedule, as it is kept. What a newer release wrote stays.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Schedule {
    /// When.
    pub timing: Timing,
    /// Where its messages go.
    pub queue: String,
    /// What it sends.
    pub message: MessageTemplate,
    /// What happens to times at which nothing could be sent.
    #[serde(default)]
    pub missed: MissedRunPolicy,
    /// It sends nothing.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub paused: bool,
    /// When it is due next, in seconds since 1970; `None`: never again.
    pub next: Option<i64>,
    /// What became of the last time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last: Option<LastRun>,
    /// When a run was last found to be late, in seconds since 1970.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    missed_at: Option<i64>,
    /// A URL that was saved with this schedule and has not been set on its queue yet.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pending_url: Option<String>,
    #[serde(flatten)]
    others: Map<String, Value>,
}

/// What a schedule sends.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MessageTemplate {
    /// Its body, in base64: JSON is sent as the text that it was.
    body: String,
    /// Its urgency.
    pub priority: u32,
}

/// What happens when a time is over and nothing could be sent then.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum MissedRunPolicy {
    /// One message follows as soon as possible, for all that were missed.
    #[default]
    Once,
    /// They are left out.
    Skip,
}

/// The last time that a schedule was due.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LastRun {
    /// When it was due, in seconds since 1970.
    pub due: i64,
    /// When the message was sent, or left out.
    pub at: i64,
    /// Whether there is a message.
    pub sent: bool,
    /// How many times before it were left out or follow with this one.
    #[serde(default, skip_serializing_if = "is_none")]
    pub missed: u32,
    /// The totals of its queue just before the message was sent, which show later what became of it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub totals: Option<DeliveryTotals>,
}

/// How many deliveries of a queue have succeeded and failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeliveryTotals {
    done: u64,
    failed: u64,
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde asks so")]
pub(crate) fn is_none(count: &u32) -> bool {
    *count == 0
}

impl MessageTemplate {
    /// One with this body.
    pub fn new(body: &[u8], priority: u32) -> Self {
        Self {
            body: STANDARD.encode(body),
            priority,
        }
    }

    /// Its body.
    pub fn body(&self) -> Bytes {
        // It was written here.
        STANDARD.decode(&self.body).unwrap_or_default().into()
    }
}

impl Schedule {
    /// A new one, due next after `now` (seconds since 1970).
    ///
    /// # Errors
    ///
    /// [`BadTiming`]
    pub fn new(
        timing: Timing,
        queue: &TubeName,
        message: MessageTemplate,
        missed: MissedRunPolicy,
        now: i64,
    ) -> Result<Self, TimingError> {
        let next = timing.next_after(now)?;
        Ok(Self {
            timing,
            queue: queue.to_string(),
            message,
            missed,
            paused: false,
            next,
            last: None,
            missed_at: None,
            pending_url: None,
            others: Map::new(),
        })
    }

    /// As it is kept; `None` if it can't be understood.
    pub fn read(value: &[u8]) -> Option<Self> {
        serde_json::from_slice(value).ok()
    }

    /// To be kept.
    pub fn to_bytes(&self) -> Bytes {
        serde_json::to_vec(self).unwrap_or_default().into()
    }

    /// The first times after `now`.
    pub fn next_times(&self, now: i64, count: usize) -> Vec<i64> {
        let mut times = Vec::new();
        let mut from = now;
        while times.len() < count
            && let Ok(Some(next)) = self.timing.next_after(from)
        {
            times.push(next);
            from = next;
        }
        times
    }

    /// Takes over the history of the schedule that it replaces. A run that is owed stays owed if the times are the
    /// same; a pause ends without one.
    pub fn inherit_from(&mut self, previous: Self) {
        if self.timing == previous.timing && !previous.paused && previous.next.is_some() {
            self.next = previous.next;
        }
        (self.last, self.missed_at) = (previous.last, previous.missed_at);
    }

    /// Whether a run is overdue, or was late or left out within the last hour.
    pub fn has_missed_run(&self, now: i64) -> bool {
        let is_overdue = self
            .next
            .is_some_and(|due| due < now - scheduler::LATE_MAX_S);
        !self.paused
            && (is_overdue
                || self
                    .missed_at
                    .is_some_and(|at| now < at + MISSED_REPORTED_FOR_S))
    }

    fn delivery_totals(&self, machine: &Machine) -> Option<DeliveryTotals> {
        let (_, totals) = machine.settings(&TubeName::parse(self.queue.as_bytes()).ok()?)?;
        Some(DeliveryTotals {
            done: totals.done,
            failed: totals.failed + totals.died + totals.expired,
        })
    }

    /// `None` once a message of its queue has been processed since the last run; until then, whether any has failed.
    pub fn failed_since_last_run(&self, machine: &Machine) -> Option<bool> {
        let (before, now) = (self.last.as_ref()?.totals?, self.delivery_totals(machine)?);
        (now.done == before.done).then_some(now.failed > before.failed)
    }

    /// The command that sends its message; `None` if its queue has no name that a queue may have.
    pub(crate) fn send_command(&self) -> Option<SendCommand> {
        let message = Message {
            body: self.message.body(),
            priority: Priority(self.message.priority),
            delay_ms: 0,
            position: QueuePosition::Default,
            key: None,
            labels: Vec::new(),
            dedup: None,
            imported: None,
            trailer_bytes: 0,
            keeps_key_order: false,
            ttr: None,
        };
        Some(SendCommand {
            tube: TubeName::parse(self.queue.as_bytes()).ok()?,
            idempotency_key: None,
            messages: vec![message],
        })
    }
}
