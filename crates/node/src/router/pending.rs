//! The state of a request that waits for several groups, or for the confirmation of a reservation.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::{Duration, Instant},
};

use trellis_types::GroupId;

use super::JobAvailability;
use crate::SessionReply;

/// A group that has not responded within this time no longer delays the others.
pub(super) const POLL_TIMEOUT: Duration = Duration::from_secs(1);

pub(super) struct MultiGroupReserve {
    /// The number of the latest round of polls. Results of earlier rounds are ignored.
    pub(super) poll_number: u64,
    /// The deadline of the reserve, if it has one.
    pub(super) deadline: Option<Instant>,
    /// The result of each polled group, or `None` while it is outstanding.
    pub(super) results: BTreeMap<GroupId, Option<JobAvailability>>,
    /// The groups that are not responding, and since when. The reserve proceeds without waiting for
    /// them.
    pub(super) unresponsive_since: BTreeMap<GroupId, Instant>,
    /// The groups that the current round has not polled, because they were down when it started.
    pub(super) skipped: BTreeSet<GroupId>,
    /// When the current round of polls started.
    pub(super) polled_at: Instant,
    /// When to poll again if no notification arrives.
    pub(super) next_poll: Instant,
    pub(super) phase: ReservePhase,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ReservePhase {
    Polling,
    /// A reserve has been sent to one group, and its reply is pending.
    Reserving,
    /// No group had a job, and each has a long poll.
    Waiting,
}

impl MultiGroupReserve {
    pub(super) fn is_waiting(&self) -> bool {
        self.phase == ReservePhase::Waiting
    }

    pub(super) fn next_wakeup(&self, now: Instant, group_timeout: Duration) -> Option<Instant> {
        match self.phase {
            ReservePhase::Reserving => None,
            ReservePhase::Waiting => Some(
                self.deadline
                    .map_or(self.next_poll, |deadline| deadline.min(self.next_poll)),
            ),
            ReservePhase::Polling if now < self.polled_at + POLL_TIMEOUT => {
                Some(self.polled_at + POLL_TIMEOUT)
            }
            ReservePhase::Polling => self.give_up_at(group_timeout),
        }
    }

    pub(super) fn missing(&self) -> impl Iterator<Item = GroupId> + '_ {
        let results = self.results.iter();
        results.filter_map(|(group, result)| result.is_none().then_some(*group))
    }

    /// Returns when every group that has not responded will have exceeded the group timeout.
    pub(super) fn give_up_at(&self, group_timeout: Duration) -> Option<Instant> {
        let since = |group| {
            self.unresponsive_since
                .get(&group)
                .copied()
                .unwrap_or(self.polled_at)
        };
        self.missing()
            .map(|group| since(group) + group_timeout)
            .max()
    }
}

/// A reserved job that has not been delivered to the client yet.
pub(super) struct Confirmation {
    pub(super) group: GroupId,
    pub(super) reply: SessionReply,
    /// The number of the pending poll, or `None` between polls.
    pub(super) poll_number: Option<u64>,
    pub(super) retry_at: Option<Instant>,
}

impl Confirmation {
    pub(super) fn retry_at(&self) -> Option<Instant> {
        self.retry_at
    }
}
