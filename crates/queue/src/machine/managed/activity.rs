//! What keeps the messages of a queue or plain tube from being delivered.

use trellis_types::{Timestamp, TubeName};

use super::{
    super::{Machine, jobs::ReadyKey},
    ManagedQueue,
};
use crate::managed::{DeliveryBlocker, MessageGroupId, Phase, QueueActivity};

/// The number of keys, and of messages of one key, that are searched for the one that blocks.
const EXAMINED_MAX: usize = 100;

impl Machine {
    /// Returns `None` if there is no such queue or tube.
    pub fn activity(&self, name: &TubeName, now: Timestamp) -> Option<QueueActivity> {
        let tube = self.tube_by_name(name)?;
        let managed = tube.managed.as_deref().filter(|_| tube.ready_count() > 0);
        let blocker = managed.and_then(|managed| {
            let policy = &managed.config.policy;
            let concurrency = policy
                .concurrency
                .filter(|limit| tube.reserved >= u64::from(*limit));
            let rate = policy
                .rate
                .filter(|_| managed.counters.token_bucket.empty_until != Timestamp(0));
            (concurrency.map(DeliveryBlocker::Concurrency))
                .or(rate.map(DeliveryBlocker::Rate))
                .or_else(|| tube.ready.is_empty().then(|| self.blocked_key(managed))?)
        });
        Some(QueueActivity {
            queue: self.queue(name, now)?,
            blocker,
            send_error: tube.managed.as_ref().and_then(|_| self.send_error(name, 1)),
            last_reserved: tube.last_reserved.0,
            ready_dead_letters: self.dead_letter_counts(name).ready,
        })
    }

    /// A key whose ready messages wait for an earlier one. One that waits for a retry is the likelier problem, so it
    /// is preferred to one that waits for a worker to finish.
    fn blocked_key(&self, managed: &ManagedQueue) -> Option<DeliveryBlocker> {
        let first_from = |id: u64| {
            Some(
                managed
                    .keyed_ready
                    .range((MessageGroupId(id), ReadyKey::FIRST)..)
                    .next()?
                    .0,
            )
        };
        let ids = std::iter::successors(first_from(0), |id| first_from(id.0.checked_add(1)?));
        let message_groups = ids
            .take(EXAMINED_MAX)
            .filter_map(|id| Some((id, self.message_groups.get(&id)?)));
        let is_ordered = managed.config.policy.per_key.ordered;
        let (id, message_group) = message_groups
            .min_by_key(|(_, message_group)| !is_ordered || message_group.in_backoff == 0)?;
        let not_ready = managed.arrival_order.not_ready(id).take(EXAMINED_MAX);
        let blocked_by = not_ready
            .filter_map(|job| self.message(job))
            .find(|message| {
                message.phase == Phase::InFlight
                    || (is_ordered && message.phase == Phase::Delayed && message.attempt > 0)
            });
        Some(DeliveryBlocker::Key {
            key: message_group.key.clone(),
            blocked_by: blocked_by.map(Box::new),
        })
    }
}
