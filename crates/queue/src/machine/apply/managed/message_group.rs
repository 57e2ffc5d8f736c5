//! Message groups, which implement ordering, concurrency limits and fairness per key (design 16.4).
//!
//! A message group consists of a queue's messages with one key. Only the first of its ready
//! messages, the *head*, competes with the other jobs of the tube, and only while the message group
//! is *open*. It is open if it has fewer messages in flight than the policy allows and, if keys are
//! ordered, none in backoff, and if it is not at its rate limit. `reserve` and pulls therefore need
//! not check these rules.
//!
//! In a fair queue, a head is sorted by the number of its key's messages in flight, and then by the
//! key's [turn](super::turns) instead of its own order number. The keys are thus served
//! round-robin.
//!
//! Heads are updated lazily. A state change only marks the message group as changed, and
//! [`Machine::refresh_heads`] must run before the heads are used. It also removes message groups
//! that have become empty.

use super::turns::NO_TURN;
use crate::{
    Feature, JobState, Key, TubeId,
    machine::{
        Machine,
        precedence::first_of_chain,
        state::{MessageGroup, ReadyKey, reduce, sizes::message_group_bytes},
    },
    managed::MessageGroupId,
};

impl Machine {
    /// Returns `None` if the tube is not a managed queue.
    pub(super) fn get_or_create_message_group(
        &mut self,
        tube: TubeId,
        key: &str,
    ) -> Option<MessageGroupId> {
        if let Some(message_group) = self.managed(tube)?.message_group_ids.get(key) {
            return Some(*message_group);
        }
        let id = MessageGroupId(self.allocate_sequence());
        self.mark_dirty(Key::MessageGroup(id));
        self.account_memory(0, message_group_bytes(key));
        self.message_groups
            .insert(id, MessageGroup::new(tube, key.to_owned(), 0));
        self.managed_mut(tube)?
            .message_group_ids
            .insert(key.to_owned(), id);
        Some(id)
    }

    /// Updates the counts for a message that enters `state` if `is_added` is set, or leaves it
    /// otherwise. The head is updated later, by [`Self::refresh_heads`].
    pub(crate) fn update_message_group_counts(
        &mut self,
        id: MessageGroupId,
        state: JobState,
        was_delivered: bool,
        is_added: bool,
    ) {
        let Some(message_group) = self.message_groups.get_mut(&id) else {
            return;
        };
        let adjust = |mut count: u32| {
            if is_added {
                return count.saturating_add(1);
            }
            reduce(&mut count, 1);
            count
        };
        if is_added {
            message_group.messages = message_group.messages.saturating_add(1);
        } else {
            reduce(&mut message_group.messages, 1);
        }
        match state {
            JobState::Reserved { .. } => message_group.in_flight = adjust(message_group.in_flight),
            JobState::Delayed { .. } if was_delivered => {
                message_group.in_backoff = adjust(message_group.in_backoff)
            }
            JobState::Ready => message_group.ready = adjust(message_group.ready),
            JobState::Delayed { .. } | JobState::Buried { .. } => {}
        }
        self.changed_message_groups.insert(id);
    }

    /// Marks all message groups of a queue as changed, because the rules that select their heads
    /// have changed.
    pub(crate) fn invalidate_all_heads(&mut self, tube: TubeId) {
        let ids = self.managed(tube).map(|managed| {
            managed
                .message_group_ids
                .values()
                .copied()
                .collect::<Vec<_>>()
        });
        self.changed_message_groups.extend(ids.unwrap_or_default());
    }

    /// Updates the heads of the changed message groups, and of the turns that messages without a
    /// key share.
    pub(crate) fn refresh_heads(&mut self) {
        while let Some(id) = self.changed_message_groups.pop_first() {
            self.refresh_head(id);
        }
        while let Some(tube) = self.changed_shared_turns.pop_first() {
            self.advance_shared_turn(tube);
        }
    }

    fn refresh_head(&mut self, id: MessageGroupId) {
        self.update_key_rate_wait(id);
        let Some(message_group) = self.message_groups.get(&id) else {
            return;
        };
        let (tube, head, messages) = (
            message_group.tube,
            message_group.head,
            message_group.messages,
        );
        let Some(managed) = self.managed(tube) else {
            return;
        };
        let fair = managed.per_key_of(id).fair;
        let first = self.eligible_head(id);
        let old_turn = message_group.order;
        let keeps_turn = fair && message_group.ready > 0;
        let turn = if !self.has(Feature::KeptTurns) {
            self.turn_by_head(tube, head, first, old_turn, fair)
        } else if keeps_turn {
            self.kept_turn(tube, old_turn, first.is_some())
        } else {
            NO_TURN
        };
        if turn != old_turn {
            self.set_key_turn(id, turn);
        }
        self.set_head(id, first);
        if messages == 0 {
            self.mark_dirty(Key::MessageGroup(id));
            if let Some(message_group) = self.message_groups.remove(&id)
                && let Some(managed) = self.managed_mut(tube)
            {
                managed.message_group_ids.remove(&message_group.key);
                self.account_memory(message_group_bytes(&message_group.key), 0);
            }
        }
    }

    /// Puts `first` among the queue's heads, at the place of its key if the queue is fair.
    pub(crate) fn set_head(&mut self, id: MessageGroupId, first: Option<ReadyKey>) {
        let counts_in_flight = self.has(Feature::KeyIsolation);
        let Some(group) = self.message_groups.get_mut(&id) else {
            return;
        };
        let tube = self.tubes.get_mut(group.tube);
        let Some(managed) = tube.and_then(|tube| tube.managed.as_deref_mut()) else {
            return;
        };
        let per_key = managed.per_key_of(id);
        let mut head = first;
        if let Some(head) = head.as_mut().filter(|_| per_key.fair) {
            head.order = group.order;
            head.in_flight = if counts_in_flight { group.in_flight } else { 0 };
        }
        managed.replace_head(std::mem::replace(&mut group.head, head), head);
        let age = head.filter(|_| per_key.fair).map(|head| {
            let first_job = first_of_chain(&self.attributes, head.job);
            (head.priority, head.in_flight, first_job)
        });
        managed.key_index.update(id, group, &per_key, age);
    }

    /// Returns the message group's first ready message, with its own order number, or `None` if it
    /// has none or is not open.
    pub(crate) fn eligible_head(&self, id: MessageGroupId) -> Option<ReadyKey> {
        let message_group = self.message_groups.get(&id)?;
        let managed = self.managed(message_group.tube)?;
        if message_group.free_slots(&managed.per_key_of(id)) == 0 || message_group.is_rate_limited()
        {
            return None;
        }
        if self.follows_arrival(id) {
            return Some(
                self.jobs
                    .get(managed.arrival_order.first_ready(id)?)?
                    .ready_key(),
            );
        }
        let (found, ready_key) = managed.keyed_ready.range((id, ReadyKey::FIRST)..).next()?;
        (*found == id).then_some(*ready_key)
    }
}
