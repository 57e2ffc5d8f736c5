//! Decides which tube serves a worker that watches several (ADR 0030).
//!
//! Order numbers and turns are comparable only within one queue. Tubes are therefore compared by
//! the priority and the age of their jobs. Job IDs increase over time, so a lower ID means an older
//! job.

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

    /// Picks the tube that a reserve on `tubes` would take a job from, and returns the priority and
    /// the arrival time by which that tube is ranked. The caller compares them with the values from
    /// other Raft groups. Returns `None` if the reserve would get no job now.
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
            // Unlike `min_by_key`, `min_by` computes no sort key if there is only one tube.
            .min_by(|first, second| precedence(first).cmp(&precedence(second)))
    }

    /// Returns the sort key of a tube that would deliver `next`. The smallest goes first.
    ///
    /// A fair queue is ranked by its oldest head (the first ready message of a key), which need not
    /// be `next`. For example, a queue has the heads 10 and 90, and it is the turn of job 90. The
    /// queue is ranked as job 10, so it goes before a tube with job 50. If it were ranked as job
    /// 90, job 10 would have to wait for the other tube's newer jobs.
    ///
    /// Only the keys with the fewest messages in flight count. A busier key may never be served, so
    /// its old head would let the queue win every time and starve the other tubes.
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
        // Use `first_deliverable()` instead of `next`, because the comparison needs the `in_flight`
        // count, which has been cleared in `next`.
        let heads = [tube.first_deliverable(), oldest_keyed, managed.unkeyed_head];
        let oldest = heads.into_iter().flatten().map(by_age).min();
        ReadyKey {
            in_flight: 0,
            ..oldest.unwrap_or(next)
        }
    }
}

/// Returns the ID that determines the age of `job`. This is the job's own ID, unless it is a
/// replacement. For example, if job 7 replaced job 5, which had replaced job 3, the result is 3.
pub(super) fn first_of_chain(attributes: &BTreeMap<JobId, Box<Attributes>>, job: JobId) -> JobId {
    let chain = attributes
        .get(&job)
        .and_then(|attributes| attributes.chain.as_ref());
    chain.map_or(job, |chain| chain.first)
}
