//! Where jobs stand. The only place that changes the indexes over jobs and their counts.

use std::collections::BTreeMap;

use trellis_types::{
    JobId, SessionId,
    seeded::{Bug, planted},
};

use super::{
    Hold, Machine,
    jobs::{Job, Place, Standing},
};
use crate::{
    JobState, Key, Outcome, TubeId,
    managed::{AttemptOutcome, Attributes, LaneId},
};

impl Machine {
    pub(super) fn state_of(&self, job: &Job) -> JobState {
        match job.standing {
            Standing::Ready => JobState::Ready,
            Standing::Delayed(until) => JobState::Delayed { until },
            Standing::Buried(sequence) => JobState::Buried { sequence },
            Standing::Reserved => match self.holds.get(&job.id) {
                Some(hold) => hold.state(),
                // Cannot be (`check`); a job that nobody holds may be reserved.
                None => JobState::Ready,
            },
        }
    }

    /// The hold of `session` on this job, if it has one.
    pub(super) fn hold_of(&self, session: SessionId, id: JobId) -> Option<Hold> {
        self.holds
            .get(&id)
            .copied()
            .filter(|hold| hold.holder == session || planted(Bug::StaleOwnerSettles))
    }

    /// Lets a new job in. Its standing must not have been indexed before.
    pub(super) fn admit(&mut self, job: Job, state: JobState) {
        let (id, place, tube, delivered) = (job.id, job.place(), job.tube, job.reserves > 0);
        self.touch(Key::Job(id));
        self.counts.job_bytes = self
            .counts
            .job_bytes
            .saturating_add(u64::from(job.body_bytes));
        self.jobs.insert(job);
        self.index(tube, place, state, delivered);
        self.index_age(id, true);
    }

    /// Moves a job to `state`; `change` may alter its header on the way, when it stands nowhere.
    pub(super) fn shift(&mut self, id: JobId, state: JobState, change: impl FnOnce(&mut Job)) {
        let Some(job) = self.jobs.get(id) else { return };
        let (place, tube, old) = (job.place(), job.tube, self.state_of(job));
        let delivered = job.reserves > 0;
        self.index_age(id, false);
        if matches!(old, JobState::Delayed { until } if until > self.meta.now)
            && !matches!(state, JobState::Delayed { .. })
        {
            self.pin_retention_start(id);
        }
        self.touch(Key::Job(id));
        self.unindex(tube, place, old, delivered);
        if Hold::of(old).is_some() && Hold::of(state).is_none() {
            self.forget_holder(id);
            if self.is_expired(id) {
                self.returned_expired.push(id);
            }
        }
        if let Some(job) = self.jobs.get_mut(id) {
            change(job);
            job.standing = Standing::of(state);
            let (place, is_in, delivered) = (job.place(), job.tube, job.reserves > 0);
            if is_in != tube {
                self.moved(id, tube, is_in);
            }
            self.index(is_in, place, state, delivered);
            self.index_age(id, true);
        }
    }

    /// Ends a job; the tube may end with it.
    pub(super) fn dismiss(&mut self, id: JobId) {
        let Some(job) = self.jobs.get(id) else { return };
        let (place, tube, state) = (job.place(), job.tube, self.state_of(job));
        let (bytes, delivered) = (u64::from(job.body_bytes), job.reserves > 0);
        self.touch(Key::Job(id));
        self.index_age(id, false);
        self.unindex(tube, place, state, delivered);
        self.jobs.remove(id);
        let mut is_queue = false;
        if let Some(tube) = self.tubes.get_mut(tube) {
            tube.bytes = tube.bytes.saturating_sub(bytes);
            is_queue = tube.managed.is_some();
        }
        if is_queue {
            self.resize(self.reservation_in(tube), 0);
            self.drop_attributes(id);
            self.forget_holder(id);
        }
        self.unseen.remove(&id);
        self.forget_trailer(id);
        self.counts.job_bytes = self.counts.job_bytes.saturating_sub(bytes);
        self.reap_tube(tube);
    }

    /// Makes a job ready, whatever it was, and hands it to the first waiter in the same breath.
    ///
    /// Source: design 6; protocol 6.2.
    pub(super) fn make_ready(&mut self, id: JobId, out: &mut Outcome) {
        self.make_ready_and(id, |_| {}, out);
    }

    /// The same; `change` alters the header before anybody can get the job.
    pub(super) fn make_ready_and(
        &mut self,
        id: JobId,
        change: impl FnOnce(&mut Job),
        out: &mut Outcome,
    ) {
        let Some(tube) = self.jobs.get(id).map(|job| job.tube) else {
            return;
        };
        self.shift(id, JobState::Ready, change);
        self.offer_returned(tube, out);
    }

