//! Schedules, which send a message to a queue once or on a cron expression.
//!
//! A schedule is a replicated document that contains its next run time. When that time comes, the
//! leader submits one command that both replaces the document and sends the message. The command is
//! a compare-and-swap on the document's version, so if two leaders find the same run due, one sends
//! the message and the other gets a conflict.
//!
//! A schedule with a URL sends to a queue of its own, whose webhook delivers the message.

mod cron_syntax;
mod own_queues;
mod position;
mod scan;
mod scheduler;
mod timing;
mod url_change;
mod zone_rules;

use base64::{Engine as _, engine::general_purpose::STANDARD};
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use trellis_queue::{
    Machine,
    managed::{Message, SendCommand},
};
use trellis_types::{Priority, TubeName};

use position::Position;

pub use own_queues::OWN_QUEUE_PREFIX;
pub use scan::Room;
pub(crate) use scan::{delete_finished, has_finished, sending_to};
pub(crate) use scheduler::{run, send_now};
pub use timing::{Timing, TimingError};
pub(crate) use url_change::finish_url_change;
pub use zone_rules::ZoneRules;

/// A run that is later than this counts as missed.
const LATE_MAX_S: i64 = 60;
/// How long [`Schedule::has_missed_run`] keeps reporting a missed run.
const MISSED_REPORTED_FOR_S: i64 = 3_600;

/// The stored document of a schedule. The field names are a stored format.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Schedule {
    /// When the schedule runs.
    pub timing: Timing,
    /// The name of the queue that receives the messages.
    pub queue: String,
    /// The message that each run sends.
    pub message: MessageTemplate,
    /// What happens to runs that could not take place on time.
    #[serde(default)]
    pub missed: MissedRunPolicy,
    /// Whether the schedule is paused, so that no run becomes due.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub paused: bool,
    /// The time of the next run in seconds since 1970, or `None` if there is no further run.
    pub next: Option<i64>,
    /// Where the search for `next` began, if the schedule runs at certain local times.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    position: Option<Position>,
    /// The latest run, if there has been one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last: Option<LastRun>,
    /// When a missed run was last detected, in seconds since 1970.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    missed_at: Option<i64>,
    /// The due time of the last run before the clocks were set back by more than a day. It keeps
    /// that run from being repeated when they are set forward again.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    due_before_step: Option<i64>,
    /// A URL that was saved with this schedule and may not have been set on its queue yet.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pending_url: Option<String>,
    /// Fields that a newer release wrote. The scheduler preserves them.
    #[serde(flatten)]
    others: Map<String, Value>,
}

/// The message that a schedule sends.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MessageTemplate {
    /// The body in base64, so that a JSON body is sent exactly as it was written.
    body: String,
    /// The priority of the message.
    pub priority: u32,
}

/// What happens to runs that are more than a minute late, for example after an outage.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum MissedRunPolicy {
    /// One message is sent as soon as possible, for all missed runs together.
    #[default]
    Once,
    /// Missed runs send no message.
    Skip,
}

/// The record of a schedule's latest run.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LastRun {
    /// When the run was due, in seconds since 1970.
    pub due: i64,
    /// When the message was sent or the run was skipped, in seconds since 1970.
    pub at: i64,
    /// Whether the run sent a message.
    pub sent: bool,
    /// The number of earlier missed runs that were skipped or merged into this one.
    #[serde(default, skip_serializing_if = "is_none")]
    pub missed: u32,
    /// The totals of the queue just before the message was sent. Comparing them with later totals
    /// shows whether the delivery succeeded.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub totals: Option<DeliveryTotals>,
}

/// A queue's counts of finished messages and of failures. The failures include dead and expired
/// messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeliveryTotals {
    done: u64,
    failed: u64,
}

/// Whether a count is 0, for serde's `skip_serializing_if`.
#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde asks so")]
pub(crate) fn is_none(count: &u32) -> bool {
    *count == 0
}

impl MessageTemplate {
    /// Creates a template with this body and priority.
    pub fn new(body: &[u8], priority: u32) -> Self {
        Self {
            body: STANDARD.encode(body),
            priority,
        }
    }

    /// Returns the decoded body.
    pub fn body(&self) -> Bytes {
        // `new` encoded the text, so it is valid base64.
        STANDARD.decode(&self.body).unwrap_or_default().into()
    }
}

impl Schedule {
    /// Creates a schedule whose next run is the first one after `now` (seconds since 1970).
    pub fn new(
        timing: Timing,
        queue: &TubeName,
        message: MessageTemplate,
        missed: MissedRunPolicy,
        now: i64,
        rules: &ZoneRules,
    ) -> Result<Self, TimingError> {
        let mut schedule = Self {
            timing,
            queue: queue.to_string(),
            message,
            missed,
            paused: false,
            next: None,
            position: None,
            last: None,
            missed_at: None,
            due_before_step: None,
            pending_url: None,
            others: Map::new(),
        };
        schedule.continue_after(now, rules)?;
        Ok(schedule)
    }

    /// Parses a stored schedule. Returns `None` if it is invalid.
    pub fn read(value: &[u8]) -> Option<Self> {
        serde_json::from_slice(value).ok()
    }

