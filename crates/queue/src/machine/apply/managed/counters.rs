//! A queue's counters: totals, statistics over time, order numbers and the rate limiter.
//!
//! The rate limiter (ADR 0012) is a token bucket. Instead of a token count, it stores the time at
//! which it will be full again. A delivery that empties it sets `empty_until` and a timer, and the
//! queue delivers nothing until that timer has fired. Whether the bucket is empty is stored instead
//! of computed from the time, so that a restarted node cannot deliver earlier than the others.

use trellis_types::{Timestamp, limits};

use super::memory::MemoryPurpose;
use crate::{
    Feature, Key, TubeId,
    machine::{Machine, state::sizes::time_bucket_bytes},
    managed::{Rate, Resolution, TimeBucket, Totals},
};

/// The smoothing factor of the moving average of run times. With 16, the new average is 15/16 of
/// the old average plus 1/16 of the latest run time.
const RUN_TIME_SMOOTHING: u64 = 16;

impl Machine {
    /// Applies `update` to a queue's totals, and adds the difference to the entry's report. Does
    /// nothing for a plain tube.
    pub(super) fn update_totals(&mut self, tube: TubeId, update: impl FnOnce(&mut Totals)) {
        if self.managed(tube).is_none() {
            return;
        }
        self.mark_dirty(Key::Counters(tube));
        self.roll_time_buckets(tube);
        if let Some(managed) = self.managed_mut(tube) {
            let before = managed.counters.totals;
            update(&mut managed.counters.totals);
            let added = managed.counters.totals.since(&before);
            self.report.totals = self.report.totals.plus(&added);
        }
    }

    /// Closes the time buckets that have ended. This runs only when the totals are updated, so an
    /// idle queue keeps its last bucket open.
    fn roll_time_buckets(&mut self, tube: TubeId) {
        for resolution in Resolution::ALL {
            let number = resolution.bucket_at(self.meta.now);
            let has_ended = self
                .managed(tube)
                .is_some_and(|managed| managed.stats.series(resolution).current_bucket != number);
            if !has_ended {
                // If this bucket has not ended, the longer ones that contain it have not ended
                // either.
                return;
            }
            self.mark_dirty(Key::TimeSeries(tube, resolution));
            let may_grow = self.has_free_bytes(time_bucket_bytes(1), MemoryPurpose::Statistics);
            let Some(managed) = self.managed_mut(tube) else {
                return;
            };
            let totals = managed.counters.totals;
            let series = managed.stats.series_mut(resolution);
            let added = totals.since(&series.totals_at_start);
            let previous_len = series.closed.len();
            if added != Totals::default() {
                // The memory accounting assumes no spare capacity.
                series.closed.reserve_exact(1);
                series.closed.push(TimeBucket {
                    number: series.current_bucket,
                    totals: added,
                });
            }
            series.current_bucket = number;
            series.totals_at_start = totals;
            let oldest_kept = number.saturating_sub(resolution.buckets_kept());
            series.closed.retain(|bucket| bucket.number >= oldest_kept);
            if !may_grow && series.closed.len() > previous_len {
                series.closed.remove(0);
            }
            series.closed.shrink_to_fit();
            let size = time_bucket_bytes(series.closed.len());
            self.account_memory(time_bucket_bytes(previous_len), size);
        }
    }

    /// Allocates an order number that is above the queue's earlier allocations and above the IDs of
    /// all existing jobs.
    pub(crate) fn next_order(&mut self, tube: TubeId) -> u64 {
        let next_job = self.meta.next_job;
        self.mark_dirty(Key::Counters(tube));
        let Some(managed) = self.managed_mut(tube) else {
            return next_job;
        };
        let order = managed.counters.last_order.saturating_add(1).max(next_job);
        managed.counters.last_order = order;
        order
    }

