//! Retention below level 4, which has no index by age.
//!
//! The queue's *retention check* samples the first messages of some priorities and keys, and
//! discards the oldest if it has expired. A message is never discarded early or in flight, but one
//! that the sample misses outlives its retention period.

use trellis_types::{JobId, Timestamp};

use crate::{
    DiscardReason, Feature, Outcome, TubeId,
    machine::{
        Machine,
        apply::managed::settle::RemovalReason,
        hash::RowHasher,
        state::{ReadyKey, Tube},
    },
    managed::MessageGroupId,
};

/// The search for a queue's oldest message samples at most this many priorities, and this many
/// keys.
const SAMPLE_SIZE: usize = 64;

/// While a queue has ready messages and more keys than one sample covers, it is checked at least
/// this many times per retention period.
const CHECKS_PER_RETENTION: u64 = 64;

impl Machine {
    /// Below feature level 4, schedules a retention check within one retention period from now, or
    /// cancels it if the queue has no retention period.
    pub(crate) fn schedule_sampled_retention(&mut self, tube: TubeId) {
        if self.has(Feature::ExactRetention) {
            return;
        }
        let Some(managed) = self.managed(tube) else {
            return;
        };
        let at = managed.counters.retention_check_at;
        match managed.config.policy.retention {
            None if at != Timestamp(0) => self.set_retention_check(tube, Timestamp(0)),
            Some(retention) => {
                let next = self.meta.now.after(retention);
                // A shortened retention period can require an earlier check than the scheduled one.
                if at == Timestamp(0) || next < at {
                    self.set_retention_check(tube, next);
                }
            }
            None => {}
        }
    }

    /// Discards the oldest sampled message if it has expired, and schedules the next check.
    ///
    /// A message can be discarded late if it is behind a younger one of the same priority or key,
    /// or if the queue has more keys than the sample covers.
    pub(crate) fn check_sampled_retention(&mut self, tube: TubeId, out: &mut Outcome) {
        let retention = self
            .managed(tube)
            .and_then(|managed| managed.config.policy.retention);
        let Some(retention) = retention else {
            return self.set_retention_check(tube, Timestamp(0));
        };
        if let Some((since, oldest)) = self.sample_oldest(tube)
            && since.after(retention) <= self.meta.now
        {
            self.report_discard(oldest, DiscardReason::Expired, out);
            self.remove_message(oldest, RemovalReason::Expired);
            self.refresh_heads();
        }
        let next = match self.sample_oldest(tube) {
            // Keys outside the sample may have older messages, so check again soon.
            Some((since, _)) if self.has_many_keys(tube) => {
                let soon = self
                    .meta
                    .now
                    .after_ms(retention.as_ms() / CHECKS_PER_RETENTION);
                since.after(retention).min(soon).max(self.meta.now)
            }
            Some((since, _)) => since.after(retention).max(self.meta.now),
            // All messages are in flight or delayed.
            None if self.tubes.get(tube).is_some_and(|tube| tube.has_jobs()) => {
                self.meta.now.after(retention)
            }
            None => Timestamp(0),
        };
        self.set_retention_check(tube, next);
    }

    fn has_many_keys(&self, tube: TubeId) -> bool {
        let managed = self.managed(tube);
        managed.is_some_and(|managed| managed.message_group_ids.len() > SAMPLE_SIZE)
    }

    /// Returns the oldest message of a sample, with the start of its retention period. The sample
    /// contains the first ready message of some priorities and keys, and the first buried message.
    fn sample_oldest(&self, tube: TubeId) -> Option<(Timestamp, JobId)> {
        let tube = self.tubes.get(tube)?;
        let buried = tube.buried.first_key_value().map(|(_, job)| *job);
        tube.priority_heads()
            .take(SAMPLE_SIZE)
            .chain(buried)
            .chain(self.sample_first_per_key(tube))
            .filter_map(|job| Some((self.retention_start(job)?, job)))
            .min()
    }

    /// Returns the first ready message of up to [`SAMPLE_SIZE`] keys, including keys that are
    /// blocked.
    ///
    /// The sample starts at a message group that is derived from the cluster time. It therefore
    /// varies between calls at different times, but is the same on all nodes.
    fn sample_first_per_key<'a>(&'a self, tube: &'a Tube) -> impl Iterator<Item = JobId> + 'a {
        let keyed = tube.managed.as_ref().map(|managed| &managed.keyed_ready);
        // A shared turn counts as message group 0.
        let first_from = move |id: u64| match tube.ready.first() {
            Some(unkeyed) if id == 0 && tube.shares_turn() => Some((MessageGroupId(0), *unkeyed)),
            _ => (keyed?.range((MessageGroupId(id), ReadyKey::FIRST)..).next()).copied(),
        };
        let first = first_from(0).map_or(0, |(id, _)| id.0);
        let last = keyed
            .and_then(|keyed| keyed.last())
            .map_or(0, |(id, _)| id.0);
        let mut hash = RowHasher::new(self.meta.now.0);
        hash.write_u64(first);
        let spread = last.saturating_sub(first).saturating_add(1);
        let start = first.saturating_add(hash.finish().checked_rem(spread).unwrap_or_default());
        let firsts_between = move |from: u64, to: u64| {
            let mut next = from;
            std::iter::from_fn(move || {
                let (message_group, ready_key) = first_from(next)?;
                next = message_group.0.saturating_add(1);
                (message_group.0 < to).then_some(ready_key.job)
            })
        };
        firsts_between(start, u64::MAX)
            .chain(firsts_between(first, start))
            .take(SAMPLE_SIZE)
    }
}
