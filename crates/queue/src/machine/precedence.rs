//! Decides which tube serves a worker that watches several (ADR 0034).
//!
//! Order numbers and turns have a meaning only within their queue. From feature level 6, tubes
//! therefore compete by priority and age. Job IDs ascend with time, so they serve as ages.

use std::collections::BTreeMap;

use trellis_types::{JobId, Priority, Timestamp, TubeName};

use super::{
    Machine,
    state::{ReadyKey, Tube},
};
use crate::{Feature, managed::Attributes};

impl Machine {
    /// Returns the job that a reserve on `tubes` gets. The order of `tubes` does not matter.
    pub(crate) fn best_job(&self, tubes: &[TubeName]) -> Option<JobId> {
        self.best_tube(tubes).map(|(_, next)| next.job)
    }

    /// Returns the priority and the time of arrival with which `tubes` compete with those of other
    /// groups, if a reserve on them would get a job now.
    pub fn best_ready(&self, tubes: &[TubeName]) -> Option<(Priority, Timestamp)> {
        let (tube, next) = self.best_tube(tubes)?;
        let job = self.jobs.get(self.precedence(tube, next).job)?;
        let chain = self
            .attributes
            .get(&job.id)
            .and_then(|attributes| attributes.chain.as_ref());
        Some((
            job.priority,
            chain.map_or(job.created, |chain| chain.first_sent),
        ))
    }

    fn best_tube(&self, tubes: &[TubeName]) -> Option<(&Tube, ReadyKey)> {
        let precedence = |(tube, next): &(&Tube, ReadyKey)| self.precedence(tube, *next);
        tubes
            .iter()
            .filter_map(|name| self.tube_by_name(name))
            .filter_map(|tube| Some((tube, self.next_to_deliver(tube)?)))
            // Unlike `min_by_key`, this computes nothing for a single tube.
            .min_by(|first, second| precedence(first).cmp(&precedence(second)))
    }

    /// Returns the sort key of a tube that would deliver `next`. The smallest goes first.
    ///
    /// A fair queue competes with its oldest head, which need not be `next`. The turn of a new key
    /// would otherwise hold back the older messages of all other keys. Only the heads with the
    /// fewest messages in flight count: a busier key may never be served, and its age would then
    /// starve the other tubes.
    pub(crate) fn precedence(&self, tube: &Tube, next: ReadyKey) -> ReadyKey {
        if !self.has(Feature::AgeBetweenTubes) {
            return next;
        }
        let Some(managed) = &tube.managed else {
            return ReadyKey {
                order: next.job.0,
                ..next
            };
        };
        let by_age = |head: ReadyKey| ReadyKey {
            order: first_of_chain(&self.attributes, head.job).0,
            ..head
        };
        let oldest_keyed = managed
            .key_index
            .by_age
            .first()
            .and_then(|(_, id)| self.message_groups.get(id)?.head);
        // Unlike `next`, the first head still has its key's number of messages in flight.
        let heads = [tube.first_deliverable(), oldest_keyed, managed.unkeyed_head];
        let oldest = heads.into_iter().flatten().map(by_age).min();
        ReadyKey {
            in_flight: 0,
            ..oldest.unwrap_or(next)
        }
    }
}

/// Returns the job whose age `job` has: the first that it has replaced, or itself.
pub(super) fn first_of_chain(attributes: &BTreeMap<JobId, Box<Attributes>>, job: JobId) -> JobId {
    let chain = attributes
        .get(&job)
        .and_then(|attributes| attributes.chain.as_ref());
    chain.map_or(job, |chain| chain.first)
}
