//! The circuit breaker of one webhook consumer on one node. It decides when to send, and whether a failure is
//! the message's or the receiver's (docs/adr/0017).

#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use tokio::time::Instant;
use trellis_types::JobId;

/// The number of different messages that must fail in a row to open the breaker.
const OPEN_AFTER_FAILURES: usize = 5;
/// The first pause after the breaker opens. It doubles with each round of trials.
const PAUSE_MIN: Duration = Duration::from_secs(5);
/// The longest pause, and the longest delay of a message whose failure does not count.
const PAUSE_MAX: Duration = Duration::from_secs(30);
/// The delay before the first sweep and between sweeps. A sweep gives every untried message a trial.
const SWEEP_INTERVAL: Duration = Duration::from_secs(15);
/// A receiver that reports itself unavailable for this many different messages is taken to be down for all.
const UNAVAILABLE_TRIALS_MAX: usize = 200;
/// The maximum number of previously failed messages in one round of trials.
const REPEATED_TRIALS_MAX: usize = 10;
/// A message is at fault once successes of other messages have separated its failures this many times. A
/// single separation could mean two outages.
const SEPARATIONS_FOR_BLAME: u32 = 2;
/// The maximum number of failed messages in the history.
const TRACKED_MESSAGES_MAX: usize = 1_000;
/// After this long without a failure, the next one starts a new outage.
const OUTAGE_GAP: Duration = Duration::from_secs(300);

/// What a failed delivery says about the receiver.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FailureKind {
    /// The connection could not be established, so the message is not the cause.
    Unreachable,
    /// 429. The receiver is overloaded, so the message is not the cause.
    Throttled,
    /// 502, 503, 504 or a broken connection.
    Unavailable,
    /// Another 5xx, or a timeout.
    ServerError,
    /// Any other status: the receiver works.
    Declined,
}

/// A failed delivery.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Failure {
    pub(crate) job: JobId,
    /// When the request was sent.
    pub(crate) sent_at: Instant,
    /// Whether an earlier failure has been counted against it.
    pub(crate) is_retry: bool,
    pub(crate) kind: FailureKind,
    pub(crate) retry_after: Option<Duration>,
    /// The queue's count of finished messages, which shows the successes of other nodes.
    pub(crate) done: u64,
}

/// The deliveries that the breaker currently allows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Permission {
    /// The breaker is closed and allows all deliveries.
    All,
    /// This many trial deliveries are allowed. Untried messages go first, because those that opened the
    /// breaker may be the only ones that fail.
    Trials(usize),
    /// No delivery is allowed before this time.
    Wait(Instant),
}

#[derive(Debug, Default)]
pub(crate) struct CircuitBreaker {
    /// When the newest successful request was sent. One that was in flight when an outage began proves nothing.
    newest_success: Option<Instant>,
    /// The time of the latest failure, and the number of successful requests that were sent after it.
    last_failure: Option<(Instant, u64)>,
    /// The messages that have failed since the last success. Cleared when the breaker opens.
    failing: BTreeSet<JobId>,
    failed_messages: BTreeMap<JobId, MessageFailures>,
    outage: Option<Outage>,
    last_kind: Option<FailureKind>,
    /// The length and end of the current pause, while the breaker is open.
    open: Option<(Duration, Instant)>,
    /// The time of the next sweep. It is kept when the breaker closes briefly; otherwise occasional successes
    /// would postpone the sweep forever.
    sweep_at: Option<Instant>,
    /// The end of the latest `Retry-After` received while the breaker was open.
    retry_at: Option<Instant>,
}

#[derive(Debug)]
struct MessageFailures {
    failures: u32,
    separations: u32,
    /// The time of the last failure.
    last_failure: Instant,
    /// The time of the last failure other than a 429.
    last_unthrottled_failure: Option<Instant>,
    /// The time of the first 429.
    throttled_since: Option<Instant>,
}

