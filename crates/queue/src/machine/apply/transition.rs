//! Job state transitions, which keep the indexes, counts and timers consistent with the jobs.
//!
//! Commands create jobs with `insert_job`, change their state with `transition`, and delete them
//! with `remove_job`. A transition removes the job from all indexes of its old state, updates it,
//! and adds it to those of the new state.
//!
//! These three functions do not serve waiters. `make_ready` and its variants do.

use std::collections::BTreeMap;

use trellis_types::{JobId, Timestamp};

use crate::{
    Feature, JobState, Key, Outcome, TubeId,
    machine::{
        Machine,
        lookup::attributes_of,
        state::{Job, PackedState, ReadyKey, Reservation, reduce},
    },
    managed::{AttemptOutcome, Attributes, MessageGroupId},
};

impl Machine {
    /// Adds a new job to the job table and to the indexes of `state`.
    pub(super) fn insert_job(&mut self, job: Job, state: JobState) {
        let (id, key, tube, was_reserved) = (job.id, job.ready_key(), job.tube, job.reserves > 0);
        self.mark_dirty(Key::Job(id));
        self.counts.job_bytes = self
            .counts
            .job_bytes
            .saturating_add(u64::from(job.body_bytes));
        if let Some(tube) = self.tubes.get_mut(tube) {
            tube.ready_times.add(&job);
        }
        self.jobs.insert(job);
        self.index_job(tube, key, state, was_reserved);
        self.index_age(id, true);
    }

    /// Moves a job to `state`. `update` runs while the job is in no index, so it may change the
    /// job's priority, order or tube.
    pub(super) fn transition(&mut self, id: JobId, state: JobState, update: impl FnOnce(&mut Job)) {
        debug_assert!(self.jobs.get(id).is_some(), "job {id} does not exist");
        let Some(job) = self.jobs.get(id) else { return };
        let (key, tube, old_state) = (job.ready_key(), job.tube, self.state_of(job));
        let was_reserved = job.reserves > 0;
        self.index_age(id, false);
        if matches!(old_state, JobState::Delayed { until } if until > self.meta.now)
            && !matches!(state, JobState::Delayed { .. })
        {
            self.pin_retention_start(id);
        }
        self.mark_dirty(Key::Job(id));
        self.unindex_job(tube, key, old_state, was_reserved);
        if Reservation::from_state(old_state).is_some() && Reservation::from_state(state).is_none()
        {
            self.clear_pull_worker(id);
            if self.is_expired(id) {
                self.returned_expired.push(id);
            }
        }
        let ready_since = if self.has(Feature::ReadyTime) {
            self.meta.now
        } else {
            Timestamp(0)
        };
        if let Some(job) = self.jobs.get_mut(id) {
            update(job);
            job.state = PackedState::from_state(state, ready_since);
            if state == JobState::Ready
                && let Some(tube) = self.tubes.get_mut(job.tube)
            {
                tube.ready_times.add(job);
            }
            let (key, new_tube, was_reserved) = (job.ready_key(), job.tube, job.reserves > 0);
            if new_tube != tube {
                self.on_job_moved(id, tube, new_tube);
            }
            self.index_job(new_tube, key, state, was_reserved);
            self.index_age(id, true);
        }
    }

    /// Deletes a job, and also its tube if nothing else keeps it.
    pub(super) fn remove_job(&mut self, id: JobId) {
        debug_assert!(self.jobs.get(id).is_some(), "job {id} does not exist");
        let Some(job) = self.jobs.get(id) else { return };
        let (key, tube, state) = (job.ready_key(), job.tube, self.state_of(job));
        let (bytes, was_reserved) = (u64::from(job.body_bytes), job.reserves > 0);
        self.mark_dirty(Key::Job(id));
        self.index_age(id, false);
        self.unindex_job(tube, key, state, was_reserved);
        self.jobs.remove(id);
        let mut is_queue = false;
        if let Some(tube) = self.tubes.get_mut(tube) {
            reduce(&mut tube.bytes, bytes);
            is_queue = tube.managed.is_some();
        }
        if is_queue {
            self.release_failure_memory(id, tube);
            self.drop_attributes(id);
            self.clear_pull_worker(id);
        }
        self.undelivered.remove(&id);
        self.remove_trailer(id);
        reduce(&mut self.counts.job_bytes, bytes);
        self.remove_tube_if_unused(tube);
    }