    pub(super) fn record_run_time(&mut self, tube: TubeId, run_ms: u64) {
        if !self.has(Feature::RecordedRunTime) {
            return;
        }
        self.mark_dirty(Key::Counters(tube));
        if let Some(counters) = self.managed_mut(tube).map(|managed| &mut managed.counters) {
            let run_us = run_ms.max(1).saturating_mul(1_000);
            counters.run_time_us = match counters.run_time_us {
                0 => run_us,
                average => {
                    average
                        .saturating_mul(RUN_TIME_SMOOTHING - 1)
                        .saturating_add(run_us)
                        / RUN_TIME_SMOOTHING
                }
            };
        }
    }

    /// Returns the metered operations of the day of cluster time that contains `now`.
    pub(crate) fn operations_today(&self, tube: TubeId, now: Timestamp) -> u64 {
        let Some(managed) = self.managed(tube) else {
            return 0;
        };
        let days = managed.stats.series(Resolution::Day);
        if days.current_bucket < Resolution::Day.bucket_at(now) {
            return 0;
        }
        let totals = managed.counters.totals;
        totals
            .operations
            .saturating_sub(days.totals_at_start.operations)
    }

    /// Takes a rate-limit token for a delivery. If that empties the bucket, it stays empty for at
    /// least [`limits::REFILL_MS_MIN`], so that a queue with a high rate needs few timers.
    pub(super) fn take_token(&mut self, tube: TubeId) {
        let now = self.meta.now;
        self.update_token_bucket(tube, |rate, full_at_us| rate.take_token(full_at_us, now));
    }

    pub(super) fn return_token(&mut self, tube: TubeId, held_ms: u64) {
        self.end_rate_limit_wait(tube);
        self.update_token_bucket(tube, |rate, full_at_us| {
            rate.return_token(full_at_us, held_ms)
        });
    }

    fn update_token_bucket(&mut self, tube: TubeId, update: impl FnOnce(Rate, u64) -> u64) {
        let now = self.meta.now;
        let Some(rate) = self
            .managed(tube)
            .and_then(|managed| managed.config.policy.rate)
        else {
            return;
        };
        self.mark_dirty(Key::Counters(tube));
        let Some(managed) = self.managed_mut(tube) else {
            return;
        };
        let bucket = &mut managed.counters.token_bucket;
        bucket.full_at_us = update(rate, bucket.full_at_us);
        let next_token = rate.next_token(bucket.full_at_us);
        let has_tokens = next_token <= now;
        if bucket.empty_until != Timestamp(0) || has_tokens {
            return;
        }
        let until = next_token.max(now.after_ms(limits::REFILL_MS_MIN));
        bucket.empty_until = until;
        self.timers.refills.insert((until, tube));
    }

    /// Marks the token bucket as no longer empty, so that deliveries resume.
    pub(crate) fn end_rate_limit_wait(&mut self, tube: TubeId) {
        self.mark_dirty(Key::Counters(tube));
        self.cancel_refill_timer(tube);
        if let Some(managed) = self.managed_mut(tube) {
            managed.counters.token_bucket.empty_until = Timestamp(0);
        }
        self.queues_to_dispatch.insert(tube);
    }

    /// Fills the token bucket. A changed rate limit starts with a full bucket.
    pub(super) fn reset_token_bucket(&mut self, tube: TubeId) {
        let is_unused = self
            .managed(tube)
            .is_none_or(|managed| managed.counters.token_bucket.full_at_us == 0);
        if is_unused {
            return;
        }
        self.end_rate_limit_wait(tube);
        if let Some(managed) = self.managed_mut(tube) {
            managed.counters.token_bucket.full_at_us = 0;
        }
    }

    pub(super) fn cancel_refill_timer(&mut self, tube: TubeId) {
        let until = self
            .managed(tube)
            .map(|managed| managed.counters.token_bucket.empty_until);
        if let Some(until) = until {
            self.timers.refills.remove(&(until, tube));
        }
    }
}

/// Returns the number of operations that are metered for a body: one per 64 KiB, rounded up, and at
/// least one.
pub(super) fn metered_operations(body_bytes: u32) -> u64 {
    u64::from(body_bytes)
        .div_ceil(limits::OPERATION_BYTES)
        .max(1)
}
