//! What people do to many messages at once.

use std::collections::BTreeMap;

use trellis_types::JobId;

use super::memory::Purpose;
use super::{
    super::{
        Machine,
        jobs::{Job, Standing},
    },
    settle::Departure,
};
use crate::{
    JobState, Outcome, TubeId,
    managed::{Act, Action, Before, Phase, Refusal, Told},
};

impl Machine {
    /// Looks at each message again: what has changed since it was chosen is left alone, so a request may
    /// be repeated, and what came later is never touched.
    pub(in super::super) fn act(&mut self, act: &Act, out: &mut Outcome) -> Told {
        let Some(tube) = self.names.get(&act.tube).copied() else {
            return Told::Acted(0);
        };
        let target = match &act.action {
            Action::Move(name) if self.is_elsewhere(name) => {
                return Told::Refused(Refusal::Elsewhere);
            }
            Action::Move(name) => match self.names.get(name).copied() {
                Some(target) => Some(target),
                None => return Told::Refused(Refusal::NoQueue),
            },
            _ => None,
        };
        let mut jobs = act.jobs.clone();
        if self.at_level_3() && !matches!(act.action, Action::Delete { .. }) {
            jobs.retain(|id| self.is_meant(*id, tube, act) && !self.holds.contains_key(id));
            jobs.sort_by_cached_key(|id| (self.arrival_rank(*id, tube), *id));
            jobs.dedup();
            if let Err(refusal) = self.check_targets(&jobs, tube, &act.action, target) {
                return Told::Refused(refusal);
            }
        }
        let mut done = 0_u32;
        for id in jobs {
            if self.is_meant(id, tube, act) && self.act_on(id, tube, &act.action, target, out) {
                done = done.saturating_add(1);
            }
        }
        Told::Acted(done)
    }

    fn is_meant(&self, id: JobId, queue: TubeId, act: &Act) -> bool {
        self.reachable(queue, id).is_some()
            && self.was_there(id, act.before)
            && act
                .phase
                .is_none_or(|phase| self.phase_of(id, queue) == Some(phase))
    }

    /// Orders the messages in `queue`, and after them its dead letters, which may be in several queues.
    fn arrival_rank(&self, id: JobId, queue: TubeId) -> Option<(bool, u64)> {
        let job = self.jobs.get(id)?;
        match job.tube == queue {
            true => Some((false, job.order)),
            false => Some((true, self.attributes.get(&id)?.arrival?.sequence)),
        }
    }

    /// Checks that all messages fit where they go. Moving only those that fit could reorder a key.
    fn check_targets(
        &self,
        jobs: &[JobId],
        queue: TubeId,
        action: &Action,
        target: Option<TubeId>,
    ) -> Result<(), Refusal> {
        let mut added: BTreeMap<TubeId, (u64, u64)> = BTreeMap::new();
        for job in jobs.iter().filter_map(|id| self.jobs.get(*id)) {
            let target = match action {
                Action::Retry if job.tube == queue => None,
                Action::Retry | Action::Redrive => self.open_source(job.id),
                Action::Move(_) | Action::Delete { .. } => target,
            };
            if let Some(target) = target.filter(|target| *target != job.tube) {
                let (messages, bytes) = added.entry(target).or_default();
                *messages = messages.saturating_add(1);
                *bytes = bytes.saturating_add(job.body_bytes.into());
            }
        }
        // Jobs of a plain tube have reserved no memory for their failures.
        let reserved = added.iter().map(|(target, (messages, _))| {
            let more = self
                .reservation_in(*target)
                .saturating_sub(self.reservation_in(queue));
            messages.saturating_mul(more)
        });
        if !self.has_bytes(reserved.fold(0, u64::saturating_add), Purpose::Growth) {
            return Err(Refusal::MemoryFull);
        }
        added
            .into_iter()
            .try_for_each(|(target, (messages, bytes))| self.fits(target, messages, bytes))
    }

