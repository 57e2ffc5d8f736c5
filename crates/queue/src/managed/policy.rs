//! The policy of a managed queue: retries, dead-lettering, limits and history.

use std::sync::Arc;

use trellis_types::{Seconds, Timestamp, TubeName};

use super::BodyRule;
use crate::Feature;

/// The settings that make a tube a managed queue. The sender of a command fills in the defaults, so
/// that `apply` does not depend on those of a release.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Policy {
    /// The maximum number of retries after the first attempt. `None` is unlimited.
    pub max_retries: Option<u32>,
    /// The backoff after the first failure. It doubles with each further failure.
    pub retry_delay: Seconds,
    /// The maximum backoff, before jitter is applied.
    pub retry_delay_max: Seconds,
    /// The queue that receives messages that exhaust their retries or are rejected.
    pub dead_letter_queue: Option<TubeName>,
    /// What happens to such messages if there is no dead-letter queue.
    ///
    /// In a command, `None` keeps the queue's current value. It would make a new queue drop such
    /// messages unless its tube has had jobs, so a command that creates a queue must give a value.
    /// A stored policy always has one.
    pub exhausted: Option<ExhaustedAction>,
    /// The visibility timeout of messages that have no time to run of their own.
    pub processing_timeout: Seconds,
    /// A message that is not in flight is discarded this long after it first became due in the
    /// queue.
    pub retention: Option<Seconds>,
    /// The maximum number of messages in the queue, in any state.
    pub messages_max: Option<u64>,
    /// The maximum total size of the bodies in the queue.
    pub bytes_max: Option<u64>,
    /// The quota of metered operations per day of cluster time. Exceeding it blocks only sends and
    /// puts.
    pub operations_per_day: Option<u64>,
    /// The maximum number of messages in flight.
    pub concurrency: Option<u32>,
    /// The delivery rate limit.
    pub rate: Option<Rate>,
    pub per_key: PerKeyPolicy,
    /// Whether the queue refuses new messages. It still accepts dead letters.
    pub closed: bool,
    /// How long message history keeps finished messages and attempts. `None` disables history.
    pub history: Option<Seconds>,
    /// The size limit of the queue's history. `None` uses the default.
    pub history_bytes: Option<u64>,
    /// See [`Self::failed_job_period`].
    pub failed_history: Option<Seconds>,
    /// Where new messages have their attributes in the body.
    pub from_body: Option<Arc<BodyRule>>,
}

/// What happens to a message that exhausts its retries or is rejected, if its queue has no
/// dead-letter queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ExhaustedAction {
    /// The message is buried.
    Bury,
    /// The message is discarded and counted.
    Drop,
}

/// A token-bucket rate limit, which on average allows `deliveries` deliveries in each period of
/// length `per`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rate {
    pub deliveries: u32,
    pub per: Seconds,
    /// The bucket's capacity: how many deliveries may start at once after an idle period.
    pub burst: u32,
}

impl Rate {
    /// Returns when a bucket that was going to be full at `full_at_us` is full, if a delivery takes
    /// a token at `now`. Both times are in microseconds.
    pub(crate) fn take_token(self, full_at_us: u64, now: Timestamp) -> u64 {
        let start_us = full_at_us.max(now.0.saturating_mul(1_000));
        start_us.saturating_add(self.token_interval_us())
    }

    /// Returns the time from which a bucket that is full at `full_at_us` has a token.
    pub(crate) fn next_token(self, full_at_us: u64) -> Timestamp {
        let spare = u64::from(self.burst.saturating_sub(1));
        let burst_us = self.token_interval_us().saturating_mul(spare);
        Timestamp(full_at_us.saturating_sub(burst_us).div_ceil(1_000))
    }

    /// Gives back a token that [`Self::take_token`] took `held_ms` ago, and returns the new time at
    /// which the bucket is full.
    ///
    /// The amount that the bucket may have refilled in the meantime is deducted, because a later
    /// delivery may have used it. For example, at one token per second, a token that was held for
    /// 300 ms is given back as 0.7 tokens.
    pub(crate) fn return_token(self, full_at_us: u64, held_ms: u64) -> u64 {
        let held_us = held_ms.saturating_mul(1_000);
        full_at_us.saturating_sub(self.token_interval_us().saturating_sub(held_us))
    }

    /// Returns how many tokens a bucket that is full at `full_at_us` has at `now`.
    pub(crate) fn tokens(self, full_at_us: u64, now: Timestamp) -> u64 {
        let missing_us = full_at_us.saturating_sub(now.0.saturating_mul(1_000));
        u64::from(self.burst).saturating_sub(missing_us.div_ceil(self.token_interval_us()))
    }

    fn token_interval_us(self) -> u64 {
        let period_us = self.per.as_ms().saturating_mul(1_000);
        let interval_us = period_us.checked_div(self.deliveries.into());
        interval_us.unwrap_or(u64::MAX).max(1)
    }
}

/// The rules for the messages that share a key. They form a *message group*, as in SQS FIFO queues.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PerKeyPolicy {
    /// The maximum number of messages in flight per key. Ignored if `ordered` is set.
    pub concurrency: Option<u32>,
    /// Delivers a key's messages one at a time, unless a pull asks for consecutive ones. A message
    /// that has failed blocks its key until it is acknowledged or dead.
    pub ordered: bool,
    /// Serves the keys round-robin, regardless of how many messages each has. The key with the
    /// fewest messages in flight goes first.
    pub fair: bool,
    /// The delivery rate limit of each key.
    pub rate: Option<Rate>,
    /// The number of messages at which a key's sends are refused.
    pub messages_max: Option<u64>,
}

impl PerKeyPolicy {
    /// Returns how many messages of one key may be in flight.
    pub fn in_flight_max(&self) -> u32 {
        if self.ordered {
            1
        } else {
            self.concurrency.unwrap_or(u32::MAX)
        }
    }
}

impl Policy {
    /// The [period](Self::failed_job_period) of failed jobs that stay until they are resolved.
    pub const NO_PERIOD: Seconds = Seconds(u32::MAX);

    /// Returns whether a message can exhaust its retries, and is then discarded.
    pub fn drops_exhausted(&self) -> bool {
        self.max_retries.is_some() && self.drops_rejected()
    }

    /// Returns whether a message that a worker rejects is discarded.
    pub fn drops_rejected(&self) -> bool {
        self.dead_letter_queue.is_none() && self.exhausted == Some(ExhaustedAction::Drop)
    }

    /// Returns how long history keeps an unresolved failed job at this feature level, or `None` if
    /// history is off. That is never less than `history`, which applies to every finished job.
    pub fn failed_job_period(&self, level: u32) -> Option<Seconds> {
        let period = match self.failed_history {
            None if Feature::LastingFailedJobs.is_enabled_at(level) => Some(Self::NO_PERIOD),
            period => period,
        };
        self.history.and(self.history.max(period))
    }
}

impl Default for Policy {
    /// Returns the policy of a queue that is created without any settings.
    fn default() -> Self {
        Self {
            max_retries: Some(3),
            retry_delay: Seconds(5),
            retry_delay_max: Seconds(12 * 3600),
            dead_letter_queue: None,
            exhausted: None,
            processing_timeout: Seconds(30),
            retention: None,
            messages_max: None,
            bytes_max: None,
            operations_per_day: None,
            concurrency: None,
            rate: None,
            per_key: PerKeyPolicy::default(),
            closed: false,
            history: None,
            history_bytes: None,
            failed_history: None,
            from_body: None,
        }
    }
}
