//! The messages of each key in order of arrival, whatever their priority and state (docs/adr/0016).

use std::collections::BTreeSet;

use trellis_types::{JobId, TubeName};

use super::{super::Machine, Cursor, Messages};
use crate::{
    JobState, TubeId,
    managed::{LaneId, MessageView, Phase},
};

/// Lane, order number and message.
type Position = (LaneId, u64, JobId);

/// A queue's keyed messages. Ready ones are kept apart so that the first is found without a scan.
#[derive(Clone, Debug, Default, PartialEq)]
pub(in super::super) struct ArrivalOrder {
    ready: BTreeSet<Position>,
    others: BTreeSet<Position>,
}

impl ArrivalOrder {
    pub(in super::super) fn of_state(&mut self, state: JobState) -> &mut BTreeSet<Position> {
        match state {
            JobState::Ready => &mut self.ready,
            _ => &mut self.others,
        }
    }

    pub(super) fn first_ready(&self, lane: LaneId) -> Option<JobId> {
        let (its, _, job) = self.ready.range((lane, 0, JobId(0))..).next()?;
        (*its == lane).then_some(*job)
    }

    pub(super) fn not_ready(&self, lane: LaneId) -> impl Iterator<Item = JobId> + '_ {
        let positions = self.others.range((lane, 0, JobId(0))..);
        positions.map_while(move |(its, _, job)| (*its == lane).then_some(*job))
    }

    fn starting_at(&self, start: Position, with_ready: bool) -> impl Iterator<Item = &Position> {
        let mut ready = self
            .ready
            .range(start..)
            .take_while(move |_| with_ready)
            .peekable();
        let mut others = self.others.range(start..).peekable();
        std::iter::from_fn(move || {
            let next = ready.next_if(|ready| others.peek().is_none_or(|other| ready < other));
            next.or_else(|| others.next())
        })
    }
}

impl Machine {
    /// Whether the messages of a key are delivered strictly in order of arrival.
    pub(super) fn is_fifo(&self, tube: TubeId) -> bool {
        self.at_level_3()
            && self
                .managed(tube)
                .is_some_and(|managed| managed.queue.policy.per_key.ordered)
    }

    /// A queue's keyed messages in one phase or all, key by key in order of arrival. Bounds as in [`Self::messages`].
    pub fn keyed_messages(
        &self,
        name: &TubeName,
        phase: Option<Phase>,
        cursor: Option<Cursor>,
        limit: usize,
        examine: usize,
        wanted: impl Fn(&MessageView) -> bool,
    ) -> Option<Messages> {
        let managed = self.managed(self.queue_named(name)?)?;
        let from = cursor.unwrap_or_default();
        let start = (LaneId(from.lane), from.second, JobId(from.job));
        let list = managed
            .by_arrival
            .starting_at(start, phase.is_none_or(|phase| phase == Phase::Ready))
            .map(|(lane, order, job)| {
                let cursor = Cursor {
                    lane: lane.0,
                    first: 0,
                    second: *order,
                    job: job.0,
                };
                (cursor, Some(*job))
            });
        Some(self.collect(list, limit, examine, |view| {
            phase.is_none_or(|phase| phase == view.phase) && wanted(view)
        }))
    }
}
