//! Enforces retention from feature level 4: no message is delivered after its retention period, and
//! an expired one is discarded promptly.
//!
//! A queue with a retention period indexes its waiting messages, meaning all that are not in
//! flight, by the start of that period. It has one timer, for the oldest. A log entry fires a
//! bounded number of timers, so expired messages can remain for several entries, and deliveries
//! therefore check the age too. A message that expires in flight can still be acknowledged. If its
//! delivery ends in any other way, it is discarded.
//!
//! The index and the timer are derived from the rows. A message must be removed from the index
//! before its retention start changes.

use trellis_types::{JobId, Seconds};

use super::settle::RemovalReason;
use crate::{
    DiscardReason, Feature, Outcome, TubeId,
    machine::{
        Machine,
        state::{AgeIndex, PackedState, ReadyKey, Tube},
    },
};

impl Machine {
    /// Returns the job that a reserve would get from this tube. If the first message has expired,
    /// the tube delivers nothing until the timer has discarded it.
    pub(crate) fn next_to_deliver(&self, tube: &Tube) -> Option<ReadyKey> {
        tube.first_deliverable().filter(|ready_key| {
            let timer = tube
                .managed
                .as_ref()
                .and_then(|managed| managed.age_index.as_ref()?.timer);
            timer.is_none_or(|at| at > self.meta.now) || !self.is_expired(ready_key.job)
        })
    }

    /// Returns whether a message has exceeded its retention period. Always false below feature
    /// level 4.
    pub(crate) fn is_expired(&self, job: JobId) -> bool {
        let end = || {
            let retention = self.retention_of(self.jobs.get(job)?.tube)?;
            Some(
                self.meta
                    .retention_end(self.retention_start(job)?, retention),
            )
        };
        end().is_some_and(|end| end <= self.meta.now)
    }

    fn retention_of(&self, tube: TubeId) -> Option<Seconds> {
        let retention = self.managed(tube)?.config.policy.retention?;
        self.has(Feature::ExactRetention).then_some(retention)
    }

    pub(super) fn expire(&mut self, job: JobId, out: &mut Outcome) {
        // The expired message may have blocked the delivery of later ones.
        self.queues_to_dispatch.extend(self.queue_of(job));
        self.report_discard(job, DiscardReason::Expired, out);
        self.remove_message(job, RemovalReason::Expired);
    }

    /// Discards the queue's oldest waiting message. Called when the queue's expiry timer fires.
    pub(crate) fn expire_oldest(&mut self, tube: TubeId, out: &mut Outcome) {
        let oldest = self
            .managed(tube)
            .and_then(|managed| managed.age_index.as_ref()?.messages.first().copied());
        if let Some((_, job)) = oldest {
            self.expire(job, out);
        }
    }

    /// Discards the messages that expired during a delivery that has now ended.
    pub(super) fn expire_returned_messages(&mut self, out: &mut Outcome) {
        for job in std::mem::take(&mut self.returned_expired) {
            if self.is_expired(job) {
                self.expire(job, out);
            }
        }
    }

    /// Adds a waiting message to its queue's age index if `present` is set, and removes it
    /// otherwise. Ignores messages in flight, and tubes without an index.
    pub(crate) fn index_age(&mut self, job: JobId, present: bool) {
        let waiting = self
            .jobs
            .get(job)
            .filter(|item| item.state != PackedState::Reserved);
        let is_indexed = |tube: &TubeId| {
            self.managed(*tube)
                .is_some_and(|item| item.age_index.is_some())
        };
        let Some(tube) = waiting.map(|job| job.tube).filter(is_indexed) else {
            return;
        };
        let entry = (self.retention_start(job).unwrap_or_default(), job);
        if let Some(age_index) = self.age_index_mut(tube) {
            if present {
                age_index.messages.insert(entry)
            } else {
                age_index.messages.remove(&entry)
            };
        }
        self.set_expiry_timer(tube);
    }

    /// Builds or drops the age index and resets the timer after the retention period has changed.
    /// Building the index scans all waiting messages.
    pub(super) fn reindex_ages(&mut self, id: TubeId) {
        let has_retention = self.retention_of(id).is_some();
        self.set_expiry_timer(id);
        let Some(tube) = self.tubes.get(id) else {
            return;
        };
        if tube
            .managed
            .as_ref()
            .is_none_or(|queue| queue.age_index.is_some() == has_retention)
        {
            return;
        }
        let age_index = has_retention.then(|| AgeIndex {
            messages: self.retention_starts(tube).collect(),
            timer: None,
        });
        if let Some(managed) = self.managed_mut(id) {
            managed.age_index = age_index;
        }
        self.set_expiry_timer(id);
    }

    /// Calls [`Self::reindex_ages`] for every queue.
    pub(crate) fn reindex_all_ages(&mut self) {
        let queues = self.tubes.iter().filter(|(_, tube)| tube.managed.is_some());
        for tube in queues.map(|(id, _)| id).collect::<Vec<_>>() {
            self.reindex_ages(tube);
        }
    }

    fn set_expiry_timer(&mut self, tube: TubeId) {
        let oldest = self
            .managed(tube)
            .and_then(|managed| managed.age_index.as_ref()?.messages.first());
        let timer = oldest
            .zip(self.retention_of(tube))
            .map(|((since, _), retention)| self.meta.retention_end(*since, retention));
        let Some(age_index) = self.age_index_mut(tube) else {
            return;
        };
        let previous = std::mem::replace(&mut age_index.timer, timer);
        if previous != timer {
            if let Some(at) = previous {
                self.timers.message_expiries.remove(&(at, tube));
            }
            self.timers
                .message_expiries
                .extend(timer.map(|at| (at, tube)));
        }
    }

    fn age_index_mut(&mut self, tube: TubeId) -> Option<&mut AgeIndex> {
        self.managed_mut(tube)?.age_index.as_mut()
    }
}
