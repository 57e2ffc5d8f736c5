//! Lanes: the messages of one key, of which only the first stands among those that may be delivered,
//! and only while the lane is open. Order, turns and limits of each key follow from that.

use trellis_types::{
    JobId,
    seeded::{Bug, planted},
};

use super::{
    super::{Machine, jobs::Place},
    memory::lane_bytes,
};
use crate::{
    JobState, Key, TubeId,
    managed::{LaneId, LaneRow},
};

/// The messages of one key.
#[derive(Clone, Debug, PartialEq)]
pub(in super::super) struct Lane {
    pub(super) tube: TubeId,
    pub(super) key: String,
    /// Under which order number its first message is shown, where keys take turns; else 0.
    pub(super) order: u64,
    /// All its messages.
    pub(super) messages: u64,
    /// Those with a worker.
    pub(super) held: u32,
    /// Those that wait for their next attempt.
    pub(super) returning: u32,
    /// The one that may be delivered, as it stands among the tube's ready messages.
    pub(super) shown: Option<Place>,
}

impl Lane {
    pub(super) fn new(tube: TubeId, key: String, order: u64) -> Self {
        Self {
            tube,
            key,
            order,
            messages: 0,
            held: 0,
            returning: 0,
            shown: None,
        }
    }

    pub(super) fn row(&self, id: LaneId) -> LaneRow {
        LaneRow {
            id,
            tube: self.tube,
            key: self.key.clone(),
            order: self.order,
        }
    }
}

impl Machine {
    /// The lane of a message, if it has a key.
    pub(in super::super) fn lane_of(&self, job: JobId) -> Option<LaneId> {
        self.attributes.get(&job)?.lane
    }

    /// The lane of a key, made if it has none.
    pub(super) fn open_lane(&mut self, tube: TubeId, key: &str) -> Option<LaneId> {
        if let Some(lane) = self.managed(tube)?.keys.get(key) {
            return Some(*lane);
        }
        let id = LaneId(self.take_sequence());
        self.touch(Key::Lane(id));
        self.resize(0, lane_bytes(key));
        self.lanes.insert(id, Lane::new(tube, key.to_owned(), 0));
        self.managed_mut(tube)?.keys.insert(key.to_owned(), id);
        Some(id)
    }

    /// A message of a lane enters a state (`more`) or leaves it. What the lane shows is looked at by
    /// [`Self::show_lanes`], before anybody asks.
    pub(in super::super) fn count_in_lane(
        &mut self,
        id: LaneId,
        state: JobState,
        was_delivered: bool,
        more: bool,
    ) {
        let Some(lane) = self.lanes.get_mut(&id) else {
            return;
        };
        let step = |count: u32| match more {
            true => count.saturating_add(1),
            false => count.saturating_sub(1),
        };
        lane.messages = match more {
            true => lane.messages.saturating_add(1),
            false => lane.messages.saturating_sub(1),
        };
        match state {
            JobState::Reserved { .. } => lane.held = step(lane.held),
            JobState::Delayed { .. } if was_delivered => lane.returning = step(lane.returning),
            JobState::Delayed { .. } | JobState::Ready | JobState::Buried { .. } => {}
        }
        self.changed_lanes.insert(id);
    }

    /// Another policy: every lane may show another message, or none.
    pub(super) fn look_at_all_lanes(&mut self, tube: TubeId) {
        let keys = self
            .managed(tube)
            .map(|managed| managed.keys.values().copied().collect::<Vec<_>>());
        self.changed_lanes.extend(keys.unwrap_or_default());
    }

    /// Lets each lane that has changed show what it may: its first ready message, if not too many of
    /// its others are under way.
    pub(in super::super) fn show_lanes(&mut self) {
        while let Some(id) = self.changed_lanes.pop_first() {
            self.show(id);
        }
        while let Some(tube) = self.changed_turns.pop_first() {
            self.advance_shared_turn(tube);
        }
    }

    fn show(&mut self, id: LaneId) {
        let Some(lane) = self.lanes.get(&id) else {
            return;
        };
        let (tube, shown, messages) = (lane.tube, lane.shown, lane.messages);
        let Some(managed) = self.managed(tube) else {
            return;
        };
        let fair = managed.queue.policy.per_key.fair && !planted(Bug::TurnsIgnored);
        let first = self.first_of(id);
        let is_same = match (shown, first) {
            // Its turn stays.
            (Some(shown), Some(first)) if fair && shown.order == lane.order => {
                (shown.priority, shown.job) == (first.priority, first.job)
            }
            (shown, first) => shown == first && !(fair && first.is_some()),
        };
        if !is_same {
            let order = match first {
                Some(_) if fair => self.next_order(tube),
                _ => 0,
            };
            let new = first.map(|place| match fair {
                true => Place { order, ..place },
                false => place,
            });
            if self.lanes.get(&id).is_some_and(|lane| lane.order != order) {
                self.touch(Key::Lane(id));
            }
            if let Some(lane) = self.lanes.get_mut(&id) {
                lane.order = order;
                lane.shown = new;
            }
            self.replace_shown(tube, shown, new);
        }
        if messages == 0 {
            self.touch(Key::Lane(id));
            if let Some(lane) = self.lanes.remove(&id)
                && let Some(managed) = self.managed_mut(tube)
            {
                managed.keys.remove(&lane.key);
                self.resize(lane_bytes(&lane.key), 0);
            }
        }
    }

    /// The message that an open lane may show, at its own place.
    pub(super) fn first_of(&self, id: LaneId) -> Option<Place> {
        let lane = self.lanes.get(&id)?;
        let managed = self.managed(lane.tube)?;
        let per_key = managed.queue.policy.per_key;
        let counts = per_key.ordered && !planted(Bug::OrderLostInBackOff);
        let returning = if counts { lane.returning } else { 0 };
        if lane.held.saturating_add(returning) >= per_key.most() {
            return None;
        }
        if self.is_fifo(lane.tube) {
            return Some(self.jobs.get(managed.by_arrival.first_ready(id)?)?.place());
        }
        let (its, place) = managed.keyed.range((id, Place::FIRST)..).next()?;
        (*its == id).then_some(*place)
    }

    pub(super) fn replace_shown(&mut self, tube: TubeId, old: Option<Place>, new: Option<Place>) {
        let Some(tube) = self.tubes.get_mut(tube) else {
            return;
        };
        let Some(managed) = &mut tube.managed else {
            return;
        };
        if let Some(old) = old {
            tube.ready.remove(&old);
            managed.shown = managed.shown.saturating_sub(1);
        }
        if let Some(new) = new {
            tube.ready.insert(new);
            managed.shown = managed.shown.saturating_add(1);
        }
    }
}