#[derive(Clone, Copy, Debug)]
struct Outage {
    since: Instant,
    /// The time of the latest failure plus its `Retry-After`.
    active_until: Instant,
    done: u64,
}

impl CircuitBreaker {
    pub(crate) fn permission(&self, now: Instant) -> Permission {
        let sweeps = self.sweep_at.is_some_and(|at| at <= now);
        match (self.open, self.last_kind) {
            (None, _) => Permission::All,
            (Some((_, until)), _) if now < until => Permission::Wait(until),
            (_, Some(FailureKind::ServerError)) if sweeps => Permission::Trials(usize::MAX),
            (_, Some(FailureKind::Unavailable | FailureKind::Throttled)) if sweeps => {
                Permission::Trials(UNAVAILABLE_TRIALS_MAX)
            }
            _ => Permission::Trials(1),
        }
    }

    /// How many messages may be sent at once. Batches need a first success. After a failure they grow with the
    /// successes, so that an overloaded receiver does not get a full batch whenever one request succeeds.
    pub(crate) fn batch_max(&self) -> u64 {
        if self.newest_success.is_none() || self.open.is_some() {
            return 1;
        }
        self.last_failure
            .map_or(u64::MAX, |(_, successes)| successes.max(1))
    }

    /// Starts the next pause. It does not wait for the trial's result, because the receiver may hang.
    pub(crate) fn start_round(&mut self, now: Instant) {
        if matches!(self.permission(now), Permission::Trials(2..)) {
            self.sweep_at = Some(now + SWEEP_INTERVAL);
        }
        if let Some((pause, until)) = &mut self.open {
            *pause = (*pause * 2).min(PAUSE_MAX);
            *until = (now + *pause).max(*until);
        }
    }

    /// Whether `Retry-After` is in force, which ends a round of trials.
    pub(crate) fn is_retry_after_active(&self, now: Instant) -> bool {
        self.retry_at.is_some_and(|at| now < at)
    }

    /// Returns the end of the current pause, if the breaker is open.
    pub(crate) fn open_until(&self) -> Option<Instant> {
        self.open.map(|(_, until)| until)
    }

    /// Chooses up to `most` messages for a round of trials, in order. The candidates come in queue order, each with
    /// its attempts, which may have been in another queue.
    pub(crate) fn choose_trials(
        &self,
        candidates: Vec<(JobId, u32)>,
        limit: usize,
    ) -> Vec<(JobId, u32)> {
        let last_tried = |job: &JobId| {
            self.failed_messages
                .get(job)
                .map(|record| record.last_failure)
        };
        let is_untried = |(job, attempts): &(JobId, u32)| {
            *attempts == 0
                || (self.failed_messages.len() < TRACKED_MESSAGES_MAX && last_tried(job).is_none())
        };
        let (untried, mut tried): (Vec<_>, Vec<_>) = candidates.into_iter().partition(is_untried);
        // Alternate between both ends, because failing messages tend to be adjacent.
        let mut untried = untried.into_iter();
        let untried = (0..limit).map_while(|index| match index % 2 {
            0 => untried.next_back(),
            _ => untried.next(),
        });
        // Rotate through these, because a good message that failed during an outage may be behind bad ones.
        tried.sort_by_key(|(job, attempts)| (last_tried(job), *attempts, *job));
        tried.dedup();
        tried.truncate(REPEATED_TRIALS_MAX);
        untried.chain(tried).take(limit).collect()
    }

    /// Records that the receiver works, and closes the breaker.
    pub(crate) fn record_success(&mut self, job: JobId, sent: Instant) {
        self.newest_success = self.newest_success.max(Some(sent));
        if let Some((failed, successes)) = &mut self.last_failure {
            *successes += u64::from(sent > *failed);
        }
        self.failed_messages.remove(&job);
        self.failing.clear();
        self.outage = None;
        self.open = None;
        self.retry_at = None;
    }

