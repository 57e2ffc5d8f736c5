//! What happens to the state when it rises from one of the earlier levels.

use crate::{Feature, MetaRow, machine::Machine};

impl MetaRow {
    /// Sets the fields that begin between the current level and `level`.
    pub(crate) fn leave_earlier_levels(&mut self, level: u32) {
        let before = self.feature_level;
        let begins =
            |feature: Feature| feature.is_enabled_at(level) && !feature.is_enabled_at(before);
        if begins(Feature::ExcusedFaults) {
            // Lower levels did not record faults, so assume one for every reservation in progress.
            self.fault_sequence = self.next_sequence;
        }
        if begins(Feature::CurrentTimeout) {
            self.first_level_3_job = self.next_job;
        }
    }
}

impl Machine {
    /// Rebuilds the indexes that differ between the level `before` and the current one.
    pub(crate) fn reindex_after_earlier_levels(&mut self, before: u32) {
        let indexed = [
            Feature::ExcusedFaults,
            Feature::SharedTurn,
            Feature::ArrivalOrder,
        ];
        if indexed
            .iter()
            .any(|feature| self.has(*feature) && !feature.is_enabled_at(before))
        {
            self.reindex_queues();
        }
        if self.has(Feature::KeyIsolation) && !Feature::KeyIsolation.is_enabled_at(before) {
            self.invalidate_busy_heads();
        }
    }

    /// Rebuilds the indexes that differ between feature levels 2 and 3.
    fn reindex_queues(&mut self) {
        self.reindex_deadlines();
        for tube in self.queue_ids.clone() {
            self.update_shared_turn(tube);
            if self.is_fifo(tube) {
                self.invalidate_all_heads(tube);
            }
        }
    }

    /// Marks the keys and shared turns with messages in flight as changed, because their heads sort
    /// differently from feature level 5.
    fn invalidate_busy_heads(&mut self) {
        for job in self.reservations.keys() {
            let fair_queue = self
                .queue_of(*job)
                .filter(|tube| self.tubes.get(*tube).is_some_and(|tube| tube.shares_turn()));
            match fair_queue.map(|tube| (tube, self.message_group_of(*job))) {
                Some((_, Some(id))) => self.changed_message_groups.insert(id),
                Some((tube, None)) => self.changed_shared_turns.insert(tube),
                None => false,
            };
        }
    }
}
