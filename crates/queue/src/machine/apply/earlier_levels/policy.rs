//! The settings that a queue could not have at the earlier levels.

use crate::{Feature, managed::Policy};

impl Policy {
    /// Removes the settings that `level` does not have.
    pub fn restrict_to(&mut self, level: u32) {
        if !Feature::MessageHistory.is_enabled_at(level) {
            self.history = None;
            self.history_bytes = None;
        }
        if !Feature::KeyIsolation.is_enabled_at(level) {
            self.per_key.rate = None;
            self.per_key.messages_max = None;
        }
        if !Feature::BodyRules.is_enabled_at(level) {
            self.from_body = None;
        }
        if !Feature::RetainedFailedJobs.is_enabled_at(level) {
            self.failed_history = None;
        }
    }
}
