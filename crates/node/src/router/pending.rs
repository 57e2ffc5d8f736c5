//! The state of a request that waits for several groups, or for the confirmation of a reservation.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use trellis_types::GroupId;

use super::JobAvailability;
use crate::SessionReply;

/// The range of the pause after repeated misses. It doubles with each of them.
const PAUSE_MIN: Duration = Duration::from_millis(10);
const PAUSE_MAX: Duration = Duration::from_millis(250);

/// A miss counts as repeated if it comes this soon after the previous pause.
const REPEATED_MISS_WITHIN: Duration = Duration::from_secs(1);

pub(super) struct MultiGroupReserve {
    pub(super) phase: ReservePhase,
    /// The result of each group that is involved, or `None` while it is missing.
    pub(super) results: BTreeMap<GroupId, Option<JobAvailability>>,
    /// The results of this poll and of earlier ones are too old.
    pub(super) outdated_poll: u64,
    /// When the router saw that the reserve may no longer wait for a job.
    pub(super) expired_at: Option<Instant>,
    /// The length and the end of the latest pause, during which no group is polled.
    pub(super) pause: Option<(Duration, Instant)>,
    /// When the reply is due because a draining node has refused the reserve. A pause that begins
    /// earlier ends by then.
    pub(super) refusal_due_at: Option<Instant>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ReservePhase {
    Polling,
    /// A reserve has been sent to this group, and its reply is pending.
    Reserving(GroupId),
    /// No group had a job, and each that responded has a long poll. All are polled again at this
    /// time, in case a notification is lost.
    Waiting(Instant),
}

impl MultiGroupReserve {
    pub(super) fn is_waiting(&self) -> bool {
        matches!(self.phase, ReservePhase::Waiting(_))
    }

    pub(super) fn is_reserving(&self) -> bool {
        matches!(self.phase, ReservePhase::Reserving(_))
    }

    pub(super) fn is_paused(&self, now: Instant) -> bool {
        self.pause.is_some_and(|(_, end)| now < end)
    }

    /// Returns when the reserve will have waited too long for a group, if it has expired.
    pub(super) fn fails_at(&self, group_timeout: Duration) -> Option<Instant> {
        Some(self.expired_at? + group_timeout)
    }

    /// Returns the times at which the reserve can take its next step without any event.
    pub(super) fn deadlines(&self, group_timeout: Duration) -> [Option<Instant>; 2] {
        let end_of_phase = match self.phase {
            ReservePhase::Waiting(until) => Some(until),
            ReservePhase::Polling | ReservePhase::Reserving(_) => self.fails_at(group_timeout),
        };
        [end_of_phase, self.pause.map(|(_, end)| end)]
    }

    pub(super) fn missing(&self) -> impl Iterator<Item = GroupId> {
        let results = self.results.iter();
        results.filter_map(|(group, result)| result.is_none().then_some(*group))
    }

    pub(super) fn responses(&self) -> impl Iterator<Item = (GroupId, JobAvailability)> {
        let results = self.results.iter();
        results.filter_map(|(group, result)| Some((*group, (*result)?)))
    }

    /// Replaces the result of `group`, if that is involved.
    pub(super) fn set_result(&mut self, group: GroupId, result: Option<JobAvailability>) {
        self.results.entry(group).and_modify(|old| *old = result);
    }

    /// Discards all results, so that every group is polled again.
    pub(super) fn start_round(&mut self) {
        self.results.values_mut().for_each(|result| *result = None);
        if self.is_waiting() {
            self.phase = ReservePhase::Polling;
        }
    }

    /// Records a poll, notification or attempt that has led nowhere. One miss is a lost race with
    /// another worker. A series means that the group keeps offering what it does not give.
    pub(super) fn record_miss(&mut self, now: Instant) {
        let length = match self.pause {
            Some((length, end)) if now < end + REPEATED_MISS_WITHIN => {
                (length * 2).clamp(PAUSE_MIN, PAUSE_MAX)
            }
            _ => Duration::ZERO,
        };
        let end = match self.refusal_due_at {
            Some(due_at) if now < due_at => due_at.min(now + length),
            _ => now + length,
        };
        self.pause = Some((length, end));
    }
}

/// A job from another group that has not been delivered to the client yet.
pub(super) struct Confirmation {
    pub(super) group: GroupId,
    pub(super) reply: SessionReply,
    /// The number of the pending poll, or `None` between polls.
    pub(super) poll_number: Option<u64>,
    pub(super) next_poll: Instant,
}
