//! Failed deliveries: retries with exponential backoff, dead-lettering, and moves between queues
//! (design 16.2).
//!
//! A failure is counted, and the message is delayed for its next attempt, in one step. A message
//! that has exhausted its retries, or that a worker rejects, is *dead*. It moves to the dead-letter
//! queue or, if there is none, is buried or dropped according to the policy.

use trellis_types::{JobId, Timestamp, TubeName};

use super::last_failure::{DISCONNECTED, TIMED_OUT};
use crate::{
    DiscardReason, Feature, JobState, Key, Outcome, TubeId,
    machine::{
        Machine,
        hash::RowHasher,
        state::{
            Job, reduce,
            sizes::{attribute_bytes, attributes_weight},
        },
    },
    managed::{
        Arrival, AttemptOutcome, Attributes, DeadLetterInfo, DeadLetterReason, DedupMode,
        ExhaustedAction, ExitReason,
    },
};

/// The details of a failed delivery.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Failure<'a> {
    /// The minimum delay before the next attempt. A longer backoff takes precedence.
    pub(crate) delay_ms: u64,
    /// The error text to store with the message. May be empty.
    pub(crate) error: &'a str,
}

impl Machine {
    /// Counts a failure, and then either requeues the message with a backoff or dead-letters it.
    /// `update` modifies the job before any waiter can receive it.
    pub(crate) fn fail_delivery(
        &mut self,
        id: JobId,
        failure: Failure<'_>,
        update: impl FnOnce(&mut Job),
        out: &mut Outcome,
    ) {
        let Some(tube) = self.queue_of(id) else {
            return;
        };
        self.update_totals(tube, |totals| {
            totals.failed = totals.failed.saturating_add(1);
        });
        if self.lacks_failure_memory(id) {
            // The failure cannot be stored with the job, so it costs no retry.
            let backoff = self.backoff_ms(tube, id, 1).max(failure.delay_ms);
            self.requeue(id, backoff, update, out);
            return;
        }
        let since = match self.reservations.get(&id) {
            Some(reservation) if self.has(Feature::FirstDeliveryTime) => reservation.reserved_at,
            _ => Timestamp(0),
        };
        let keeps_report = self.reported_error(id).is_some()
            && ["", TIMED_OUT, DISCONNECTED].contains(&failure.error);
        let attributes = self.attributes_mut(id);
        if attributes.failures == 0 && attributes.dead_letter.is_none() {
            attributes.first_delivered = since;
        }
        attributes.failures = attributes.failures.saturating_add(1);
        if !keeps_report {
            failure.error.clone_into(&mut attributes.error);
        }
        let failures = attributes.failures;
        let may_retry = self
            .managed(tube)
            .and_then(|managed| managed.config.policy.max_retries)
            .is_none_or(|limit| failures <= limit);
        if !may_retry {
            self.dead_letter(id, DeadLetterReason::RetriesExhausted, update, out);
            return;
        }
        let backoff = self.backoff_ms(tube, id, failures).max(failure.delay_ms);
        self.requeue(id, backoff, update, out);
    }

    /// Returns the delay before the next attempt. It doubles with each failure up to the policy's
    /// maximum.
    ///
    /// A jitter of ±20% is then applied, so that messages that failed together are not retried
    /// together. The jitter is a hash of the queue's salt, the message ID and the failure count, so
    /// all nodes compute the same delay.
    fn backoff_ms(&self, tube: TubeId, job: JobId, failures: u32) -> u64 {
        let Some(managed) = self.managed(tube) else {
            return 0;
        };
        let policy = &managed.config.policy;
        let doublings = failures.saturating_sub(1).min(32);
        let backoff = policy
            .retry_delay
            .as_ms()
            .saturating_mul(1_u64 << doublings)
            .min(policy.retry_delay_max.as_ms());
        let mut hash = RowHasher::new(managed.config.salt);
        hash.write_u64(job.0);
        hash.write_u64(u64::from(failures));
        let jitter_per_mille = 800_u64.saturating_add(hash.finish() % 401);
        backoff.saturating_mul(jitter_per_mille) / 1_000
    }

