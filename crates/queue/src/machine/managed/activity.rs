//! What keeps the messages of a queue or plain tube from being delivered.

use trellis_types::{Timestamp, TubeName};

use super::{
    super::{Machine, jobs::Place},
    Managed,
};
use crate::managed::{Activity, LaneId, Obstacle, Phase};

/// The number of keys, and of messages of one key, that are searched for the one that blocks.
const EXAMINED_MAX: usize = 100;

impl Machine {
    /// Returns `None` if there is no such queue or tube.
    pub fn activity(&self, name: &TubeName, now: Timestamp) -> Option<Activity> {
        let tube = self.tube_named(name)?;
        let managed = tube.managed.as_deref().filter(|_| tube.ready_jobs() > 0);
        let obstacle = managed.and_then(|managed| {
            let policy = &managed.queue.policy;
            let concurrency = policy
                .concurrency
                .filter(|limit| tube.reserved >= u64::from(*limit));
            let rate = policy
                .rate
                .filter(|_| managed.counters.bucket.empty_until != Timestamp(0));
            (concurrency.map(Obstacle::Concurrency))
                .or(rate.map(Obstacle::Rate))
                .or_else(|| tube.ready.is_empty().then(|| self.blocked_key(managed))?)
        });
        Some(Activity {
            queue: self.queue(name, now)?,
            obstacle,
            refusal: tube
                .managed
                .as_ref()
                .and_then(|_| self.send_refusal(name, 1)),
            last_reserved: tube.last_reserved.0,
            ready_dead_letters: self.dead_letter_counts(name).ready,
        })
    }

    /// A key whose ready messages wait for an earlier one. One that waits for a retry is the likelier problem, so it
    /// is preferred to one that waits for a worker to finish.
    fn blocked_key(&self, managed: &Managed) -> Option<Obstacle> {
        let first_from =
            |id: u64| Some(managed.keyed.range((LaneId(id), Place::FIRST)..).next()?.0);
        let ids = std::iter::successors(first_from(0), |id| first_from(id.0.checked_add(1)?));
        let lanes = ids
            .take(EXAMINED_MAX)
            .filter_map(|id| Some((id, self.lanes.get(&id)?)));
        let is_ordered = managed.queue.policy.per_key.ordered;
        let (id, lane) = lanes.min_by_key(|(_, lane)| !is_ordered || lane.returning == 0)?;
        let others = managed.by_arrival.not_ready(id).take(EXAMINED_MAX);
        let behind = others.filter_map(|job| self.message(job)).find(|message| {
            message.phase == Phase::InFlight
                || (is_ordered && message.phase == Phase::Delayed && message.attempt > 0)
        });
        Some(Obstacle::Key {
            key: lane.key.clone(),
            behind: behind.map(Box::new),
        })
    }
}
