//! Failing and dying: the only way to a retry or to death.

use trellis_types::{
    JobId, TubeName,
    seeded::{Bug, planted},
};

use super::super::{Machine, jobs::Job};
use crate::{
    DiscardReason, JobState, Key, Outcome, TubeId,
    managed::{Arrival, Attributes, Death, DedupMode, Exhausted, ExitReason, Reason},
};

/// How a delivery failed.
#[derive(Clone, Copy, Debug, Default)]
pub(in super::super) struct Failure<'a> {
    /// Milliseconds that the message stays away at least.
    pub(in super::super) delay_ms: u64,
    /// In the worker's words.
    pub(in super::super) error: &'a str,
}

impl Machine {
    /// A delivery of a message failed. It is tried again later, or dies if that was once too often.
    /// `change` alters its header before anybody can get it.
    pub(in super::super) fn fail(
        &mut self,
        id: JobId,
        failure: Failure<'_>,
        change: impl FnOnce(&mut Job),
        out: &mut Outcome,
    ) {
        let Some(tube) = self.queue_of(id) else {
            return;
        };
        self.count(tube, |totals| {
            totals.failed = totals.failed.saturating_add(1);
        });
        let hold = self.holds.get(&id).filter(|_| self.at_level_3());
        let since = hold.map(|hold| hold.since).unwrap_or_default();
        let attributes = self.attributes_mut(id);
        if attributes.failures == 0 && attributes.death.is_none() {
            attributes.first_delivered = since;
        }
        attributes.failures = attributes.failures.saturating_add(1);
        failure.error.clone_into(&mut attributes.error);
        let failures = attributes.failures;
        let forgiven = self
            .managed(tube)
            .and_then(|managed| managed.queue.policy.max_retries)
            .is_none_or(|most| failures <= most);
        if !forgiven {
            self.die(id, Reason::Retries, change, out);
            return;
        }
        let rest = self.rest_ms(tube, id, failures).max(failure.delay_ms);
        self.give_back(id, rest, change, out);
    }

    /// How long a message rests after so many failures: twice as long each time, up to a bound, and a
    /// fifth more or less, so that those that failed together don't come back together. The same on every
    /// node.
    fn rest_ms(&self, tube: TubeId, job: JobId, failures: u32) -> u64 {
        let Some(managed) = self.managed(tube) else {
            return 0;
        };
        let policy = &managed.queue.policy;
        let doublings = failures.saturating_sub(1).min(32);
        let rest = policy
            .retry_delay
            .as_ms()
            .saturating_mul(1_u64 << doublings)
            .min(policy.retry_delay_max.as_ms());
        let mut hash = super::super::digest::Hash::of_kind(managed.queue.salt);
        hash.word(job.0);
        hash.word(u64::from(failures));
        let thousandths = 800_u64.saturating_add(hash.end() % 401);
        rest.saturating_mul(thousandths) / 1_000
    }

    /// A message will not be tried again: in one step it goes to the dead-letter queue, is laid aside, or
    /// is gone, as its queue's policy says.
    pub(super) fn die(
        &mut self,
        id: JobId,
        reason: Reason,
        change: impl FnOnce(&mut Job),
        out: &mut Outcome,
    ) {
        let Some(tube) = self.queue_of(id) else {
            return;
        };
        // A dead-letter queue would deliver it after its retention period.
        if self.is_expired(id) {
            self.expire(id, out);
            return;
        }
        let Some(policy) = self
            .managed(tube)
            .map(|managed| managed.queue.policy.clone())
        else {
            return;
        };
        self.count(tube, |totals| totals.died = totals.died.saturating_add(1));
        self.forget_dedup(id);
        let name = self
            .tubes
            .get(tube)
            .map_or_else(TubeName::default_tube, |tube| tube.name.clone());
        let at = self.meta.now;
        let job = self.jobs.get(id).filter(|_| self.at_level_3());
        let attempt = job.map_or(0, |job| job.reserves);
        let attributes = self.attributes_mut(id);
        let death = Death {
            queue: name,
            tube,
            reason,
            at,
            failures: attributes.failures,
            attempt,
        };
        let dead_letters = policy
            .dead_letter_queue
            .and_then(|name| self.names.get(&name).copied());
        if let Some(dead_letters) = dead_letters {
            self.move_to(id, dead_letters, JobState::Ready, change, out);
            self.attributes_mut(id).death = Some(death);
            return;
        }
        match policy.exhausted {
            Some(Exhausted::Drop) => {
                if !planted(Bug::DeathUncounted) {
                    self.count(tube, |totals| {
                        totals.dropped = totals.dropped.saturating_add(1);
                    });
                }
                let reason = match reason {
                    Reason::Retries => DiscardReason::RetriesExhausted,
                    Reason::Rejected => DiscardReason::Rejected,
                };
                self.report_discard(id, reason, out);
                self.record_exit(id, ExitReason::Dropped);
                self.dismiss(id);
            }
            Some(Exhausted::Bury) | None => {
                // A dead letter keeps its source, so that it can still be redriven.
                if !self.at_level_3() || self.died_in(id).is_none_or(|source| source == tube) {
                    self.attributes_mut(id).death = Some(death);
                }
                let sequence = self.take_sequence();
                self.shift(id, JobState::Buried { sequence }, |job| {
                    change(job);
                    job.buries = job.buries.saturating_add(1);
                });
            }
        }
    }

