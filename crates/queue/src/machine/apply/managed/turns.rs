//! Tracks the turns of the keys in a fair queue (ADR 0030).
//!
//! A key's *turn* is the order number that gives its place in the round-robin. A delivery uses up
//! the turn, which sends the key to the back. If the delivery reaches no worker, it is *refunded*:
//! the key moves to the front, and the rate limits get their tokens back.

use trellis_types::JobId;

use crate::{Feature, Key, TubeId, machine::Machine, managed::MessageGroupId};

/// Marks a key that has no position in a fair queue's round-robin. When the key next has a
/// deliverable message, it is placed behind all other keys.
pub(crate) const NO_TURN: u64 = 0;
const FIRST_TURN: u64 = 1;

impl Machine {
    /// Returns a key's position in a fair queue's round-robin. This is its current `turn`, unless
    /// that is [`NO_TURN`] and the key has a deliverable message (`has_head`). The key then gets a
    /// new position at the back.
    pub(super) fn kept_turn(&mut self, tube: TubeId, turn: u64, has_head: bool) -> u64 {
        if turn == NO_TURN && has_head {
            self.next_order(tube)
        } else {
            turn
        }
    }

    pub(super) fn use_turn(&mut self, tube: TubeId, job: JobId) {
        if self.has(Feature::KeptTurns) {
            self.set_turn(tube, job, NO_TURN);
        }
    }

    /// Compensates for a delivery of `job` that reached no worker: moves the job's key to the front
    /// of the round-robin, and gives back its rate-limit tokens. Call this before the reservation
    /// is removed.
    pub(crate) fn refund_delivery(&mut self, job: JobId) {
        if self.has(Feature::KeptTurns)
            && let Some(tube) = self.queue_of(job)
            && let Some(reservation) = self.reservations.get(&job)
        {
            let held_ms = self.meta.now.ms_since(reservation.reserved_at);
            self.set_turn(tube, job, FIRST_TURN);
            self.return_token(tube, held_ms);
            self.return_key_token(job, held_ms);
        }
    }

    /// Sets the round-robin position of the key of `job`. The caller must also change the job's
    /// state in the same command, because only that causes the key to be sorted again.
    fn set_turn(&mut self, tube: TubeId, job: JobId, turn: u64) {
        let may_have_turns = self.managed(tube).is_some_and(|managed| {
            managed.shares_turn || managed.counters.reindexing.keys.is_some()
        });
        if !may_have_turns {
            return;
        }
        if let Some(id) = self.message_group_of(job) {
            self.set_key_turn(id, turn);
        } else if self.tubes.get(tube).is_some_and(|tube| tube.shares_turn()) {
            self.set_shared_turn(tube, turn);
        }
    }

    pub(super) fn set_key_turn(&mut self, id: MessageGroupId, turn: u64) {
        if self
            .message_groups
            .get(&id)
            .is_some_and(|group| group.order != turn)
        {
            self.mark_dirty(Key::MessageGroup(id));
            if let Some(group) = self.message_groups.get_mut(&id) {
                group.order = turn;
            }
        }
    }

    pub(super) fn set_shared_turn(&mut self, tube: TubeId, turn: u64) {
        if self
            .managed(tube)
            .is_some_and(|managed| managed.counters.unkeyed_order != turn)
        {
            self.mark_dirty(Key::Counters(tube));
            if let Some(managed) = self.managed_mut(tube) {
                managed.counters.unkeyed_order = turn;
            }
        }
    }
}
