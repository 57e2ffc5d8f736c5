//! Tracks requests for a higher feature level, and how long all members have supported it.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use trellis_consensus::time;
use trellis_queue::SERVING_LEVEL;

use super::shared_check::SharedCheck;

/// How long all members must support a higher level before it is raised automatically. This leaves
/// time to find a problem and downgrade.
pub(super) const AUTO_FINISH_DELAY: Duration = Duration::from_secs(24 * 60 * 60);

/// A node's state for raising the feature level. It is kept only in memory; after a restart, the
/// leader's responses restore the elapsed time.
#[derive(Debug, Default)]
pub(crate) struct UpgradeTracker {
    /// The levels that callers on this node have requested. Each has its own expiry, because
    /// raising the level cannot be undone and must not follow from a request that has already
    /// failed.
    requests: Mutex<BTreeMap<u32, Instant>>,
    /// The level above the cluster's that all members support, and since when they have.
    supported: Mutex<Option<(u32, Instant)>>,
    /// The check that all members are running, which precedes each request.
    pub(super) presence: SharedCheck,
}

impl UpgradeTracker {
    pub(super) fn request_level(&self, level: u32, timeout: Duration) {
        let until = time::now() + timeout;
        let mut requests = self.requests.lock();
        let expiry = requests.entry(level).or_insert(until);
        *expiry = until.max(*expiry);
    }

    /// The highest level that a caller on this node is waiting for, and at least [`SERVING_LEVEL`].
    ///
    /// A leader of the previous release grants this request too. That release supports the level,
    /// so it rises at the first node of a rolling upgrade, and a rollback remains possible.
    pub(crate) fn requested_level(&self) -> u32 {
        let requests = self.requests.lock();
        let highest = requests.iter().rfind(|(_, until)| **until > time::now());
        highest.map_or(SERVING_LEVEL, |(level, _)| SERVING_LEVEL.max(*level))
    }

    /// Records that `common` is the highest level that all members support. `None` means that a
    /// member has not reported, and changes nothing.
    pub(crate) fn update(&self, common: Option<u32>, cluster_level: u32) {
        let Some(common) = common else { return };
        let mut supported = self.supported.lock();
        if common <= cluster_level {
            *supported = None;
        } else if supported.is_none_or(|(level, _)| level != common) {
            *supported = Some((common, time::now()));
        }
    }

    /// Takes over the leader's earlier start time, if this node also sees that all members support
    /// `level`. The leader has seen that for `age`.
    pub(crate) fn on_leader_report(&self, level: u32, age: Duration) {
        let leader_start = time::now().checked_sub(age);
        if let (Some((own_level, since)), Some(leader_start)) =
            (&mut *self.supported.lock(), leader_start)
            && *own_level == level
        {
            *since = leader_start.min(*since);
        }
    }

    /// The level above the cluster's that all members support, and for how long they have.
    pub(crate) fn supported(&self) -> Option<(u32, Duration)> {
        let (level, since) = (*self.supported.lock())?;
        Some((level, time::since(since)))
    }

    /// The level that all members have supported for [`AUTO_FINISH_DELAY`], or 0 if there is none.
    pub(crate) fn auto_finish_level(&self) -> u32 {
        self.supported()
            .filter(|(_, age)| *age >= AUTO_FINISH_DELAY)
            .map_or(0, |(level, _)| level)
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;
    use crate::timeouts::CHANGE_TIMEOUT;

    const HOUR: Duration = Duration::from_secs(3_600);
    const NEXT: u32 = SERVING_LEVEL + 1;

    #[tokio::test(start_paused = true)]
    async fn a_level_is_due_when_all_have_supported_it_for_a_day() {
        let upgrade = UpgradeTracker::default();
        upgrade.update(Some(1), 1);
        assert_eq!(upgrade.supported(), None);
        upgrade.update(Some(2), 1);
        advance(23 * HOUR).await;
        // A newly elected leader does not have all reports yet, which must not restart the delay.
        upgrade.update(None, 1);
        upgrade.update(Some(2), 1);
        assert_eq!(
            (upgrade.auto_finish_level(), upgrade.supported()),
            (0, Some((2, 23 * HOUR)))
        );
        advance(HOUR).await;
        assert_eq!(upgrade.auto_finish_level(), 2);
    }

    #[tokio::test(start_paused = true)]
    async fn a_downgrade_restarts_the_delay() {
        let upgrade = UpgradeTracker::default();
        upgrade.update(Some(2), 1);
        advance(23 * HOUR).await;
        upgrade.update(Some(1), 1);
        upgrade.update(Some(2), 1);
        advance(23 * HOUR).await;
        assert_eq!(upgrade.auto_finish_level(), 0);
    }

    #[tokio::test(start_paused = true)]
    async fn a_restarted_node_learns_the_elapsed_time_from_the_leader() {
        advance(48 * HOUR).await;
        let upgrade = UpgradeTracker::default();
        upgrade.on_leader_report(2, 20 * HOUR);
        assert_eq!(
            upgrade.supported(),
            None,
            "this node has not seen that all members support the level"
        );
        upgrade.update(Some(2), 1);
        upgrade.on_leader_report(2, 20 * HOUR);
        upgrade.on_leader_report(2, HOUR);
        assert_eq!(upgrade.supported(), Some((2, 20 * HOUR)));
    }

    #[tokio::test(start_paused = true)]
    async fn a_level_request_expires_after_its_timeout() {
        let upgrade = UpgradeTracker::default();
        upgrade.request_level(NEXT, CHANGE_TIMEOUT);
        assert_eq!(upgrade.requested_level(), NEXT);
        advance(CHANGE_TIMEOUT).await;
        assert_eq!(upgrade.requested_level(), SERVING_LEVEL);
    }

    #[tokio::test(start_paused = true)]
    async fn a_request_neither_extends_nor_revives_one_for_a_higher_level() {
        let upgrade = UpgradeTracker::default();
        upgrade.request_level(NEXT + 1, 2 * HOUR);
        advance(HOUR).await;
        upgrade.request_level(NEXT, 2 * HOUR);
        assert_eq!(upgrade.requested_level(), NEXT + 1);
        advance(HOUR).await;
        assert_eq!(upgrade.requested_level(), NEXT);
        upgrade.request_level(NEXT, 2 * HOUR);
        assert_eq!(upgrade.requested_level(), NEXT);
    }
}
