//! The circuit breaker of one webhook consumer on one node. It decides when to send, and whether a
//! failure uses up one of the message's retries (ADR 0017).
//!
//! A receiver's outage should cost its messages no retries, but a message that the receiver cannot
//! process must run out of them. The breaker tells the two apart by whether other messages succeed:
//!
//! - It opens when [`OPEN_AFTER_FAILURES`] different messages fail in a row, and closes on any
//!   success.
//! - While it is open, it alternates between pauses and *rounds* of *trial* deliveries. A round
//!   normally has one message. A periodic *sweep* is a round with many untried messages, so that
//!   bad messages cannot block good ones.
//! - A failure that looks like an outage is not counted during the consumer's grace period, unless
//!   successes of other messages have repeatedly *separated* the failures of that message.
//!
//! The state is not replicated, so a node that cannot reach the receiver does not stop the others.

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
/// The longest pause, and the longest backoff of a message whose failure does not count.
/// `Retry-After` can exceed it.
pub(super) const PAUSE_MAX: Duration = Duration::from_secs(30);
/// The minimum time between sweeps. A sweep is a round of trials with many untried messages.
const SWEEP_INTERVAL: Duration = Duration::from_secs(15);
/// The size of a sweep if the receiver reports itself unavailable or overloaded. If that many
/// different messages fail, it is assumed to be down for all.
const UNAVAILABLE_TRIALS_MAX: usize = 200;
/// The maximum number of previously failed messages in one round of trials.
const REPEATED_TRIALS_MAX: usize = 10;
/// A message is blamed for its failures once other messages have succeeded between them this many
/// times. A single such separation could just mean two outages.
const SEPARATIONS_FOR_BLAME: u32 = 2;
/// The maximum number of messages whose failures are tracked.
const TRACKED_MESSAGES_MAX: usize = 1_000;
/// After this long without a failure, the next one normally starts a new outage, with a new grace
/// period.
const OUTAGE_GAP: Duration = Duration::from_secs(300);

/// The delay after a message's latest failure, where the queue's backoff does not provide one: 1 s,
/// doubling up to [`PAUSE_MAX`].
pub(super) fn backoff(failures: u32) -> Duration {
    Duration::from_secs(1 << failures.saturating_sub(1).min(5)).min(PAUSE_MAX)
}

/// What a failed delivery says about the receiver.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FailureKind {
    /// The connection could not be established, so the message is not the cause.
    Unreachable,
    /// The response was 429. The receiver is overloaded, so the message is not the cause.
    Throttled,
    /// The receiver or its proxy reported an outage, as with 503, or the connection broke.
    Unavailable,
    /// The response was another 5xx, or the request timed out.
    ServerError,
    /// The response had any other error status, which shows that the receiver works.
    Declined,
}

/// A failed delivery.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Failure {
    pub(crate) job: JobId,
    /// When the request was sent.
    pub(crate) sent_at: Instant,
    /// Whether an earlier failure has been counted against the message.
    pub(crate) is_retry: bool,
    pub(crate) kind: FailureKind,
    pub(crate) retry_after: Option<Duration>,
    /// The queue's count of finished messages. A change shows that deliveries from other nodes
    /// succeed.
    pub(crate) done: u64,
}

/// The deliveries that the breaker currently allows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Permission {
    /// The breaker is closed and allows all deliveries.
    All,
    /// This many trial deliveries are allowed. Untried messages go first, because those that opened
    /// the breaker may be the only ones that fail.
    Trials(usize),
    /// No delivery is allowed before this time.
    Wait(Instant),
}

#[derive(Debug, Default)]
pub(crate) struct CircuitBreaker {
    /// When the newest successful request was sent. The send time is used because a request that
    /// was already in flight when an outage began does not show that the receiver still works.
    newest_success: Option<Instant>,
    /// The time of the latest failure, and the number of successful requests that were sent after
    /// it.
    last_failure: Option<(Instant, u64)>,
    /// The messages that have failed since the last success. Cleared when the breaker opens.
    failing: BTreeSet<JobId>,
    failed_messages: BTreeMap<JobId, MessageFailures>,
    outage: Option<Outage>,
    last_kind: Option<FailureKind>,
    /// While the breaker is open, the length and the end of the current pause.
    open: Option<(Duration, Instant)>,
    /// The time of the next sweep. It is kept when the breaker closes briefly; otherwise occasional
    /// successes would postpone the sweep forever.
    sweep_at: Option<Instant>,
    /// The end of the latest `Retry-After` received while the breaker was open.
    retry_at: Option<Instant>,
}

/// The failures of one message on this node.
#[derive(Debug)]
struct MessageFailures {
    failures: u32,
    /// How often another message has succeeded between two failures of this one.
    separations: u32,
    /// The time of the last failure.
    last_failure: Instant,
    /// The time of the last failure other than a 429.
    last_unthrottled_failure: Option<Instant>,
    /// The time of the first 429.
    throttled_since: Option<Instant>,
}

/// A period in which deliveries have failed without a success in between.
#[derive(Clone, Copy, Debug)]
struct Outage {
    since: Instant,
    /// The time of the latest failure plus its `Retry-After`.
    active_until: Instant,
    /// The queue's count of finished messages. If it changes, another node has succeeded, and a new
    /// outage begins.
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

    /// Returns how many messages may be sent as one batch. Batching starts after the first success.
    /// After a failure, the size grows with the number of later successes, so that an overloaded
    /// receiver does not get a full batch whenever one request succeeds.
    pub(crate) fn batch_max(&self) -> u64 {
        if self.newest_success.is_none() || self.open.is_some() {
            return 1;
        }
        self.last_failure
            .map_or(u64::MAX, |(_, successes)| successes.max(1))
    }

    /// Records that a round of trials begins, and starts the next pause. The pause does not wait
    /// for the results, because the receiver may hang.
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

    /// Chooses up to `limit` messages for a round of trials, untried ones first. `candidates` lists
    /// the messages in queue order, each with its number of attempts, some of which may have been
    /// in another queue.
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
        // Retry the least recently tried messages first, because a good message that failed during
        // an outage may be queued after bad ones.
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

    /// Records a failure. Returns `None` if it counts against the message's retries, and otherwise
    /// the delay after which the message is sent again.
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
        // An outage continues if the gap is short. After the grace period it also continues for any
        // retry, because the queue's own backoff can then make the gaps arbitrarily long.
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
        (now < since + grace).then_some(backoff(failures).max(retry_after))
    }

    /// Opens the breaker if it is closed, and extends the pause to last `at_least` from `now`.
    pub(crate) fn open(&mut self, at_least: Duration, now: Instant) {
        if self.open.is_none() && self.sweep_at.is_none_or(|at| at + 2 * PAUSE_MAX < now) {
            self.sweep_at = Some(now + SWEEP_INTERVAL);
        }
        let (_, until) = self.open.get_or_insert((PAUSE_MIN, now + PAUSE_MIN));
        *until = (now + at_least).max(*until);
        self.retry_at = self.retry_at.max(Some(now + at_least));
        self.failing.clear();
    }

    /// Whether a failure of this message is being tracked on this node.
    pub(crate) fn has_failed(&self, job: JobId) -> bool {
        self.failed_messages.contains_key(&job)
    }

    /// Records a failure of one message. Returns how often it has failed on this node, and whether
    /// it is to blame because it keeps failing while others succeed. For 429 responses, that must
    /// have gone on for the whole grace period.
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
            // Only old entries are evicted. Otherwise a long cycle of failing messages would evict
            // each other, and none would ever be blamed.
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
