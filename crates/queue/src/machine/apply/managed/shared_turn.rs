//! The round-robin turn that messages without a key share in a fair queue.
//!
//! Only the first of these messages competes with the heads of the keys. They do not form a real
//! message group, which would cost each of them an attributes row and subject them to the per-key
//! limits.

use super::turns::NO_TURN;
use crate::{
    Feature, TubeId,
    machine::{Machine, state::ReadyKey},
};

impl Machine {
    /// Starts or ends the shared turn, as the policy requires.
    pub(crate) fn update_shared_turn(&mut self, id: TubeId) {
        let is_supported = self.has(Feature::SharedTurn);
        let Some(managed) = self.managed_mut(id) else {
            return;
        };
        let shares_turn = is_supported && managed.config.policy.per_key.fair;
        if std::mem::replace(&mut managed.shares_turn, shares_turn) != shares_turn {
            self.set_unkeyed_head(id, None);
            self.changed_shared_turns.insert(id);
        }
    }

    /// In a fair queue, all messages without a key share one round-robin position. This updates
    /// which of them is delivered next.
    pub(super) fn advance_shared_turn(&mut self, tube: TubeId) {
        let first = self.first_unkeyed(tube);
        if !self.has(Feature::KeptTurns) {
            return self.advance_shared_turn_by_head(tube, first);
        }
        let order = first.map_or(NO_TURN, |head| self.kept_turn(tube, head.order, true));
        self.set_shared_turn(tube, order);
        self.set_unkeyed_head(tube, first.map(|head| ReadyKey { order, ..head }));
    }

    /// Returns the first message of the shared turn, with the turn's order number instead of its
    /// own.
    pub(crate) fn first_unkeyed(&self, tube: TubeId) -> Option<ReadyKey> {
        let managed = self.managed(tube).filter(|managed| managed.shares_turn)?;
        let tube = self.tubes.get(tube)?;
        let in_flight = tube.reserved.saturating_sub(managed.keyed_in_flight);
        let in_flight = if self.has(Feature::KeyIsolation) {
            in_flight
        } else {
            0
        };
        Some(ReadyKey {
            order: managed.counters.unkeyed_order,
            in_flight: u32::try_from(in_flight).unwrap_or(u32::MAX),
            ..*tube.ready.first()?
        })
    }

    pub(crate) fn set_unkeyed_head(&mut self, tube: TubeId, new: Option<ReadyKey>) {
        if let Some(managed) = self.managed_mut(tube) {
            let old = std::mem::replace(&mut managed.unkeyed_head, new);
            managed.replace_head(old, new);
        }
    }
}
