//! The round-robin turn that messages without a key share in a fair queue, from feature level 3.
//!
//! These messages are indexed like a message group with the ID [`UNKEYED`], and only the first is
//! in the tube's ready set. They do not form a real message group, which would cost each of them an
//! attributes row and subject them to the per-key limits.

use crate::{
    Feature, Key, TubeId,
    machine::{
        Machine,
        state::{ReadyKey, UNKEYED},
    },
    managed::MessageGroupId,
};

impl Machine {
    /// Moves the ready messages without a key into or out of the shared turn, as the policy and the
    /// feature level require.
    pub(super) fn reindex_unkeyed(&mut self, id: TubeId) {
        let Some(managed) = self.managed(id) else {
            return;
        };
        let shares_turn = self.has(Feature::SharedTurn) && managed.config.policy.per_key.fair;
        if shares_turn == managed.shares_turn {
            return;
        }
        self.set_unkeyed_head(id, None);
        let Some(tube) = self.tubes.get_mut(id) else {
            return;
        };
        let Some(managed) = &mut tube.managed else {
            return;
        };
        managed.shares_turn = shares_turn;
        if shares_turn {
            let has_no_key = |ready_key: &ReadyKey| {
                self.attributes
                    .get(&ready_key.job)
                    .is_none_or(|attributes| attributes.message_group.is_none())
            };
            let unkeyed = tube.ready.extract_if(.., has_no_key);
            managed
                .keyed_ready
                .extend(unkeyed.map(|ready_key| (UNKEYED, ready_key)));
            self.changed_shared_turns.insert(id);
        } else {
            let unkeyed = managed
                .keyed_ready
                .extract_if(..(MessageGroupId(1), ReadyKey::FIRST), |_| true);
            tube.ready.extend(unkeyed.map(|(_, ready_key)| ready_key));
        }
    }

    /// Updates the head of the shared turn if its first message has changed. The new head gets a
    /// new order number, which puts it behind the heads of the same priority.
    pub(super) fn advance_shared_turn(&mut self, tube: TubeId) {
        let first = self.first_unkeyed(tube);
        if self
            .managed(tube)
            .is_none_or(|managed| managed.unkeyed_head == first)
        {
            return;
        }
        self.mark_dirty(Key::Counters(tube));
        let order = first.map_or(0, |_| self.next_order(tube));
        if let Some(managed) = self.managed_mut(tube) {
            managed.counters.unkeyed_order = order;
        }
        self.set_unkeyed_head(tube, self.first_unkeyed(tube));
    }

    /// Returns the first message of the shared turn, with the turn's order number instead of its
    /// own.
    pub(crate) fn first_unkeyed(&self, tube: TubeId) -> Option<ReadyKey> {
        let managed = self.managed(tube)?;
        let (message_group, ready_key) = managed.keyed_ready.first()?;
        let order = managed.counters.unkeyed_order;
        (*message_group == UNKEYED).then_some(ReadyKey {
            order,
            ..*ready_key
        })
    }

    pub(crate) fn set_unkeyed_head(&mut self, tube: TubeId, new: Option<ReadyKey>) {
        if let Some(managed) = self.managed_mut(tube) {
            let old = std::mem::replace(&mut managed.unkeyed_head, new);
            self.replace_head(tube, old, new);
        }
    }
}