    /// Serializes the schedule for its document.
    pub fn to_bytes(&self) -> Bytes {
        serde_json::to_vec(self).unwrap_or_default().into()
    }

    /// Serializes the fields that users set. Runs do not change the result.
    pub fn definition(&self) -> Vec<u8> {
        let Self {
            timing,
            queue,
            message,
            missed,
            paused,
            // The scheduler changes these.
            next: _,
            position: _,
            last: _,
            missed_at: _,
            due_before_step: _,
            pending_url: _,
            others: _,
        } = self;
        serde_json::to_vec(&(timing, queue, message, missed, paused)).unwrap_or_default()
    }

    /// Returns up to `count` run times after `now`.
    pub fn next_times(&self, now: i64, count: usize, rules: &ZoneRules) -> Vec<i64> {
        let mut times = Vec::new();
        let mut from = now.max(self.handled_until(rules).unwrap_or(now));
        while times.len() < count
            && let Ok(Some(next)) = self.timing.next_after(from, rules)
        {
            times.push(next);
            from = next;
        }
        times
    }

    /// Makes the first run after `time` the next one.
    fn continue_after(&mut self, time: i64, rules: &ZoneRules) -> Result<(), TimingError> {
        self.next = self.timing.next_after(time, rules)?;
        let local = self.next.zip(self.timing.local_zone(rules));
        self.position = local.and_then(|(next, zone)| Position::new(time, &zone, next));
        Ok(())
    }

    /// Changes the time of the next run, which remains the same run.
    fn move_next(&mut self, next: i64) {
        self.position = self.position().map(|position| position.with_next(next));
        self.next = Some(next);
    }

    fn position(&self) -> Option<Position> {
        self.position
            .filter(|position| Some(position.next) == self.next)
    }

    /// For a schedule that runs at certain local times, returns the time up to which its runs have
    /// been handled. `rules` may differ from those that computed `next`.
    fn handled_until(&self, rules: &ZoneRules) -> Option<i64> {
        let zone = self.timing.local_zone(rules)?;
        match self.position() {
            Some(position) => position.time_in(&zone),
            // Release 0.8.0 does not record which local time it meant.
            None => Some(self.timing.nearest(self.next?, rules)? - 1),
        }
    }

    /// For a schedule that runs at certain local times, returns the time of its next run by
    /// `rules`.
    fn next_by(&self, rules: &ZoneRules) -> Option<i64> {
        let from = self.handled_until(rules)?;
        self.timing.next_after(from, rules).ok()?
    }

    /// Skips the runs up to `now`, as at the end of a pause.
    pub fn skip_until(&mut self, now: i64, rules: &ZoneRules) -> Result<(), TimingError> {
        match self.handled_until(rules) {
            Some(time) if time > now => Ok(()),
            _ => self.continue_after(now, rules),
        }
    }

    /// Takes over the next run of another version of this schedule, which has the same timing.
    pub fn copy_next(&mut self, other: &Self) {
        self.next = other.next;
        self.position = other.position;
    }

    /// Takes over the record of past runs from the schedule that this one replaces.
    ///
    /// If the timing is unchanged, the next run time is also kept, so a run that is already due
    /// still takes place, unless the previous schedule was paused.
    pub fn inherit_from(
        &mut self,
        previous: Self,
        now: i64,
        rules: &ZoneRules,
    ) -> Result<(), TimingError> {
        if self.timing == previous.timing && previous.next.is_some() {
            self.copy_next(&previous);
            if previous.paused {
                self.skip_until(now, rules)?;
            }
        }
        (self.last, self.missed_at) = (previous.last, previous.missed_at);
        self.due_before_step = previous.due_before_step;
        Ok(())
    }

    /// Returns when a schedule without further runs last ran, or was due if it never did.
    fn finished_at(&self) -> Option<i64> {
        match (self.next, &self.last, &self.timing) {
            (None, Some(last), _) => Some(last.at),
            (None, None, Timing::At { at }) => Some(*at),
            _ => None,
        }
    }

    /// Whether a run is more than a minute overdue, or a missed run was detected within the last
    /// hour. This is false while the schedule is paused.
    pub fn has_missed_run(&self, now: i64) -> bool {
        let is_overdue = self.next.is_some_and(|due| due < now - LATE_MAX_S);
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

    /// Returns whether a delivery in the schedule's queue has failed since the last run. Returns
    /// `None` if a message has finished successfully since then, or the totals are unknown.
    pub fn failed_since_last_run(&self, machine: &Machine) -> Option<bool> {
        let (before, now) = (self.last.as_ref()?.totals?, self.delivery_totals(machine)?);
        (now.done == before.done).then_some(now.failed > before.failed)
    }

    /// Builds the command that sends the schedule's message. Returns `None` if the queue's name is
    /// invalid.
    pub(crate) fn send_command(&self) -> Option<SendCommand> {
        let message = Message::new(self.message.body(), Priority(self.message.priority), 0);
        Some(SendCommand {
            tube: TubeName::parse(self.queue.as_bytes()).ok()?,
            idempotency_key: None,
            messages: vec![message],
        })
    }
}
