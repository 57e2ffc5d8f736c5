//! Applies new settings to a queue's backlog in bounded steps (ADR 0028).
//!
//! Two settings need work for each message or key. A new retention period needs the index by age,
//! and takes effect when that is complete. A new per-key policy needs new heads, and takes effect
//! key by key. The progress is part of the queue's counters, so any node can continue it.

use trellis_types::{Timestamp, limits};

use crate::{
    Key, Outcome, TubeId,
    machine::{Machine, state::ReadyKey},
    managed::{KeyChange, MessageGroupId, PerKeyPolicy, Reindexing},
};

/// Each step is this many times as large as the previous one, up to the limit. Small queues, such
/// as those of the simulation, thus take the same path as large ones.
const STEP_GROWTH: u32 = 4;
/// A new head costs about as much as indexing this many messages.
const MESSAGES_PER_KEY: u32 = 10;
/// The number of queues that share the work of one entry. Further ones wait.
const QUEUES_PER_STEP_MAX: usize = 100;

impl Machine {
    /// Changes a queue's remaining work.
    pub(crate) fn update_reindexing(&mut self, tube: TubeId, update: impl FnOnce(&mut Reindexing)) {
        let old = self.reindexing_of(tube);
        let mut new = old;
        update(&mut new);
        if new.remaining() == 0 {
            new = Reindexing::default();
            self.reindexing.remove(&tube);
        } else {
            self.reindexing.insert(tube);
        }
        if new != old {
            self.mark_dirty(Key::Counters(tube));
            if let Some(managed) = self.managed_mut(tube) {
                managed.counters.reindexing = new;
            }
        }
    }

    /// Returns when the next step is due. The interval leaves time for clients, and for followers
    /// that are slower than the leader.
    pub(crate) fn next_reindexing_step(&self) -> Option<Timestamp> {
        self.reindexing.first()?;
        let after = self.meta.now.after_ms(1).0;
        after
            .checked_next_multiple_of(limits::REINDEXING_INTERVAL_MS)
            .map(Timestamp)
    }

    pub(crate) fn continue_reindexing(&mut self, out: &mut Outcome) {
        let queues = self.reindexing.iter().take(QUEUES_PER_STEP_MAX);
        let queues: Vec<_> = queues.copied().collect();
        let share = u32::try_from(queues.len())
            .ok()
            .and_then(|count| limits::REINDEXED_PER_STEP_MAX.checked_div(count));
        for tube in queues {
            self.reindex_step(tube, share.unwrap_or_default());
        }
        self.dispatch_pending_queues(out);
    }

    /// Does at most as much work for the queue as indexing `budget` messages.
    pub(super) fn reindex_step(&mut self, tube: TubeId, budget: u32) {
        self.update_reindexing(tube, |work| work.steps = work.steps.saturating_add(1));
        let work = self.reindexing_of(tube);
        let size = STEP_GROWTH.saturating_pow(work.steps);
        if let Some(change) = work.keys {
            self.change_keys(tube, change, size.min(budget / MESSAGES_PER_KEY));
        } else if work.messages > 0 {
            self.continue_age_index(tube, size.min(budget));
        }
    }

    /// Starts to move the keys from the policy `old` to the queue's current one, if that differs.
    fn start_key_change(&mut self, tube: TubeId, old: PerKeyPolicy) {
        let change = self.managed(tube).map(|managed| KeyChange {
            next: MessageGroupId(0),
            old,
            new: managed.config.policy.per_key,
            remaining: self.key_count(tube),
        });
        let change = change.filter(|change| change.new != old && change.remaining > 0);
        self.update_reindexing(tube, |work| work.keys = change);
    }

    /// Adapts the keys to a policy that was `old` before the current command.
    pub(super) fn redirect_key_change(&mut self, tube: TubeId, old: PerKeyPolicy) {
        let Some(mut change) = self.reindexing_of(tube).keys else {
            return self.start_key_change(tube, old);
        };
        change.remaining = self.key_count(tube);
        self.update_reindexing(tube, |work| work.keys = Some(change));
    }

    fn key_count(&self, tube: TubeId) -> u64 {
        let keys = self
            .managed(tube)
            .map(|queue| queue.message_group_ids.len());
        u64::try_from(keys.unwrap_or_default()).unwrap_or(u64::MAX)
    }

    /// Moves up to `limit` keys to the new policy, or back if the queue no longer has that policy.
    /// A key without ready messages has no head under either policy, so it needs no work.
    fn change_keys(&mut self, tube: TubeId, mut change: KeyChange, limit: u32) {
        self.queues_to_dispatch.insert(tube);
        for _ in 0..limit {
            let Some(managed) = self.managed(tube) else {
                return;
            };
            let is_forward = managed.config.policy.per_key == change.new;
            let boundary = (change.next, ReadyKey::FIRST);
            let (next, reached) = if is_forward {
                (managed.keyed_ready.range(boundary..).next(), change.new)
            } else {
                (
                    managed.keyed_ready.range(..boundary).next_back(),
                    change.old,
                )
            };
            let Some(&(id, _)) = next else {
                return self.start_key_change(tube, reached);
            };
            self.changed_message_groups.insert(id);
            change.next = MessageGroupId(id.0.saturating_add(is_forward.into()));
            change.remaining = change.remaining.saturating_sub(1);
        }
        self.update_reindexing(tube, |work| work.keys = Some(change));
    }
}
