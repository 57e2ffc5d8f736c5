//! Bulk commands, which delete, retry, redrive, move or release many messages in one step (ADR
//! 0016).
//!
//! The caller selects messages with a read, and sends their IDs together with a cutoff. Because
//! they can change in between, the state machine checks each one again. A retry, redrive or move
//! keeps the order of arrival, and is refused as a whole if the messages do not fit into their
//! targets.

use std::collections::BTreeMap;

use trellis_types::JobId;

use super::{memory::MemoryPurpose, settle::RemovalReason};
use crate::{
    Feature, JobState, Outcome, TubeId,
    machine::{
        Machine,
        state::{Job, PackedState},
    },
    managed::{
        AttemptOutcome, BulkCommand, BulkOperation, Cutoff, ManagedReply, Phase, QueueError,
    },
};

impl Machine {
    /// Applies the operation to the listed messages that still match the selection, and returns how
    /// many it changed.
    ///
    /// Messages that arrived or were buried after the cutoff are skipped, so a repeated command
    /// does not affect them.
    pub(crate) fn apply_bulk(&mut self, command: &BulkCommand, out: &mut Outcome) -> ManagedReply {
        let Some(tube) = self.tube_ids.get(&command.tube).copied() else {
            return ManagedReply::BulkApplied(0);
        };
        let target = match &command.action {
            BulkOperation::Move(name) if self.rejects_puts_to(name) => {
                return ManagedReply::Refused(QueueError::WrongGroup);
            }
            BulkOperation::Move(name) => match self.tube_ids.get(name).copied() {
                Some(target) => Some(target),
                None => return ManagedReply::Refused(QueueError::NoQueue),
            },
            _ => None,
        };
        let mut jobs = command.jobs.clone();
        if self.has(Feature::AtomicBulkActions)
            && !matches!(
                command.action,
                BulkOperation::Delete { .. } | BulkOperation::Release
            )
        {
            jobs.retain(|id| {
                self.is_selected(*id, tube, command) && !self.reservations.contains_key(id)
            });
            jobs.sort_by_cached_key(|id| (self.arrival_rank(*id, tube), *id));
            jobs.dedup();
            if let BulkOperation::Move(name) = &command.action
                && self.refuses_keys(name)
                && jobs.iter().any(|id| self.message_group_of(*id).is_some())
            {
                return ManagedReply::Refused(QueueError::KeyWouldBeLost);
            }
            if let Err(error) = self.check_target_capacity(&jobs, tube, &command.action, target) {
                return ManagedReply::Refused(error);
            }
        }
        let mut changed = 0_u32;
        for id in jobs {
            if self.is_selected(id, tube, command)
                && self.apply_bulk_to_message(id, tube, &command.action, target, out)
            {
                changed = changed.saturating_add(1);
            }
        }
        ManagedReply::BulkApplied(changed)
    }

    fn is_selected(&self, id: JobId, queue: TubeId, command: &BulkCommand) -> bool {
        self.locate_message(queue, id).is_some()
            && self.precedes_cutoff(id, command.cutoff)
            && command
                .phase
                .is_none_or(|phase| self.phase_of(id, queue) == Some(phase))
    }

    /// Returns a sort key that puts the messages in `queue` first, in their order, and then its
    /// dead letters in other queues.
    fn arrival_rank(&self, id: JobId, queue: TubeId) -> Option<(bool, u64)> {
        let job = self.jobs.get(id)?;
        if job.tube == queue {
            Some((false, job.order))
        } else {
            Some((true, self.attributes.get(&id)?.arrival?.sequence))
        }
    }

    /// Checks that all messages fit into their target queues. Moving only those that fit could
    /// reorder the messages of a key.
    fn check_target_capacity(
        &self,
        jobs: &[JobId],
        queue: TubeId,
        action: &BulkOperation,
        target: Option<TubeId>,
    ) -> Result<(), QueueError> {
        let mut added: BTreeMap<TubeId, (u64, u64)> = BTreeMap::new();
        let mut failure_bytes = 0_u64;
        for job in jobs.iter().filter_map(|id| self.jobs.get(*id)) {
            let target = match action {
                BulkOperation::Retry if job.tube == queue => None,
                BulkOperation::Retry | BulkOperation::Redrive => self.redrive_target(job.id),
                BulkOperation::Move(_) | BulkOperation::Delete { .. } | BulkOperation::Release => {
                    target
                }
            };
            if let Some(target) = target.filter(|target| *target != job.tube) {
                let (messages, bytes) = added.entry(target).or_default();
                *messages = messages.saturating_add(1);
                *bytes = bytes.saturating_add(job.body_bytes.into());
                // A job of a plain tube, or a converted one, may not have reserved memory for a
                // failure yet.
                let missing = self
                    .failure_bytes_in(target)
                    .saturating_sub(self.failure_bytes_of(job.id, job.tube));
                failure_bytes = failure_bytes.saturating_add(missing);
            }
        }
        if !self.has_free_bytes(failure_bytes, MemoryPurpose::Growth) {
            return Err(QueueError::MemoryFull);
        }
        added
            .into_iter()
            .try_for_each(|(target, (messages, bytes))| {
                self.check_queue_limits(target, messages, bytes)
            })
    }

    /// Returns the source queue of a dead letter, if it exists and is not closed. A recreated queue
    /// of the same name counts as the source.
    pub(crate) fn redrive_target(&self, id: JobId) -> Option<TubeId> {
        let source = if self.has(Feature::RedriveByName) {
            self.queue_named(&self.attributes.get(&id)?.dead_letter.as_ref()?.queue)?
        } else {
            self.dead_letter_source(id)?
        };
        (!self.managed(source)?.config.policy.closed).then_some(source)
    }

