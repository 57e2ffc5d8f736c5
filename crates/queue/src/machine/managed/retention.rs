//! When the retention period of a message starts, and how it is enforced below feature level 4: by sampling.
//! `expiry` enforces it from that level.

use trellis_types::{
    JobId, Seconds, Timestamp, TubeName,
    seeded::{Bug, planted},
};

use super::{
    super::{Machine, digest::RowHasher, jobs::ReadyKey, tube::Tube},
    settle::RemovalReason,
};
use crate::{
    DiscardReason, Key, Outcome, TubeId,
    managed::{Arrival, MessageGroupId},
};

/// How many priorities, and how many keys, of a queue are looked at for its oldest message.
const SAMPLE_SIZE: usize = 64;

/// How often a queue with more keys is looked at while a message gets too old.
const CHECKS_PER_RETENTION: u64 = 64;

impl Machine {
    /// Sees to it that a queue with a bound for the age of its messages looks at them some time.
    pub(in super::super) fn schedule_retention_check(&mut self, tube: TubeId) {
        let Some(managed) = self.managed(tube).filter(|_| !self.at_level_4()) else {
            return;
        };
        let at = managed.counters.retention_check_at;
        match managed.config.policy.retention {
            None if at != Timestamp(0) => self.set_retention_check(tube, Timestamp(0)),
            Some(retention) => {
                let next = self.meta.now.after(retention);
                // A shorter bound than before has to be looked at earlier.
                if at == Timestamp(0) || next < at {
                    self.set_retention_check(tube, next);
                }
            }
            None => {}
        }
    }

    /// Drops the oldest message if it is too old, and sees when the next one will be. Never one that is
    /// held, and never too early; one behind a younger one of its priority or its key may be late, and so may one of
    /// very many keys.
    pub(in super::super) fn on_retention_check(&mut self, tube: TubeId, out: &mut Outcome) {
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
        let Some(retention) = retention.filter(|_| !self.at_level_4()) else {
            self.set_retention_check(tube, Timestamp(0));
            return;
        };
        let retention = match planted(Bug::ExpiresEarly) {
            true => Seconds(retention.0 / 2),
            false => retention,
        };
        if let Some((since, oldest)) = self.sample_oldest(tube)
            && since.after(retention) <= self.meta.now
        {
            self.report_discard(oldest, DiscardReason::Expired, out);
            self.remove_message(oldest, RemovalReason::Expired);
            self.refresh_heads();
        }
        let next = match self.sample_oldest(tube) {
            // Other keys than these may have older ones.
            Some((since, _)) if self.has_many_keys(tube) => {
                let soon = self
                    .meta
                    .now
                    .after_ms(retention.as_ms() / CHECKS_PER_RETENTION);
                since.after(retention).min(soon).max(self.meta.now)
            }
            Some((since, _)) => since.after(retention).max(self.meta.now),
            // All that there is is held or delayed.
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

    /// The oldest of those messages that are first of their priority or of their key, and of the first buried one;
    /// with the moment since which it is here.
    pub(super) fn sample_oldest(&self, tube: TubeId) -> Option<(Timestamp, JobId)> {
        let tube = self.tubes.get(tube)?;
        let buried = tube.buried.first_key_value().map(|(_, job)| *job);
        tube.priority_heads()
            .take(SAMPLE_SIZE)
            .chain(buried)
            .chain(self.sample_first_per_key(tube))
            .filter_map(|job| Some((self.retention_start(job)?, job)))
            .min()
    }

    /// The first ready message of some keys, also of those that are busy and show none. Of very many each moment
    /// has others.
    pub(in super::super) fn sample_first_per_key<'a>(
        &'a self,
        tube: &'a Tube,
    ) -> impl Iterator<Item = JobId> + 'a {
        let keyed = tube.managed.as_ref().map(|managed| &managed.keyed_ready);
        let id_range = keyed.and_then(|keyed| Some((keyed.first()?.0.0, keyed.last()?.0.0)));
        let (first, last) = id_range.unwrap_or_default();
        let mut hash = RowHasher::new(self.meta.now.0);
        hash.write_u64(first);
        let spread = last.saturating_sub(first).saturating_add(1);
        let start = first.saturating_add(hash.finish().checked_rem(spread).unwrap_or_default());
        let firsts_between = move |from: u64, to: u64| {
            let mut next = from;
            std::iter::from_fn(move || {
                let (message_group, ready_key) = keyed?
                    .range((MessageGroupId(next), ReadyKey::FIRST)..)
                    .next()?;
                next = message_group.0.saturating_add(1);
                (message_group.0 < to).then_some(ready_key.job)
            })
        };
        firsts_between(start, u64::MAX)
            .chain(firsts_between(first, start))
            .take(SAMPLE_SIZE)
    }

    /// How many messages of a queue or tube have waited for at least `retention` at `now`. Reads all of them.
    pub fn count_expired(&self, name: &TubeName, retention: Seconds, now: Timestamp) -> u64 {
        let Some(tube) = self.tube_by_name(name) else {
            return 0;
        };
        let expired = self
            .retention_starts(tube)
            .filter(|(since, _)| self.meta.retention_end(*since, retention) <= now);
        u64::try_from(expired.count()).unwrap_or(u64::MAX)
    }

    /// All messages of a tube that are not in flight, each with the start of its retention period.
    pub(super) fn retention_starts<'a>(
        &'a self,
        tube: &'a Tube,
    ) -> impl Iterator<Item = (Timestamp, JobId)> + 'a {
        let unkeyed = tube.ready.iter().map(|ready_key| ready_key.job);
        let unkeyed =
            unkeyed.filter(|job| !tube.shares_turn() && self.message_group_of(*job).is_none());
        let keyed = tube.managed.iter().flat_map(|managed| &managed.keyed_ready);
        unkeyed
            .chain(keyed.map(|(_, ready_key)| ready_key.job))
            .chain(tube.delayed.iter().map(|(_, job)| *job))
            .chain(tube.buried.values().copied())
            .filter_map(|job| Some((self.retention_start(job)?, job)))
    }

    /// Records the start of a message's retention period, now at the latest, before its delay is cut short or
    /// overwritten. Other messages need no row for it.
    pub(in super::super) fn pin_retention_start(&mut self, job: JobId) {
        if !self.at_level_3() || self.queue_of(job).is_none() {
            return;
        }
        let at = self
            .retention_start(job)
            .unwrap_or_default()
            .min(self.meta.now);
        let arrival = &mut self.attributes_mut(job).arrival;
        arrival.get_or_insert(Arrival { at, sequence: 0 }).at = at;
    }

    /// The start of a message's retention period: when it first became due in its queue.
    pub(super) fn retention_start(&self, job: JobId) -> Option<Timestamp> {
        let arrival = self
            .attributes
            .get(&job)
            .and_then(|attributes| attributes.arrival);
        match arrival {
            Some(arrival) => Some(arrival.at),
            None if self.at_level_3() => self.jobs.get(job).map(|job| job.created.after(job.delay)),
            None => self.jobs.get(job).map(|job| job.created),
        }
    }
}