    /// Records a failure. Returns the delay of the message if the failure costs it no retry.
    pub(crate) fn record_failure(
        &mut self,
        failure: Failure,
        grace: Duration,
        now: Instant,
    ) -> Option<Duration> {
        let Failure {
            job,
            sent_at,
            is_retry,
            kind,
            retry_after,
            done,
        } = failure;
        if kind == FailureKind::Declined {
            self.record_success(job, sent_at);
            return None;
        }
        self.last_failure = Some((now, 0));
        let (failures, is_at_fault) = self.track_failure(job, kind, grace, now);
        let was_open = self.open.is_some();
        if is_at_fault && kind != FailureKind::Unreachable {
            return None;
        }
        let retry_after = retry_after.unwrap_or_default();
        self.last_kind = Some(kind);
        self.failing.insert(job);
        if was_open || self.failing.len() >= OPEN_AFTER_FAILURES {
            self.open(retry_after, now);
        }
        if kind == FailureKind::ServerError && !was_open {
            return None;
        }
        // Once failures count, the queue's own backoff can make the gaps arbitrarily long.
        let continues = |outage: &Outage| {
            now < outage.active_until + OUTAGE_GAP
                || (is_retry && outage.since + grace <= outage.active_until)
        };
        let ongoing = self
            .outage
            .filter(|outage| outage.done == done && continues(outage));
        let since = ongoing.map_or(now, |outage| outage.since);
        self.outage = Some(Outage {
            since,
            active_until: now + retry_after,
            done,
        });
        let backoff = Duration::from_secs(1 << failures.saturating_sub(1).min(5)).min(PAUSE_MAX);
        (now < since + grace).then_some(backoff.max(retry_after))
    }

    /// Opens the breaker for at least this long.
    pub(crate) fn open(&mut self, at_least: Duration, now: Instant) {
        if self.open.is_none() && self.sweep_at.is_none_or(|at| at + 2 * PAUSE_MAX < now) {
            self.sweep_at = Some(now + SWEEP_INTERVAL);
        }
        let (_, until) = self.open.get_or_insert((PAUSE_MIN, now + PAUSE_MIN));
        *until = (now + at_least).max(*until);
        self.retry_at = self.retry_at.max(Some(now + at_least));
        self.failing.clear();
    }

    /// Whether a message has failed on this node before.
    pub(crate) fn has_failed(&self, job: JobId) -> bool {
        self.failed_messages.contains_key(&job)
    }

    /// Adds a failure to the history. Returns how often the message has failed on this node, and whether it
    /// keeps failing while others succeed. With 429, that takes the whole grace period.
    fn track_failure(
        &mut self,
        job: JobId,
        kind: FailureKind,
        grace: Duration,
        now: Instant,
    ) -> (u32, bool) {
        if self.failed_messages.len() >= TRACKED_MESSAGES_MAX
            && !self.failed_messages.contains_key(&job)
        {
            // Evicting recent entries would let a long cycle of failing messages escape for ever.
            self.failed_messages
                .retain(|_, tracked| now < tracked.last_failure + OUTAGE_GAP);
            if self.failed_messages.len() >= TRACKED_MESSAGES_MAX {
                return (u32::MAX, false);
            }
        }
        let record = self.failed_messages.entry(job).or_insert(MessageFailures {
            failures: 0,
            separations: 0,
            last_failure: now,
            last_unthrottled_failure: None,
            throttled_since: None,
        });
        record.failures = record.failures.saturating_add(1);
        let previous = std::mem::replace(&mut record.last_failure, now);
        if kind == FailureKind::Throttled {
            let since = *record.throttled_since.get_or_insert(now);
            let is_at_fault = self.newest_success > Some(previous) && now >= since + grace;
            return (record.failures, is_at_fault);
        }
        let previous = record.last_unthrottled_failure.replace(now).unwrap_or(now);
        let is_separated = self.newest_success > Some(previous);
        record.separations += u32::from(is_separated);
        (
            record.failures,
            is_separated && record.separations >= SEPARATIONS_FOR_BLAME,
        )
    }
}