    pub(super) fn report_discard(&self, id: JobId, reason: DiscardReason, out: &mut Outcome) {
        let tube = self.jobs.get(id).and_then(|job| self.tubes.get(job.tube));
        out.discarded
            .extend(tube.map(|tube| (tube.name.clone(), id, reason)));
    }

    /// Moves a message behind all others of another queue, or tube, as one that has never failed. Its id,
    /// its attempts and its body stay.
    pub(super) fn move_to(
        &mut self,
        id: JobId,
        target: TubeId,
        state: JobState,
        change: impl FnOnce(&mut Job),
        out: &mut Outcome,
    ) {
        let Some(job) = self.jobs.get(id) else {
            return;
        };
        let source = job.tube;
        // A plain tube has no timeout to follow.
        let ttr = match self.managed(target) {
            Some(_) => job.ttr,
            None => self.ttr_of(job),
        };
        if let Some(target) = self.tubes.get(target) {
            self.record_exit(id, ExitReason::Moved(target.name.clone()));
        }
        self.forget_dedup(id);
        self.count(source, |totals| {
            totals.moved_out = totals.moved_out.saturating_add(1);
        });
        self.count(target, |totals| {
            totals.moved_in = totals.moved_in.saturating_add(1);
        });
        let order = self.next_order(target);
        self.index_age(id, false);
        if self.managed(target).is_some() {
            let arrival = Arrival {
                at: match state {
                    JobState::Delayed { until } => until,
                    _ => self.meta.now,
                },
                sequence: self.take_sequence(),
            };
            let attributes = self.attributes_mut(id);
            attributes.failures = 0;
            attributes.death = None;
            attributes.arrival = Some(arrival);
        }
        self.shift(id, state, |job| {
            change(job);
            job.tube = target;
            job.order = order;
            job.ttr = ttr;
        });
        self.look_at_age(target);
        self.offer_returned(target, out);
        self.reap_tube(source);
    }

    /// A job stands in another tube: its bytes go along, and its key if that is a queue, too.
    pub(in super::super) fn moved(&mut self, id: JobId, source: TubeId, target: TubeId) {
        let bytes = self.jobs.get(id).map_or(0, |job| u64::from(job.body_bytes));
        if let Some(tube) = self.tubes.get_mut(source) {
            tube.bytes = tube.bytes.saturating_sub(bytes);
        }
        if let Some(tube) = self.tubes.get_mut(target) {
            tube.bytes = tube.bytes.saturating_add(bytes);
        }
        self.resize(self.reservation_in(source), self.reservation_in(target));
        if self.managed(target).is_none() {
            self.drop_attributes(id);
            return;
        }
        let key = self
            .lane_of(id)
            .and_then(|lane| Some(self.lanes.get(&lane)?.key.clone()));
        if let Some(key) = key {
            let lane = self.open_lane(target, &key);
            self.attributes_mut(id).lane = lane;
        }
    }

    /// What is special about a message, to be changed. It begins with nothing.
    pub(super) fn attributes_mut(&mut self, id: JobId) -> &mut Attributes {
        self.touch(Key::Attributes(id));
        if !self.attributes.contains_key(&id) {
            self.counts.extras = self.counts.extras.saturating_add(1);
        }
        self.attributes.entry(id).or_default()
    }

    /// What was special about a message that is gone from its queue.
    pub(in super::super) fn drop_attributes(&mut self, id: JobId) {
        if !self.attributes.contains_key(&id) {
            return;
        }
        self.touch(Key::Attributes(id));
        if let Some(attributes) = self.attributes.remove(&id) {
            let weight = super::send::weight_of(&attributes);
            self.counts.extras = self.counts.extras.saturating_sub(weight);
            self.resize(super::memory::attribute_bytes(&attributes), 0);
        }
    }

    /// A second message of the same may come again, unless its window must run out.
    pub(in super::super) fn forget_dedup(&mut self, id: JobId) {
        let dedup = self.attributes.get(&id).and_then(|it| it.dedup);
        if dedup.is_some_and(|(_, mode)| mode != DedupMode::FullWindow) {
            self.clear_dedup(id);
        }
    }

    /// As [`Self::forget_dedup`], in any mode.
    pub(super) fn clear_dedup(&mut self, id: JobId) {
        let Some((memo, _)) = self
            .attributes
            .get(&id)
            .and_then(|attributes| attributes.dedup)
        else {
            return;
        };
        self.attributes_mut(id).dedup = None;
        // This one may have outlived its time, and the name belong to a younger message.
        let first = self.memo(memo).and_then(|memo| memo.messages.first());
        if first.is_some_and(|first| first.job == id) {
            self.forget(memo);
        }
    }
}
