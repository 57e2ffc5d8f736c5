//! Enforces retention: no message is delivered after its retention period, and an expired one is
//! discarded promptly.
//!
//! A queue with a retention period indexes its waiting messages, meaning all that are not in
//! flight, by the start of that period. It has one timer, for the oldest. A log entry fires a
//! bounded number of timers, so expired messages can remain for several entries, and deliveries
//! therefore check the age too. A message that expires in flight can still be acknowledged. If its
//! delivery ends in any other way, it is discarded.
//!
//! The index and the timer are derived from the rows. A message must be removed from the index
//! before its retention start changes.

use trellis_types::{JobId, Seconds, Timestamp};

use super::settle::RemovalReason;
use crate::{
    DiscardReason, Feature, Outcome, TubeId,
    machine::{
        Machine,
        state::{AgeIndex, PackedState, ReadyKey, Tube, WaitingCursor},
    },
};

impl Machine {
    /// Returns the job that a reserve would get from this tube. If the first message has expired,
    /// the tube delivers nothing until the timer has discarded it.
    pub(crate) fn next_to_deliver(&self, tube: &Tube) -> Option<ReadyKey> {
        // Only the keys of one queue compete by their messages in flight. Another tube would
        // otherwise always go first.
        let first = (tube.first_deliverable()).map(|key| ReadyKey {
            in_flight: 0,
            ..key
        });
        first.filter(|ready_key| {
            let timer = tube
                .managed
                .as_ref()
                .and_then(|managed| managed.age_index.as_ref()?.timer);
            timer.is_none_or(|at| at > self.meta.now) || !self.is_expired(ready_key.job)
        })
    }

    /// Returns whether a message has exceeded its retention period.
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

    /// Returns the retention period that is in effect, which requires a complete index.
    fn retention_of(&self, tube: TubeId) -> Option<Seconds> {
        let managed = self.managed(tube)?;
        let is_indexed = managed.age_index.is_some() && managed.counters.reindexing.messages == 0;
        managed.config.policy.retention.filter(|_| is_indexed)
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
        if present && self.reindexing_of(tube).messages > 0 {
            // The message may be ahead of the scan, which then needs to go further.
            self.update_reindexing(tube, |work| work.messages = work.messages.saturating_add(1));
        }
        if let Some(age_index) = self.age_index_mut(tube) {
            if present {
                age_index.messages.insert(entry)
            } else {
                age_index.messages.remove(&entry)
            };
        }
        self.set_expiry_timer(tube);
    }

    /// Creates or drops the age index and resets the timer after the retention period has changed.
    /// Below feature level 5, this scans all waiting messages at once.
    pub(super) fn reindex_ages(&mut self, id: TubeId, out: &mut Outcome) {
        self.set_expiry_timer(id);
        match (self.needs_age_index(id), self.age_index_mut(id).is_some()) {
            (true, false) if self.has(Feature::SteppedChanges) => {
                let messages = self.tubes.get(id).map_or(0, Tube::job_count);
                self.update_reindexing(id, |work| work.messages = messages);
                if let Some(managed) = self.managed_mut(id) {
                    managed.age_index = Some(AgeIndex {
                        scan: (messages > 0).then_some(WaitingCursor::FIRST),
                        ..AgeIndex::default()
                    });
                }
            }
            (true, false) => self.build_age_index(id),
            (false, true) => {
                self.update_reindexing(id, |work| work.messages = 0);
                let index = self
                    .managed_mut(id)
                    .and_then(|queue| queue.age_index.take());
                out.garbage.extend(index.map(|index| index.messages));
            }
            (true, true) | (false, false) => {}
        }
    }

    /// Calls [`Self::reindex_ages`] for every queue.
    pub(crate) fn reindex_all_ages(&mut self, out: &mut Outcome) {
        for tube in self.queue_ids.clone() {
            self.reindex_ages(tube, out);
        }
    }

    fn needs_age_index(&self, tube: TubeId) -> bool {
        let managed = self
            .managed(tube)
            .filter(|_| self.has(Feature::ExactRetention));
        managed.is_some_and(|managed| managed.config.policy.retention.is_some())
    }

    /// Builds the whole age index, if the queue needs one.
    pub(crate) fn build_age_index(&mut self, id: TubeId) {
        let Some(tube) = self.tubes.get(id).filter(|_| self.needs_age_index(id)) else {
            return;
        };
        let messages = self.ages(tube.waiting(WaitingCursor::FIRST)).collect();
        if let Some(managed) = self.managed_mut(id) {
            managed.age_index = Some(AgeIndex {
                messages,
                ..AgeIndex::default()
            });
        }
        self.set_expiry_timer(id);
    }

    /// Adds up to `limit` more messages to an incomplete age index.
    pub(super) fn continue_age_index(&mut self, id: TubeId, limit: u32) {
        let scan = self.age_index_mut(id).and_then(|index| index.scan);
        if let Some((tube, start)) = self.tubes.get(id).zip(scan) {
            let mut waiting = tube.waiting(start);
            let step = waiting
                .by_ref()
                .take(usize::try_from(limit).unwrap_or(usize::MAX));
            let (ages, scan) = (self.ages(step).collect::<Vec<_>>(), waiting.next());
            drop(waiting);
            if let Some(index) = self.age_index_mut(id) {
                index.messages.extend(ages);
                index.scan = scan;
            }
        }
        self.update_reindexing(id, |work| {
            work.messages = work.messages.saturating_sub(limit.into());
        });
        debug_assert!(
            self.reindexing_of(id).messages > 0
                || self
                    .age_index_mut(id)
                    .is_none_or(|index| index.scan.is_none()),
            "the age index of {id:?} is incomplete"
        );
        self.set_expiry_timer(id);
    }

    fn ages(
        &self,
        positions: impl Iterator<Item = WaitingCursor>,
    ) -> impl Iterator<Item = (Timestamp, JobId)> {
        positions.filter_map(|at| Some((self.retention_start(at.key.job)?, at.key.job)))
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