    /// Makes a job ready from any state, and assigns it to the first waiter in the same entry
    /// (design 6; protocol 6.2).
    pub(super) fn make_ready(&mut self, id: JobId, out: &mut Outcome) {
        self.make_ready_with(id, |_| {}, out);
    }

    /// Like [`Self::make_ready`], but applies `update` to the job before a waiter can receive it.
    pub(super) fn make_ready_with(
        &mut self,
        id: JobId,
        update: impl FnOnce(&mut Job),
        out: &mut Outcome,
    ) {
        debug_assert!(self.jobs.get(id).is_some(), "job {id} does not exist");
        let Some(tube) = self.jobs.get(id).map(|job| job.tube) else {
            return;
        };
        self.transition(id, JobState::Ready, update);
        self.dispatch_returned(tube, out);
    }

    /// Serves the waiters of `tube` after a job was released or moved there.
    ///
    /// A managed queue defers this until the end of the command, which may still release an earlier
    /// message with the same key.
    pub(super) fn dispatch_returned(&mut self, tube: TubeId, out: &mut Outcome) {
        if self.is_queue_with(tube, Feature::ArrivalOrder) {
            self.queues_to_dispatch.insert(tube);
        } else {
            self.dispatch(tube, out);
        }
    }

    /// Makes a job ready, or delayed if `delay_ms` is positive.
    pub(super) fn requeue(
        &mut self,
        id: JobId,
        delay_ms: u64,
        update: impl FnOnce(&mut Job),
        out: &mut Outcome,
    ) {
        match self.ready_or_delayed(delay_ms) {
            JobState::Ready => self.make_ready_with(id, update, out),
            delayed => self.transition(id, delayed, update),
        }
    }

    /// Releases a reservation that no client received. It does not count as an attempt, but its
    /// attempt number is not reused, because that is a fencing token.
    pub(super) fn make_ready_undelivered(&mut self, id: JobId, out: &mut Outcome) {
        self.record_attempt(id, AttemptOutcome::Undelivered);
        self.refund_delivery(id);
        self.mark_dirty(Key::Job(id));
        let undelivered = self.undelivered.entry(id).or_default();
        *undelivered = undelivered.saturating_add(1);
        self.make_ready(id, out);
    }

    /// Adds a job to the indexes, counts and timers of `state`. `was_reserved` says whether the job
    /// has ever been reserved.
    pub(crate) fn index_job(
        &mut self,
        id: TubeId,
        key: ReadyKey,
        state: JobState,
        was_reserved: bool,
    ) {
        if let Some(tube) = self.tubes.get_mut(id) {
            let message_group = match &tube.managed {
                None => None,
                Some(_) => message_group_of(&self.attributes, key.job),
            };
            tube.index_job(key, state, message_group);
            if was_reserved && matches!(state, JobState::Delayed { .. }) {
                tube.delayed_retries = tube.delayed_retries.saturating_add(1);
            }
            if message_group.is_none() && tube.shares_turn() {
                self.changed_shared_turns.insert(id);
            }
            if let Some(message_group) = message_group {
                self.update_message_group_counts(message_group, state, was_reserved, true);
            }
        }
        match state {
            JobState::Ready => {
                self.counts.ready = self.counts.ready.saturating_add(1);
                if key.priority.is_urgent() {
                    self.counts.urgent = self.counts.urgent.saturating_add(1);
                }
            }
            JobState::Delayed { until } => {
                self.timers.delayed.insert((until, key.job));
            }
            JobState::Buried { .. } => {
                self.counts.buried = self.counts.buried.saturating_add(1);
            }
            JobState::Reserved {
                holder,
                deadline,
                sequence,
                ..
            } => {
                self.reservations.extend(
                    Reservation::from_state(state).map(|reservation| (key.job, reservation)),
                );
                self.deadline_index(id)
                    .insert((ttr_expiry(deadline), key.job));
                if let Some(incarnation_state) = self.incarnations.get_mut(&holder.incarnation) {
                    let session = incarnation_state
                        .sessions
                        .entry(holder.connection)
                        .or_default();
                    session.reservations.insert(sequence, key.job);
                    session.deadlines.insert((deadline, key.job));
                }
                self.update_deadline_soon(holder);
            }
        }
    }