    /// Returns whether the message was changed. `target` is the destination of a move.
    fn apply_bulk_to_message(
        &mut self,
        id: JobId,
        queue: TubeId,
        action: &BulkOperation,
        target: Option<TubeId>,
        out: &mut Outcome,
    ) -> bool {
        let is_in_flight = self.reservations.contains_key(&id);
        match action {
            BulkOperation::Delete { include_in_flight } if is_in_flight && !include_in_flight => {
                false
            }
            // A dead letter that is in flight in another queue is left to that queue's workers.
            BulkOperation::Delete { .. }
                if is_in_flight
                    && self.has(Feature::DeadLetterOwnership)
                    && self.jobs.get(id).is_some_and(|job| job.tube != queue) =>
            {
                false
            }
            BulkOperation::Delete { .. } => {
                self.remove_message(id, RemovalReason::Deleted);
                true
            }
            BulkOperation::Release => {
                let is_own = self.jobs.get(id).is_some_and(|job| job.tube == queue);
                let may_release = self.has(Feature::LongOrphans) && is_own && self.is_orphaned(id);
                if may_release {
                    self.release_orphan(id, out);
                }
                may_release
            }
            _ if is_in_flight => false,
            BulkOperation::Retry => {
                // A dead letter that has moved to another queue returns to this one.
                if self.jobs.get(id).is_some_and(|job| job.tube != queue) {
                    return self.redrive(id, out);
                }
                self.reset_failures(id);
                self.make_ready_with(id, count_kick, out);
                true
            }
            BulkOperation::Redrive => self.redrive(id, out),
            BulkOperation::Move(_) => {
                let other_tube = target
                    .filter(|target| self.jobs.get(id).is_some_and(|job| job.tube != *target));
                let Some(target) = other_tube else {
                    return false;
                };
                let state = match self.jobs.get(id).map(|job| job.state) {
                    Some(PackedState::Delayed(until)) if self.has(Feature::DelayedMoves) => {
                        JobState::Delayed { until }
                    }
                    _ => JobState::Ready,
                };
                // The state machine cannot read stored bodies, so a target queue that extracts keys
                // from bodies cannot do so for a moved message.
                let is_key_unread = self.reads_keys(target)
                    && !self.reads_keys(queue)
                    && self.message_group_of(id).is_none();
                if is_key_unread && self.has(Feature::GuardedKeys) {
                    self.count_unmatched(target, true);
                }
                self.move_message(id, target, state, |_| {}, out);
                true
            }
        }
    }

    /// Makes a dead letter ready in its source queue. Returns false if there is no such queue or it
    /// is closed.
    fn redrive(&mut self, id: JobId, out: &mut Outcome) -> bool {
        let Some(source) = self.redrive_target(id) else {
            return false;
        };
        if self.jobs.get(id).is_some_and(|job| job.tube == source) {
            self.reset_failures(id);
            self.make_ready_with(id, count_kick, out);
        } else {
            self.move_message(id, source, JobState::Ready, count_kick, out);
        }
        true
    }

    /// Clears a message's failure count, and its dead-letter details if they refer to its current
    /// queue. A dead letter from another queue keeps its source.
    pub(crate) fn reset_failures(&mut self, id: JobId) {
        self.record_transition(id, AttemptOutcome::Retried);
        let tube = self.jobs.get(id).map(|job| job.tube);
        let died_here = self.dead_letter_source(id) == tube;
        let has_failed = self
            .attributes
            .get(&id)
            .is_some_and(|attributes| attributes.failures > 0 || died_here);
        if has_failed {
            let attributes = self.attributes_mut(id);
            attributes.failures = 0;
            attributes.dead_letter.take_if(|_| died_here);
        }
    }

    /// Returns whether the message had entered its current queue before the cutoff.
    pub fn arrived_before(&self, id: JobId, cutoff: Cutoff) -> bool {
        let arrival = self
            .attributes
            .get(&id)
            .and_then(|attributes| attributes.arrival);
        id.0 < cutoff.next_job
            && arrival.map_or(0, |arrival| arrival.sequence) < cutoff.next_sequence
    }

    /// Returns whether the message arrived before the cutoff and, if it is buried, was also buried
    /// before it.
    pub fn precedes_cutoff(&self, id: JobId, cutoff: Cutoff) -> bool {
        let burial_sequence = match self.jobs.get(id).map(|job| job.state) {
            Some(PackedState::Buried(sequence)) => sequence,
            _ => 0,
        };
        burial_sequence < cutoff.next_sequence && self.arrived_before(id, cutoff)
    }

    /// Returns the message's phase from the point of view of `queue`. A message that is in another
    /// queue counts as dead.
    fn phase_of(&self, id: JobId, queue: TubeId) -> Option<Phase> {
        let job = self.jobs.get(id)?;
        if job.tube != queue {
            return Some(Phase::Dead);
        }
        Some(match job.state {
            PackedState::Ready(_) => Phase::Ready,
            PackedState::Delayed(_) => Phase::Delayed,
            PackedState::Reserved => Phase::InFlight,
            PackedState::Buried(_) => Phase::Dead,
        })
    }
}

fn count_kick(job: &mut Job) {
    job.kicks = job.kicks.saturating_add(1);
}
