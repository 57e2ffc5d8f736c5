//! The turns of a fair queue below level 6, where a turn belongs to a key's head (its first ready
//! message). Each new head goes behind the other heads of the same priority.

use trellis_types::{JobId, Priority};

use crate::{
    Key, TubeId,
    machine::{
        Machine,
        apply::managed::{latest::Pending, turns::NO_TURN},
        state::ReadyKey,
    },
    managed::MessageGroupId,
};

impl Machine {
    /// Returns the turn of a key whose head changes from `head` to `first`.
    pub(crate) fn turn_by_head(
        &mut self,
        tube: TubeId,
        head: Option<ReadyKey>,
        first: Option<ReadyKey>,
        old_turn: u64,
        fair: bool,
    ) -> u64 {
        let is_same = match (head, first) {
            // The key keeps its turn as long as its head is the same message with the same
            // priority.
            (Some(head), Some(first)) if fair && head.order == old_turn => {
                (head.priority, head.job) == (first.priority, first.job)
            }
            (head, first) => head == first && !(fair && first.is_some()),
        };
        if is_same {
            old_turn
        } else if fair && first.is_some() {
            self.next_order(tube)
        } else {
            NO_TURN
        }
    }

    /// Makes `first` the head of the messages without a key.
    pub(crate) fn advance_shared_turn_by_head(&mut self, tube: TubeId, first: Option<ReadyKey>) {
        let turn = |head: Option<ReadyKey>| head.map(|head| (head.priority, head.order, head.job));
        if self
            .managed(tube)
            .is_none_or(|managed| turn(managed.unkeyed_head) == turn(first))
        {
            return self.set_unkeyed_head(tube, first);
        }
        self.mark_dirty(Key::Counters(tube));
        let order = first.map_or(0, |_| self.next_order(tube));
        if let Some(managed) = self.managed_mut(tube) {
            managed.counters.unkeyed_order = order;
        }
        self.set_unkeyed_head(tube, self.first_unkeyed(tube));
    }

    /// Passes the turn of the replaced message `old` to the message that is now the first of
    /// `group`. With a new turn for each new head, frequent replacements would starve the key.
    pub(crate) fn pass_turn_to_replacement(
        &mut self,
        tube: TubeId,
        group: Option<MessageGroupId>,
        old: Pending,
        new: JobId,
        priority: Priority,
    ) {
        let next = group
            .filter(|_| old.order.is_none())
            .and_then(|id| self.eligible_head(id));
        let (priority, job) = next.map_or((priority, new), |next| (next.priority, next.job));
        let group = group.and_then(|id| self.message_groups.get_mut(&id));
        let managed = (self.tubes.get_mut(tube)).and_then(|tube| tube.managed.as_deref_mut());
        if let Some(managed) = managed.filter(|_| old.has_same_key) {
            let head = group.map_or(&mut managed.unkeyed_head, |group| &mut group.head);
            if let Some(before) = head.filter(|head| head.job == old.job) {
                let after = Some(ReadyKey {
                    priority,
                    job,
                    ..before
                });
                *head = after;
                managed.replace_head(Some(before), after);
            }
        }
    }
}