    fn unindex_job(&mut self, id: TubeId, key: ReadyKey, state: JobState, was_reserved: bool) {
        debug_assert!(self.tubes.get(id).is_some(), "{key:?} has no tube");
        if let Some(tube) = self.tubes.get_mut(id) {
            let message_group = match &tube.managed {
                None => None,
                Some(_) => message_group_of(&self.attributes, key.job),
            };
            tube.unindex_job(key, state, message_group);
            match state {
                JobState::Ready => {
                    if let Some(job) = self.jobs.get(key.job) {
                        tube.ready_times.remove(job);
                    }
                }
                JobState::Reserved { .. } => tube.progress.settled = self.meta.now,
                JobState::Delayed { .. } if was_reserved => {
                    reduce(&mut tube.delayed_retries, 1);
                }
                JobState::Delayed { .. } | JobState::Buried { .. } => {}
            }
            if message_group.is_none() && tube.shares_turn() {
                self.changed_shared_turns.insert(id);
            }
            let frees_slot = tube.managed.is_some() && state != JobState::Ready;
            if frees_slot {
                // The job may have occupied a concurrency slot or blocked its message group, so
                // another message may now be deliverable.
                self.queues_to_dispatch.insert(id);
            }
            if let Some(message_group) = message_group {
                self.update_message_group_counts(message_group, state, was_reserved, false);
            }
        }
        match state {
            JobState::Ready => {
                reduce(&mut self.counts.ready, 1);
                if key.priority.is_urgent() {
                    reduce(&mut self.counts.urgent, 1);
                }
            }
            JobState::Delayed { until } => {
                let had_timer = self.timers.delayed.remove(&(until, key.job));
                debug_assert!(had_timer, "the delay of {key:?} has no timer");
            }
            JobState::Buried { .. } => {
                reduce(&mut self.counts.buried, 1);
            }
            JobState::Reserved {
                holder,
                deadline,
                sequence,
                ..
            } => {
                self.reservations.remove(&key.job);
                let had_timer = self
                    .deadline_index(id)
                    .remove(&(ttr_expiry(deadline), key.job));
                debug_assert!(had_timer, "the reservation of {key:?} has no timer");
                if let Some(incarnation_state) = self.incarnations.get_mut(&holder.incarnation)
                    && let Some(session) = incarnation_state.sessions.get_mut(&holder.connection)
                {
                    session.reservations.remove(&sequence);
                    session.deadlines.remove(&(deadline, key.job));
                }
                self.update_deadline_soon(holder);
                self.remove_session_if_idle(holder);
            }
        }
    }
}

fn message_group_of(
    attributes: &BTreeMap<JobId, Box<Attributes>>,
    job: JobId,
) -> Option<MessageGroupId> {
    attributes_of(attributes, job)?.message_group
}

/// Returns when a reservation's timer fires. In beanstalkd, a TTR expires only when the time is
/// past the deadline (protocol 6.5).
fn ttr_expiry(deadline: Timestamp) -> Timestamp {
    deadline.after_ms(1)
}