    /// Offers a job that has returned or moved to `tube`. A queue waits for the end of the command, which
    /// may still return an earlier message of the same key.
    pub(super) fn offer_returned(&mut self, tube: TubeId, out: &mut Outcome) {
        if self.is_level_3_queue(tube) {
            self.freed.insert(tube);
        } else {
            self.offer(tube, out);
        }
    }

    /// Gives a job back, at once or after so many milliseconds.
    pub(super) fn give_back(
        &mut self,
        id: JobId,
        delay_ms: u64,
        change: impl FnOnce(&mut Job),
        out: &mut Outcome,
    ) {
        match self.ready_or_delayed(delay_ms) {
            JobState::Ready => self.make_ready_and(id, change, out),
            delayed => self.shift(id, delayed, change),
        }
    }

    /// Ends a hold of which no client was told: that reservation counts for nothing but the attempt's
    /// number, which fences.
    pub(super) fn make_ready_unseen(&mut self, id: JobId, out: &mut Outcome) {
        self.record_attempt(id, AttemptOutcome::Undelivered);
        self.touch(Key::Job(id));
        let unseen = self.unseen.entry(id).or_default();
        *unseen = unseen.saturating_add(1);
        self.make_ready(id, out);
    }

    /// `delivered` if it was ever reserved.
    pub(super) fn index(&mut self, id: TubeId, place: Place, state: JobState, delivered: bool) {
        if let Some(tube) = self.tubes.get_mut(id) {
            let lane = match &tube.managed {
                None => None,
                Some(_) => lane_of(&self.attributes, place.job),
            };
            tube.enter(place, state, lane);
            if lane.is_none() && tube.shares_turn() {
                self.changed_turns.insert(id);
            }
            if let Some(lane) = lane {
                self.count_in_lane(lane, state, delivered, true);
            }
        }
        match state {
            JobState::Ready => {
                self.counts.ready = self.counts.ready.saturating_add(1);
                if place.priority.is_urgent() {
                    self.counts.urgent = self.counts.urgent.saturating_add(1);
                }
            }
            JobState::Delayed { until } => {
                self.due.delayed.insert((until, place.job));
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
                self.holds
                    .extend(Hold::of(state).map(|hold| (place.job, hold)));
                self.deadlines_of(id).insert((expiry(deadline), place.job));
                if let Some(live) = self.origins.get_mut(&holder.origin) {
                    let session = live.sessions.entry(holder.connection).or_default();
                    session.holds.insert(sequence, place.job);
                    session.deadlines.insert((deadline, place.job));
                }
                self.set_margin(holder);
            }
        }
    }

    fn unindex(&mut self, id: TubeId, place: Place, state: JobState, delivered: bool) {
        if let Some(tube) = self.tubes.get_mut(id) {
            let lane = match &tube.managed {
                None => None,
                Some(_) => lane_of(&self.attributes, place.job),
            };
            tube.leave(place, state, lane);
            if lane.is_none() && tube.shares_turn() {
                self.changed_turns.insert(id);
            }
            let frees = tube.managed.is_some() && state != JobState::Ready;
            if frees && !planted(Bug::FreedPlaceServesNobody) {
                // Its place in flight, or its key's turn, may be another's.
                self.freed.insert(id);
            }
            if let Some(lane) = lane {
                self.count_in_lane(lane, state, delivered, false);
            }
        }
        match state {
            JobState::Ready => {
                self.counts.ready = self.counts.ready.saturating_sub(1);
                if place.priority.is_urgent() {
                    self.counts.urgent = self.counts.urgent.saturating_sub(1);
                }
            }
            JobState::Delayed { until } => {
                self.due.delayed.remove(&(until, place.job));
            }
            JobState::Buried { .. } => {
                self.counts.buried = self.counts.buried.saturating_sub(1);
            }
            JobState::Reserved {
                holder,
                deadline,
                sequence,
                ..
            } => {
                self.holds.remove(&place.job);
                self.deadlines_of(id).remove(&(expiry(deadline), place.job));
                if let Some(live) = self.origins.get_mut(&holder.origin)
                    && let Some(session) = live.sessions.get_mut(&holder.connection)
                {
                    session.holds.remove(&sequence);
                    session.deadlines.remove(&(deadline, place.job));
                }
                self.set_margin(holder);
                self.drop_idle(holder);
            }
        }
    }
}

fn lane_of(attributes: &BTreeMap<JobId, Box<Attributes>>, job: JobId) -> Option<LaneId> {
    attributes.get(&job)?.lane
}

/// When a hold's TTR is due: beanstalkd's condition is now > deadline (protocol 6.5).
fn expiry(deadline: trellis_types::Timestamp) -> trellis_types::Timestamp {
    deadline.after_ms(1)
}
