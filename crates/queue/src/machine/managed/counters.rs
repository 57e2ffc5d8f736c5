//! What a queue counts, and how quickly its messages may start.

use trellis_types::{
    Timestamp, limits,
    seeded::{Bug, planted},
};

use super::{
    super::{Machine, due::Due},
    memory::{Purpose, step_bytes},
};
use crate::{
    Key, TubeId,
    managed::{Rate, Span, Step, Totals},
};

impl Machine {
    /// Counts something that happens to messages of a queue; nothing in a plain tube.
    pub(in super::super) fn count(&mut self, tube: TubeId, add: impl FnOnce(&mut Totals)) {
        if self.managed(tube).is_none() {
            return;
        }
        self.touch(Key::Counters(tube));
        self.turn_pages(tube);
        if let Some(managed) = self.managed_mut(tube) {
            let before = managed.counters.totals;
            add(&mut managed.counters.totals);
            let added = managed.counters.totals.since(&before);
            self.report.counted = self.report.counted.plus(&added);
        }
    }

    /// Closes the steps of the past that are over. A quiet queue keeps its last one open.
    fn turn_pages(&mut self, tube: TubeId) {
        for span in Span::ALL {
            let number = span.step_at(self.meta.now);
            let is_over = self
                .managed(tube)
                .is_some_and(|managed| managed.past.of(span).now != number);
            if !is_over {
                // Longer steps end only together with shorter ones.
                return;
            }
            self.touch(Key::History(tube, span));
            let may_grow = self.has_bytes(step_bytes(1), Purpose::Statistics);
            let Some(managed) = self.managed_mut(tube) else {
                return;
            };
            let totals = managed.counters.totals;
            let past = managed.past.of_mut(span);
            let added = totals.since(&past.before);
            let steps = past.past.len();
            if added != Totals::default() {
                // The memory accounting assumes no spare capacity.
                past.past.reserve_exact(1);
                past.past.push(Step {
                    number: past.now,
                    totals: added,
                });
            }
            past.now = number;
            past.before = totals;
            let first = number.saturating_sub(span.steps());
            past.past.retain(|step| step.number >= first);
            if !may_grow && past.past.len() > steps {
                past.past.remove(0);
            }
            past.past.shrink_to_fit();
            let size = step_bytes(past.past.len());
            self.resize(step_bytes(steps), size);
        }
    }

    /// The next order number of a queue: behind all that are there.
    pub(super) fn next_order(&mut self, tube: TubeId) -> u64 {
        let next_job = self.meta.next_job;
        self.touch(Key::Counters(tube));
        let Some(managed) = self.managed_mut(tube) else {
            return next_job;
        };
        let order = managed.counters.last_order.saturating_add(1).max(next_job);
        managed.counters.last_order = order;
        order
    }

    /// Operations of the present day.
    pub(super) fn operations_today(&self, tube: TubeId, now: Timestamp) -> u64 {
        let Some(managed) = self.managed(tube) else {
            return 0;
        };
        let today = managed.past.of(Span::Day);
        if today.now < Span::Day.step_at(now) {
            return 0;
        }
        let totals = managed.counters.totals;
        totals.operations.saturating_sub(today.before.operations)
    }

    /// A message starts: it takes a token. An empty bucket stays empty for a while, so that a quick
    /// queue fills it in few steps.
    pub(super) fn take_token(&mut self, tube: TubeId) {
        let now = self.meta.now;
        let Some(rate) = self
            .managed(tube)
            .and_then(|managed| managed.queue.policy.rate)
        else {
            return;
        };
        self.touch(Key::Counters(tube));
        let Some(managed) = self.managed_mut(tube) else {
            return;
        };
        let bucket = &mut managed.counters.bucket;
        let present = now.0.saturating_mul(1_000);
        bucket.full_at = bucket.full_at.max(present).saturating_add(token_us(rate));
        let room = token_us(rate).saturating_mul(u64::from(rate.burst.max(1)).saturating_sub(1));
        let has_tokens = bucket.full_at <= present.saturating_add(room);
        if bucket.empty_until != Timestamp(0) || has_tokens || planted(Bug::BucketNeverEmpty) {
            return;
        }
        let next = bucket.full_at.saturating_sub(room).div_ceil(1_000);
        let until = Timestamp(next).max(now.after_ms(limits::REFILL_MS_MIN));
        bucket.empty_until = until;
        self.due.refills.insert((until, tube));
    }

    /// The bucket has tokens again.
    pub(in super::super) fn refill(&mut self, tube: TubeId) {
        self.touch(Key::Counters(tube));
        self.empty_bucket_event(tube);
        if let Some(managed) = self.managed_mut(tube) {
            managed.counters.bucket.empty_until = Timestamp(0);
        }
        self.freed.insert(tube);
    }

    /// A changed rate begins with a full bucket.
    pub(super) fn fill_bucket(&mut self, tube: TubeId) {
        let is_fresh = self
            .managed(tube)
            .is_none_or(|managed| managed.counters.bucket.full_at == 0);
        if is_fresh {
            return;
        }
        self.refill(tube);
        if let Some(managed) = self.managed_mut(tube) {
            managed.counters.bucket.full_at = 0;
        }
    }

    /// Takes away the event that would fill the bucket.
    pub(super) fn empty_bucket_event(&mut self, tube: TubeId) {
        let until = self
            .managed(tube)
            .map(|managed| managed.counters.bucket.empty_until);
        if let Some(until) = until {
            self.due.refills.remove(&(until, tube));
        }
    }
}

/// Microseconds that one token takes to come back.
fn token_us(rate: Rate) -> u64 {
    rate.per
        .as_ms()
        .saturating_mul(1_000)
        .checked_div(u64::from(rate.starts))
        .unwrap_or(u64::MAX)
        .max(1)
}

impl Due {
    /// Notes again what a loaded queue has to do by itself.
    pub(super) fn of_queue(&mut self, tube: TubeId, refill: Timestamp, retain: Timestamp) {
        if refill != Timestamp(0) {
            self.refills.insert((refill, tube));
        }
        if retain != Timestamp(0) {
            self.retains.insert((retain, tube));
        }
    }
}

/// What a body of that length counts as.
pub(super) fn operations(body_bytes: u32) -> u64 {
    u64::from(body_bytes)
        .div_ceil(limits::OPERATION_BYTES)
        .max(1)
}