    /// Ends a message's attempts in its queue. Moves it to the dead-letter queue or, if there is
    /// none, buries or drops it according to the policy.
    pub(super) fn dead_letter(
        &mut self,
        id: JobId,
        reason: DeadLetterReason,
        update: impl FnOnce(&mut Job),
        out: &mut Outcome,
    ) {
        let Some(tube) = self.queue_of(id) else {
            return;
        };
        // Discard an expired message, because a dead-letter queue would deliver it after its
        // retention period.
        if self.is_expired(id) {
            self.expire(id, out);
            return;
        }
        let Some(policy) = self
            .managed(tube)
            .map(|managed| managed.config.policy.clone())
        else {
            return;
        };
        self.update_totals(tube, |totals| totals.died = totals.died.saturating_add(1));
        self.release_dedup(id);
        let name = self
            .tubes
            .get(tube)
            .map_or_else(TubeName::default_tube, |tube| tube.name.clone());
        let at = self.meta.now;
        let attempt = match self.jobs.get(id) {
            Some(job) if self.has(Feature::DeadLetterOwnership) => job.reserves,
            _ => 0,
        };
        let attributes = self.attributes_mut(id);
        let info = DeadLetterInfo {
            queue: name,
            tube,
            reason,
            at,
            failures: attributes.failures,
            attempt,
        };
        let dead_letter_queue = policy
            .dead_letter_queue
            .and_then(|name| self.tube_ids.get(&name).copied());
        if let Some(dead_letter_queue) = dead_letter_queue {
            self.move_message(id, dead_letter_queue, JobState::Ready, update, out);
            self.attributes_mut(id).dead_letter = Some(info);
            return;
        }
        match policy.exhausted {
            Some(ExhaustedAction::Drop) => {
                self.update_totals(tube, |totals| {
                    totals.dropped = totals.dropped.saturating_add(1);
                });
                let reason = match reason {
                    DeadLetterReason::RetriesExhausted => DiscardReason::RetriesExhausted,
                    DeadLetterReason::Rejected => DiscardReason::Rejected,
                };
                self.report_discard(id, reason, out);
                self.record_exit(id, ExitReason::Dropped);
                self.remove_job(id);
            }
            Some(ExhaustedAction::Bury) | None => {
                // A dead letter from another queue keeps its original source, so that it can still
                // be redriven.
                if !self.has(Feature::DeadLetterOwnership)
                    || self
                        .dead_letter_source(id)
                        .is_none_or(|source| source == tube)
                {
                    self.attributes_mut(id).dead_letter = Some(info);
                }
                self.record_transition(id, AttemptOutcome::Died);
                let sequence = self.allocate_sequence();
                self.transition(id, JobState::Buried { sequence }, |job| {
                    update(job);
                    job.buries = job.buries.saturating_add(1);
                });
            }
        }
    }

    pub(crate) fn report_discard(&self, id: JobId, reason: DiscardReason, out: &mut Outcome) {
        let tube = self.jobs.get(id).and_then(|job| self.tubes.get(job.tube));
        out.discarded
            .extend(tube.map(|tube| (tube.name.clone(), id, reason)));
    }

