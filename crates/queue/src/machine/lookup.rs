//! Finds tubes, queues, sessions and reservations, for both commands and queries.

use std::{cmp::Ordering, collections::BTreeMap};

use trellis_types::{JobId, SessionId, SessionKey, TubeName};

use super::{
    Machine,
    state::{Job, ManagedQueue, PackedState, Reservation, Session, Tube},
};
use crate::{
    Feature, JobState, TubeId,
    managed::{Attributes, BodyRule, MessageGroupId, Reindexing},
};

/// Returns a job's attributes. A send looks up the newest job several times, and a search of the
/// tree is slowest for its last key. That key is therefore tried first.
pub(super) fn attributes_of(
    attributes: &BTreeMap<JobId, Box<Attributes>>,
    job: JobId,
) -> Option<&Attributes> {
    let (newest_job, newest) = attributes.last_key_value()?;
    match job.cmp(newest_job) {
        Ordering::Less => attributes.get(&job).map(Box::as_ref),
        Ordering::Equal => Some(newest),
        Ordering::Greater => None,
    }
}

impl Machine {
    /// Returns whether the resumable session `key` has a record.
    pub fn has_resumable_session(&self, key: SessionKey) -> bool {
        self.resumable.get(key).is_some()
    }

    pub(super) fn tube_by_name(&self, name: &TubeName) -> Option<&Tube> {
        self.tubes.get(*self.tube_ids.get(name)?)
    }

    /// Returns `None` if the tube does not exist or is a plain tube.
    pub(super) fn managed(&self, tube: TubeId) -> Option<&ManagedQueue> {
        self.tubes.get(tube)?.managed.as_deref()
    }

    pub(super) fn managed_mut(&mut self, tube: TubeId) -> Option<&mut ManagedQueue> {
        self.tubes.get_mut(tube)?.managed.as_deref_mut()
    }

    /// Returns whether the tube is a managed queue and the cluster has `feature`.
    pub(super) fn is_queue_with(&self, tube: TubeId, feature: Feature) -> bool {
        self.has(feature) && self.managed(tube).is_some()
    }

    /// Returns `None` if the tube does not exist or is a plain tube.
    pub(super) fn queue_named(&self, name: &TubeName) -> Option<TubeId> {
        let tube = *self.tube_ids.get(name)?;
        self.managed(tube).map(|_| tube)
    }

    /// Returns the managed queue that contains the job, or `None` if the job does not exist or is
    /// in a plain tube.
    pub(super) fn queue_of(&self, job: JobId) -> Option<TubeId> {
        let tube = self.jobs.get(job)?.tube;
        self.managed(tube).map(|_| tube)
    }

    pub(super) fn body_rule(&self, tube: TubeId) -> Option<&BodyRule> {
        self.managed(tube)?.config.policy.from_body.as_deref()
    }

    /// Returns `None` if the job has no key.
    pub(super) fn message_group_of(&self, job: JobId) -> Option<MessageGroupId> {
        attributes_of(&self.attributes, job)?.message_group
    }

    pub(super) fn session(&self, id: SessionId) -> Option<&Session> {
        self.incarnations
            .get(&id.incarnation)?
            .sessions
            .get(&id.connection)
    }

    pub(super) fn is_blocked(&self, id: SessionId) -> bool {
        self.session(id)
            .is_some_and(|session| session.blocked_reserve.is_some())
    }

    pub(super) fn state_of(&self, job: &Job) -> JobState {
        match job.state {
            PackedState::Ready(_) => JobState::Ready,
            PackedState::Delayed(until) => JobState::Delayed { until },
            PackedState::Buried(sequence) => JobState::Buried { sequence },
            PackedState::Reserved => match self.reservations.get(&job.id) {
                Some(reservation) => reservation.state(),
                // Unreachable, as `check` verifies. Treating the job as ready avoids a panic.
                None => JobState::Ready,
            },
        }
    }

    /// Returns the job's reservation if `session` holds it.
    pub(super) fn reservation_of(&self, session: SessionId, id: JobId) -> Option<Reservation> {
        self.reservations
            .get(&id)
            .copied()
            .filter(|reservation| reservation.holder == session)
    }

    pub(crate) fn reindexing_of(&self, tube: TubeId) -> Reindexing {
        self.managed(tube)
            .map_or_else(Reindexing::default, |managed| managed.counters.reindexing)
    }
}