    /// The queue in which a message died, if it still exists and is open. From level 4, a queue that was created again
    /// under that name takes its place.
    fn open_source(&self, id: JobId) -> Option<TubeId> {
        let source = match self.at_level_4() {
            true => self.queue_named(&self.attributes.get(&id)?.death.as_ref()?.queue)?,
            false => self.died_in(id)?,
        };
        (!self.managed(source)?.queue.policy.closed).then_some(source)
    }

    fn act_on(
        &mut self,
        id: JobId,
        queue: TubeId,
        action: &Action,
        target: Option<TubeId>,
        out: &mut Outcome,
    ) -> bool {
        let is_held = self.holds.contains_key(&id);
        match action {
            Action::Delete { held } if is_held && !held => false,
            // A dead letter in flight belongs to the workers of the dead-letter queue.
            Action::Delete { .. }
                if is_held
                    && self.at_level_3()
                    && self.jobs.get(id).is_some_and(|job| job.tube != queue) =>
            {
                false
            }
            Action::Delete { .. } => {
                self.depart(id, Departure::Deleted);
                true
            }
            _ if is_held => false,
            Action::Retry => {
                // One that fell from here comes back.
                if self.jobs.get(id).is_some_and(|job| job.tube != queue) {
                    return self.redrive(id, out);
                }
                self.revive(id);
                self.make_ready_and(id, kicked, out);
                true
            }
            Action::Redrive => self.redrive(id, out),
            Action::Move(_) => {
                let elsewhere = target
                    .filter(|target| self.jobs.get(id).is_some_and(|job| job.tube != *target));
                let Some(target) = elsewhere else {
                    return false;
                };
                let state = match self.jobs.get(id).map(|job| job.standing) {
                    Some(Standing::Delayed(until)) if self.at_level_3() => {
                        JobState::Delayed { until }
                    }
                    _ => JobState::Ready,
                };
                self.move_to(id, target, state, |_| {}, out);
                true
            }
        }
    }

    /// Brings a dead letter back to where it died. It stays if that is no queue any more, or takes
    /// nothing.
    fn redrive(&mut self, id: JobId, out: &mut Outcome) -> bool {
        let Some(source) = self.open_source(id) else {
            return false;
        };
        if self.jobs.get(id).is_some_and(|job| job.tube == source) {
            self.revive(id);
            self.make_ready_and(id, kicked, out);
        } else {
            self.move_to(id, source, JobState::Ready, kicked, out);
        }
        true
    }

    /// It is as if this message had never failed here. Where it died before it came is still known.
    pub(in super::super) fn revive(&mut self, id: JobId) {
        let tube = self.jobs.get(id).map(|job| job.tube);
        let died_here = self.died_in(id) == tube;
        let has_failed = self
            .attributes
            .get(&id)
            .is_some_and(|attributes| attributes.failures > 0 || died_here);
        if has_failed {
            let attributes = self.attributes_mut(id);
            attributes.failures = 0;
            attributes.death.take_if(|_| died_here);
        }
    }

    /// Whether a message had entered its queue when the choice was made.
    pub fn had_arrived(&self, id: JobId, before: Before) -> bool {
        let arrival = self
            .attributes
            .get(&id)
            .and_then(|attributes| attributes.arrival);
        id.0 < before.job && arrival.map_or(0, |arrival| arrival.sequence) < before.sequence
    }

    /// Whether a message was where it is when the choice was made.
    pub fn was_there(&self, id: JobId, before: Before) -> bool {
        let buried = match self.jobs.get(id).map(|job| job.standing) {
            Some(Standing::Buried(sequence)) => sequence,
            _ => 0,
        };
        buried < before.sequence && self.had_arrived(id, before)
    }

    /// Where a message is in its life, seen from the queue `from`.
    pub(super) fn phase_of(&self, id: JobId, from: TubeId) -> Option<Phase> {
        let job = self.jobs.get(id)?;
        if job.tube != from {
            return Some(Phase::Dead);
        }
        Some(match job.standing {
            Standing::Ready => Phase::Ready,
            Standing::Delayed(_) => Phase::Delayed,
            Standing::Reserved => Phase::InFlight,
            Standing::Buried(_) => Phase::Dead,
        })
    }
}

fn kicked(job: &mut Job) {
    job.kicks = job.kicks.saturating_add(1);
}
