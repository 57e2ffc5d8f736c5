//! The messages of each key in order of arrival, whatever their priority and state (docs/adr/0016).

use std::collections::BTreeSet;

use trellis_types::{
    JobId, Timestamp, TubeName,
    seeded::{Bug, planted},
};

use super::{
    super::{Machine, jobs::Standing},
    Cursor, Messages,
};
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

    /// When the last message of this one's key becomes due, if that is delayed and was never delivered.
    pub(super) fn last_delay_of_key(&self, id: JobId) -> Option<Timestamp> {
        let lane = self.lane_of(id).filter(|_| self.at_level_3())?;
        let others = &self.managed(self.lanes.get(&lane)?.tube)?.by_arrival.others;
        let (_, _, last) = others
            .range((lane, 0, JobId(0))..=(lane, u64::MAX, JobId(u64::MAX)))
            .next_back()?;
        match self
            .jobs
            .get(*last)
            .map(|job| (job.standing, job.reserves))?
        {
            (Standing::Delayed(until), 0) => Some(until),
            _ => None,
        }
    }

    /// The message that may be delivered together with `previous`, which has just started and so blocks its key.
    pub(super) fn next_of_run(&self, tube: TubeId, previous: JobId) -> Option<JobId> {
        let managed = self.managed(tube).filter(|_| self.is_fifo(tube))?;
        if managed.is_held_back(self.tubes.get(tube)?.reserved) {
            return None;
        }
        let lane = self.lane_of(previous)?;
        if planted(Bug::RunSkipsMessage) {
            let mut ready = managed.by_arrival.ready.iter();
            return ready.rfind(|it| it.0 == lane).map(|it| it.2);
        }
        managed.by_arrival.first_ready(lane)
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
