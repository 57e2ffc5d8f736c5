//! Delivers an ordered key's ready messages in order of arrival, regardless of priority (ADR 0016).

use trellis_types::{JobId, Timestamp};

use crate::{
    Feature, TubeId,
    machine::{Machine, state::PackedState},
    managed::MessageGroupId,
};

impl Machine {
    /// Returns whether the queue delivers each key's messages in order of arrival, which requires
    /// ordered keys.
    pub(crate) fn is_fifo(&self, tube: TubeId) -> bool {
        self.has(Feature::ArrivalOrder)
            && self
                .managed(tube)
                .is_some_and(|managed| managed.config.policy.per_key.ordered)
    }

    /// Like [`Self::is_fifo`], for one message group, which a change may not have reached yet.
    pub(super) fn follows_arrival(&self, id: MessageGroupId) -> bool {
        let managed = (self.message_groups.get(&id)).and_then(|group| self.managed(group.tube));
        self.has(Feature::ArrivalOrder) && managed.is_some_and(|queue| queue.per_key_of(id).ordered)
    }

    /// Finds the latest message that has the same key as `id` and is not ready. If it is delayed
    /// and has never been delivered, returns when it becomes due.
    pub(super) fn last_delay_in_message_group(&self, id: JobId) -> Option<Timestamp> {
        if !self.has(Feature::Sqs) {
            return None;
        }
        let message_group = self.message_group_of(id)?;
        let not_ready = &self
            .managed(self.message_groups.get(&message_group)?.tube)?
            .arrival_order
            .not_ready;
        let (_, _, last) = not_ready
            .range((message_group, 0, JobId(0))..=(message_group, u64::MAX, JobId(u64::MAX)))
            .next_back()?;
        self.first_delay_end(*last)
    }

    /// Returns when a message becomes due, if it is delayed and has never been delivered.
    pub(super) fn first_delay_end(&self, id: JobId) -> Option<Timestamp> {
        match self.jobs.get(id).map(|job| (job.state, job.reserves))? {
            (PackedState::Delayed(until), 0) => Some(until),
            _ => None,
        }
    }

    /// Returns the next ready message of the key of `previous`, for a pull that takes consecutive
    /// messages. The key has no head at this point, because `previous` is in flight.
    pub(super) fn next_consecutive(&self, tube: TubeId, previous: JobId) -> Option<JobId> {
        let managed = self.managed(tube)?;
        if managed.is_delivery_blocked(self.tubes.get(tube)?.reserved) {
            return None;
        }
        let message_group =
            (self.message_group_of(previous)).filter(|id| self.follows_arrival(*id))?;
        let is_limited = self.message_groups.get(&message_group)?.is_rate_limited();
        (managed.arrival_order.first_ready(message_group)).filter(|_| !is_limited)
    }
}
