//! When the retention period of a message starts, and how it is enforced below feature level 4: by sampling.
//! `expiry` enforces it from that level.

use trellis_types::{
    JobId, Seconds, Timestamp, TubeName,
    seeded::{Bug, planted},
};

use super::{
    super::{Machine, digest::Hash, jobs::Place, tube::Tube},
    settle::Departure,
};
use crate::{
    DiscardReason, Key, Outcome, TubeId,
    managed::{Arrival, LaneId},
};

/// How many priorities, and how many keys, of a queue are looked at for its oldest message.
const LOOKED_AT: usize = 64;

/// How often a queue with more keys is looked at while a message gets too old.
const LOOKS: u64 = 64;

impl Machine {
    /// Sees to it that a queue with a bound for the age of its messages looks at them some time.
    pub(in super::super) fn look_at_age(&mut self, tube: TubeId) {
        let Some(managed) = self.managed(tube).filter(|_| !self.at_level_4()) else {
            return;
        };
        let at = managed.counters.retain_at;
        match managed.queue.policy.retention {
            None if at != Timestamp(0) => self.set_look(tube, Timestamp(0)),
            Some(retention) => {
                let next = self.meta.now.after(retention);
                // A shorter bound than before has to be looked at earlier.
                if at == Timestamp(0) || next < at {
                    self.set_look(tube, next);
                }
            }
            None => {}
        }
    }

    /// Drops the oldest message if it is too old, and sees when the next one will be. Never one that is
    /// held, and never too early; one behind a younger one of its priority or its key may be late, and so may one of
    /// very many keys.
    pub(in super::super) fn retain(&mut self, tube: TubeId, out: &mut Outcome) {
        if self
            .managed(tube)
            .is_some_and(|managed| managed.queue.deleting)
        {
            self.continue_deletion(tube, out);
            return;
        }
        let retention = self
            .managed(tube)
            .and_then(|managed| managed.queue.policy.retention);
        let Some(retention) = retention.filter(|_| !self.at_level_4()) else {
            self.set_look(tube, Timestamp(0));
            return;
        };
        let retention = match planted(Bug::ExpiresEarly) {
            true => Seconds(retention.0 / 2),
            false => retention,
        };
        if let Some((since, oldest)) = self.oldest(tube)
            && since.after(retention) <= self.meta.now
        {
            self.report_discard(oldest, DiscardReason::Expired, out);
            self.depart(oldest, Departure::Expired);
            self.show_lanes();
        }
        let next = match self.oldest(tube) {
            // Other keys than these may have older ones.
            Some((since, _)) if self.has_many_keys(tube) => {
                let soon = self.meta.now.after_ms(retention.as_ms() / LOOKS);
                since.after(retention).min(soon).max(self.meta.now)
            }
            Some((since, _)) => since.after(retention).max(self.meta.now),
            // All that there is is held or delayed.
            None if self.tubes.get(tube).is_some_and(|tube| tube.has_jobs()) => {
                self.meta.now.after(retention)
            }
            None => Timestamp(0),
        };
        self.set_look(tube, next);
    }

    pub(super) fn forget_age(&mut self, tube: TubeId) {
        self.set_look(tube, Timestamp(0));
    }

    pub(super) fn set_look(&mut self, tube: TubeId, at: Timestamp) {
        let Some(before) = self.managed(tube).map(|managed| managed.counters.retain_at) else {
            return;
        };
        if before == at {
            return;
        }
        self.touch(Key::Counters(tube));
        self.due.retains.remove(&(before, tube));
        if let Some(managed) = self.managed_mut(tube) {
            managed.counters.retain_at = at;
        }
        if at != Timestamp(0) {
            self.due.retains.insert((at, tube));
        }
    }

    fn has_many_keys(&self, tube: TubeId) -> bool {
        let managed = self.managed(tube);
        managed.is_some_and(|managed| managed.keys.len() > LOOKED_AT)
    }

    /// The oldest of those messages that are first of their priority or of their key, and of the first buried one;
    /// with the moment since which it is here.
    pub(super) fn oldest(&self, tube: TubeId) -> Option<(Timestamp, JobId)> {
        let tube = self.tubes.get(tube)?;
        let buried = tube.buried.first_key_value().map(|(_, job)| *job);
        tube.firsts()
            .take(LOOKED_AT)
            .chain(buried)
            .chain(self.first_of_some_keys(tube))
            .filter_map(|job| Some((self.here_since(job)?, job)))
            .min()
    }

    /// The first ready message of some keys, also of those that are busy and show none. Of very many each moment
    /// has others.
    pub(in super::super) fn first_of_some_keys<'a>(
        &'a self,
        tube: &'a Tube,
    ) -> impl Iterator<Item = JobId> + 'a {
        let keyed = tube.managed.as_ref().map(|managed| &managed.keyed);
        let ends = keyed.and_then(|keyed| Some((keyed.first()?.0.0, keyed.last()?.0.0)));
        let (first, last) = ends.unwrap_or_default();
        let mut hash = Hash::of_kind(self.meta.now.0);
        hash.word(first);
        let spread = last.saturating_sub(first).saturating_add(1);
        let begin = first.saturating_add(hash.end().checked_rem(spread).unwrap_or_default());
        let of = move |from: u64, to: u64| {
            let mut next = from;
            std::iter::from_fn(move || {
                let (lane, place) = keyed?.range((LaneId(next), Place::FIRST)..).next()?;
                next = lane.0.saturating_add(1);
                (lane.0 < to).then_some(place.job)
            })
        };
        of(begin, u64::MAX).chain(of(first, begin)).take(LOOKED_AT)
    }

    /// How many messages of a queue or tube have waited for at least `retention` at `now`. Reads all of them.
    pub fn expiring(&self, name: &TubeName, retention: Seconds, now: Timestamp) -> u64 {
        let Some(tube) = self.tube_named(name) else {
            return 0;
        };
        let expiring = self
            .waiting_since(tube)
            .filter(|(since, _)| self.meta.retention_end(*since, retention) <= now);
        u64::try_from(expiring.count()).unwrap_or(u64::MAX)
    }

    /// All messages of a tube that are not in flight, each with the start of its retention period.
    pub(super) fn waiting_since<'a>(
        &'a self,
        tube: &'a Tube,
    ) -> impl Iterator<Item = (Timestamp, JobId)> + 'a {
        let unkeyed = tube.ready.iter().map(|place| place.job);
        let unkeyed = unkeyed.filter(|job| !tube.shares_turn() && self.lane_of(*job).is_none());
        let keyed = tube.managed.iter().flat_map(|managed| &managed.keyed);
        unkeyed
            .chain(keyed.map(|(_, place)| place.job))
            .chain(tube.delayed.iter().map(|(_, job)| *job))
            .chain(tube.buried.values().copied())
            .filter_map(|job| Some((self.here_since(job)?, job)))
    }

    /// Records the start of a message's retention period, now at the latest, before its delay is cut short or
    /// overwritten. Other messages need no row for it.
    pub(in super::super) fn pin_retention_start(&mut self, job: JobId) {
        if !self.at_level_3() || self.queue_of(job).is_none() {
            return;
        }
        let at = self.here_since(job).unwrap_or_default().min(self.meta.now);
        let arrival = &mut self.attributes_mut(job).arrival;
        arrival.get_or_insert(Arrival { at, sequence: 0 }).at = at;
    }

    /// The start of a message's retention period: when it first became due in its queue.
    pub(super) fn here_since(&self, job: JobId) -> Option<Timestamp> {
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
