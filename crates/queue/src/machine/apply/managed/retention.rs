//! Defines when a message's retention period starts, and enforces retention below feature level 4.
//!
//! The period starts when the message first becomes due in its current queue. Below level 4 there
//! is no index by age. Instead, a timer per queue runs a *retention check*, which samples the first
//! messages of some priorities and keys, and discards the oldest if it has expired. A message is
//! never discarded early or in flight, but one that the sample misses outlives its retention
//! period. From level 4, the `expiry` module enforces retention exactly.
//!
//! The same timer also drives the deletion of a queue.

use trellis_types::{JobId, Seconds, Timestamp, TubeName};

use super::settle::RemovalReason;
use crate::{
    DiscardReason, Feature, Key, Outcome, TubeId,
    machine::{
        Machine,
        hash::RowHasher,
        state::{ReadyKey, Tube, WaitingCursor},
    },
    managed::{Arrival, MessageGroupId},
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
    pub(super) fn schedule_retention_check(&mut self, tube: TubeId) {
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

    /// Discards the oldest sampled message if it has expired, and schedules the next check. If the
    /// queue is being deleted, continues the deletion instead.
    ///
    /// A message can be discarded late if it is behind a younger one of the same priority or key,
    /// or if the queue has more keys than the sample covers.
    pub(crate) fn on_retention_check(&mut self, tube: TubeId, out: &mut Outcome) {
        if self
            .managed(tube)
            .is_some_and(|managed| managed.config.deleting)
        {
            self.continue_deletion(tube, out);
            return;
        }
        let retention = self
            .managed(tube)
            .and_then(|managed| managed.config.policy.retention);
        let retention = match retention {
            Some(retention) if !self.has(Feature::ExactRetention) => retention,
            _ => return self.set_retention_check(tube, Timestamp(0)),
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

    pub(super) fn cancel_retention_check(&mut self, tube: TubeId) {
        self.set_retention_check(tube, Timestamp(0));
    }

    /// Moves the queue's retention check to `at`. A timestamp of 0 cancels it.
    pub(super) fn set_retention_check(&mut self, tube: TubeId, at: Timestamp) {
        let Some(previous) = self
            .managed(tube)
            .map(|managed| managed.counters.retention_check_at)
        else {
            return;
        };
        if previous == at {
            return;
        }
        self.mark_dirty(Key::Counters(tube));
        self.timers.retention_checks.remove(&(previous, tube));
        if let Some(managed) = self.managed_mut(tube) {
            managed.counters.retention_check_at = at;
        }
        if at != Timestamp(0) {
            self.timers.retention_checks.insert((at, tube));
        }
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

    /// Returns when each message of a queue or tube would expire under `retention`, with its
    /// position in the scan that begins at `start`. Messages in flight are left out.
    pub fn expiry_times(
        &self,
        name: &TubeName,
        retention: Seconds,
        start: WaitingCursor,
    ) -> impl Iterator<Item = (WaitingCursor, Timestamp)> {
        let waiting = self.tube_by_name(name).map(|tube| tube.waiting(start));
        waiting.into_iter().flatten().filter_map(move |position| {
            let since = self.retention_start(position.key.job)?;
            Some((position, self.meta.retention_end(since, retention)))
        })
    }

    /// Stores the start of a message's retention period in its attributes, capped at the current
    /// time.
    ///
    /// The start is normally computed from the job's creation time and delay, which needs no
    /// attributes row. Call this before the delay is cut short or overwritten.
    pub(crate) fn pin_retention_start(&mut self, job: JobId) {
        if !self.has(Feature::RetentionAfterDelay)
            || self.queue_of(job).is_none()
            || self.lacks_failure_memory(job)
        {
            return;
        }
        let at = self
            .retention_start(job)
            .unwrap_or_default()
            .min(self.meta.now);
        let arrival = &mut self.attributes_mut(job).arrival;
        arrival.get_or_insert(Arrival { at, sequence: 0 }).at = at;
    }

    /// Returns the start of a message's retention period: when it first became due in its current
    /// queue. Below feature level 3, the delay of a send is ignored.
    pub(super) fn retention_start(&self, job: JobId) -> Option<Timestamp> {
        let arrival = self
            .attributes
            .get(&job)
            .and_then(|attributes| attributes.arrival);
        match arrival {
            Some(arrival) => Some(arrival.at),
            None if self.has(Feature::RetentionAfterDelay) => {
                self.jobs.get(job).map(|job| job.created.after(job.delay))
            }
            None => self.jobs.get(job).map(|job| job.created),
        }
    }
}
