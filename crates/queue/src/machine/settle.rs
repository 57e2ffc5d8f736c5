//! How a job leaves its holder's hands. Who does not hold it is told `NOT_FOUND`, as if there were
//! no such job: the protocol has one word for both.

use trellis_types::{JobId, Priority, Seconds, SessionId};

use super::{
    Hold, Machine,
    jobs::Standing,
    managed::{Departure, Failure},
};
use crate::{Answer, JobState, Key, Outcome, TubeId, managed::AttemptOutcome};

impl Machine {
    /// Ends a job. A held one can only be deleted by its holder, any other by anybody.
    ///
    /// Source: protocol 5.5.
    pub(super) fn delete(&mut self, session: SessionId, id: JobId) -> Answer {
        let Some(job) = self.jobs.get(id) else {
            return Answer::NotFound;
        };
        if self
            .holds
            .get(&id)
            .is_some_and(|hold| hold.holder != session)
        {
            return Answer::NotFound;
        }
        let (tube, bytes) = (job.tube, job.body_bytes);
        let is_held = job.standing == Standing::Reserved;
        self.count_delete(tube);
        if self.managed(tube).is_some() {
            self.meter(tube, bytes);
            self.record_attempt(id, AttemptOutcome::Done);
            self.depart(
                id,
                match is_held {
                    true => Departure::Done,
                    false => Departure::Deleted,
                },
            );
        } else {
            self.dismiss(id);
        }
        Answer::Deleted
    }

    pub(super) fn count_delete(&mut self, tube: TubeId) {
        self.touch(Key::Tube(tube));
        if let Some(tube) = self.tubes.get_mut(tube) {
            tube.deletes = tube.deletes.saturating_add(1);
        }
    }

    /// Gives a held job back, at once or after `delay`, with a new priority. Among jobs of equal
    /// priority it takes its old place: order goes by age, not by release. In a queue that is a failure, and
    /// where keys are ordered the priority stays, or the next message of its key would come first.
    ///
    /// Source: protocol 5.6.
    pub(super) fn release(
        &mut self,
        session: SessionId,
        id: JobId,
        priority: Priority,
        delay: Seconds,
        out: &mut Outcome,
    ) -> Answer {
        if self.hold_of(session, id).is_none() {
            return Answer::NotFound;
        }
        let is_ordered = self.lane_of(id).is_some()
            && self
                .queue_of(id)
                .and_then(|tube| self.managed(tube))
                .is_some_and(|managed| managed.queue.policy.per_key.ordered);
        let change = |job: &mut super::jobs::Job| {
            if !is_ordered {
                job.priority = priority;
            }
            job.delay = delay;
            job.releases = job.releases.saturating_add(1);
        };
        if let Some(tube) = self.queue_of(id) {
            let bytes = self.jobs.get(id).map_or(0, |job| job.body_bytes);
            self.meter(tube, bytes);
            // `change` overwrites the delay from which the start is computed.
            self.pin_retention_start(id);
            let failure = Failure {
                delay_ms: delay.as_ms(),
                ..Failure::default()
            };
            self.record_attempt(id, AttemptOutcome::Failed);
            self.fail(id, failure, change, out);
            return Answer::Released;
        }
        self.give_back(id, delay.as_ms(), change, out);
        Answer::Released
    }

    /// Lays a held job aside, behind the tube's earlier burials, with a new priority.
    ///
    /// Source: protocol 5.7.
    pub(super) fn bury(&mut self, session: SessionId, id: JobId, priority: Priority) -> Answer {
        if self.hold_of(session, id).is_none() {
            return Answer::NotFound;
        }
        if self.queue_of(id).is_some() {
            self.record_attempt(id, AttemptOutcome::Buried);
            self.forget_dedup(id);
        }
        let sequence = self.take_sequence();
        self.shift(id, JobState::Buried { sequence }, |job| {
            job.priority = priority;
            job.buries = job.buries.saturating_add(1);
        });
        Answer::Buried
    }

    /// Starts the TTR again. The hold keeps its place among the holds of its session.
    ///
    /// Source: protocol 5.8.
    pub(super) fn touch_job(&mut self, session: SessionId, id: JobId) -> Answer {
        if self.hold_of(session, id).is_none() {
            return Answer::NotFound;
        }
        let Some(ttr) = self.hold_length(id) else {
            return Answer::NotFound;
        };
        self.extend(id, ttr);
        Answer::Touched
    }

    /// A hold ends so long after now. It keeps its holder, and its place among the holds of its session.
    pub(super) fn extend(&mut self, id: JobId, ttr: Seconds) {
        let Some(hold) = self.holds.get(&id).copied() else {
            return;
        };
        let deadline = self.meta.now.after(ttr);
        let state = Hold { deadline, ..hold }.state();
        self.shift(id, state, |_| {});
    }
}