    /// Moves a message to the back of another queue or tube, and resets its failure count. Its ID,
    /// attempt number and body are unchanged.
    pub(super) fn move_message(
        &mut self,
        id: JobId,
        target: TubeId,
        state: JobState,
        update: impl FnOnce(&mut Job),
        out: &mut Outcome,
    ) {
        let Some(job) = self.jobs.get(id) else {
            return;
        };
        let source = job.tube;
        // A plain tube has no processing timeout to follow, so a job that moves there needs a fixed
        // TTR.
        let ttr = match self.managed(target) {
            Some(_) => job.ttr,
            None => self.ttr_of(job),
        };
        if let Some(target) = self.tubes.get(target) {
            self.record_exit(id, ExitReason::Moved(target.name.clone()));
        }
        self.release_dedup(id);
        self.update_totals(source, |totals| {
            totals.moved_out = totals.moved_out.saturating_add(1);
        });
        self.update_totals(target, |totals| {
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
                sequence: self.allocate_sequence(),
            };
            let attributes = self.attributes_mut(id);
            attributes.failures = 0;
            attributes.dead_letter = None;
            attributes.arrival = Some(arrival);
        }
        self.transition(id, state, |job| {
            update(job);
            job.tube = target;
            job.order = order;
            job.ttr = ttr;
        });
        self.schedule_sampled_retention(target);
        self.dispatch_returned(target, out);
        self.remove_tube_if_unused(source);
    }

    /// Updates the byte counts and the memory accounting for a job that has changed tubes. The job
    /// keeps its key if the target is a queue, and loses its attributes otherwise.
    pub(crate) fn on_job_moved(&mut self, id: JobId, source: TubeId, target: TubeId) {
        let bytes = self.jobs.get(id).map_or(0, |job| u64::from(job.body_bytes));
        if let Some(tube) = self.tubes.get_mut(source) {
            reduce(&mut tube.bytes, bytes);
        }
        if let Some(tube) = self.tubes.get_mut(target) {
            tube.bytes = tube.bytes.saturating_add(bytes);
        }
        self.release_failure_memory(id, source);
        self.account_memory(0, self.failure_bytes_in(target));
        if self.managed(target).is_none() {
            self.drop_attributes(id);
            return;
        }
        let key = self
            .message_group_of(id)
            .and_then(|message_group| Some(self.message_groups.get(&message_group)?.key.clone()));
        if let Some(key) = key {
            let message_group = self.get_or_create_message_group(target, &key);
            self.attributes_mut(id).message_group = message_group;
        }
    }

    /// Returns a message's attributes for modification, creating empty ones if necessary, and marks
    /// their row dirty.
    pub(super) fn attributes_mut(&mut self, id: JobId) -> &mut Attributes {
        self.mark_dirty(Key::Attributes(id));
        if !self.attributes.contains_key(&id) {
            self.use_failure_memory(id);
            self.counts.extra_job_equivalents = self.counts.extra_job_equivalents.saturating_add(1);
        }
        self.attributes.entry(id).or_default()
    }

    /// Removes the attributes of a message that no longer exists or has moved to a plain tube.
    pub(crate) fn drop_attributes(&mut self, id: JobId) {
        if !self.attributes.contains_key(&id) {
            return;
        }
        self.mark_dirty(Key::Attributes(id));
        if let Some(attributes) = self.attributes.remove(&id) {
            let weight = attributes_weight(&attributes);
            reduce(&mut self.counts.extra_job_equivalents, weight);
            self.account_memory(attribute_bytes(&attributes), 0);
        }
    }

    /// Allows the message's deduplication ID to be used again, unless its mode is
    /// [`DedupMode::FullWindow`].
    pub(crate) fn release_dedup(&mut self, id: JobId) {
        let dedup = self
            .attributes
            .get(&id)
            .and_then(|attributes| attributes.dedup);
        if dedup.is_some_and(|(_, mode)| mode != DedupMode::FullWindow) {
            self.clear_dedup(id);
        }
    }

    /// Like [`Self::release_dedup`], but for every mode.
    pub(super) fn clear_dedup(&mut self, id: JobId) {
        let Some((dedup, _)) = self
            .attributes
            .get(&id)
            .and_then(|attributes| attributes.dedup)
        else {
            return;
        };
        self.attributes_mut(id).dedup = None;
        // The message may have outlived its window, and the record may now belong to a newer
        // message with the same deduplication ID.
        let first = self
            .dedup_record(dedup)
            .and_then(|dedup| dedup.messages.first());
        if first.is_some_and(|first| first.job == id) {
            self.remove_dedup(dedup);
        }
    }
}
