//! The rate limit of each key (ADR 0030).
//!
//! A key's token bucket must last until it is full again, even if the key has no messages.
//! Otherwise a producer that sends one at a time would never be limited. The bucket is therefore
//! stored as a deduplication record that expires at that time, and not in the message group. The
//! record's hash covers the rate, so a changed rate starts with a full bucket.
//!
//! Only a key whose ready messages wait for a token has a timer.

use trellis_types::{JobId, Timestamp};

use crate::{
    Feature, Key,
    machine::Machine,
    managed::{DedupRecord, MessageGroupId, Rate, hash},
};

impl Machine {
    /// Returns the key's rate, the hash of its bucket, and when that is full again in microseconds.
    pub(crate) fn key_bucket(&self, id: MessageGroupId) -> Option<(Rate, [u64; 2], u64)> {
        let group = self.message_groups.get(&id)?;
        let rate = self.managed(group.tube)?.per_key_of(id).rate?;
        let kind = format!("rate {} {} {}", rate.deliveries, rate.per.0, rate.burst);
        let hash = self.dedup_key(group.tube, hash(&kind, group.key.as_bytes()));
        let full_at_us = self.dedup_record(hash).map(|record| record.fingerprint);
        Some((rate, hash, full_at_us.unwrap_or_default()))
    }

    /// Charges a delivery that has begun to its key. The record may exceed the memory limit,
    /// because workers must be able to drain a full cluster, and it is smaller than its message.
    pub(super) fn take_key_token(&mut self, job: JobId) {
        let now = self.meta.now;
        self.update_key_bucket(job, |rate, full_at_us| rate.take_token(full_at_us, now));
    }

    pub(super) fn return_key_token(&mut self, job: JobId, held_ms: u64) {
        self.update_key_bucket(job, |rate, full_at_us| {
            rate.return_token(full_at_us, held_ms)
        });
    }

    fn update_key_bucket(&mut self, job: JobId, update: impl FnOnce(Rate, u64) -> u64) {
        let bucket = self
            .message_group_of(job)
            .and_then(|id| self.key_bucket(id));
        if let Some((rate, hash, full_at_us)) = bucket {
            let full_at_us = update(rate, full_at_us);
            let record = DedupRecord {
                fingerprint: full_at_us,
                expires_at: Timestamp(full_at_us.div_ceil(1_000)),
                messages: Vec::new(),
                waiter: None,
            };
            if record.expires_at > self.meta.now || !self.has(Feature::KeptTurns) {
                self.insert_dedup(hash, record);
            } else {
                self.remove_dedup(hash);
            }
        }
    }

    /// Makes the key's ready messages wait if its bucket is empty.
    pub(super) fn update_key_rate_wait(&mut self, id: MessageGroupId) {
        let Some(group) = self.message_groups.get(&id) else {
            return;
        };
        let until = match group.ready {
            0 => None,
            // The overdue timer ends this wait, because it also serves the waiters.
            _ if group.is_rate_limited() && group.limited_until <= self.meta.now => return,
            _ => (self.key_bucket(id)).map(|(rate, _, full_at_us)| rate.next_token(full_at_us)),
        };
        self.set_key_rate_wait(id, until.filter(|until| *until > self.meta.now));
    }

    pub(crate) fn end_key_rate_wait(&mut self, id: MessageGroupId) {
        self.set_key_rate_wait(id, None);
        self.changed_message_groups.insert(id);
        let tube = self.message_groups.get(&id).map(|group| group.tube);
        self.queues_to_dispatch.extend(tube);
    }

    fn set_key_rate_wait(&mut self, id: MessageGroupId, until: Option<Timestamp>) {
        let old = self
            .message_groups
            .get(&id)
            .map(|group| group.limited_until);
        let Some(old) = old.filter(|old| *old != until.unwrap_or_default()) else {
            return;
        };
        self.mark_dirty(Key::MessageGroup(id));
        self.timers.key_refills.remove(&(old, id));
        self.timers
            .key_refills
            .extend(until.map(|until| (until, id)));
        if let Some(group) = self.message_groups.get_mut(&id) {
            group.limited_until = until.unwrap_or_default();
        }
    }
}
