//! Remembers for how long this node has been unable to reach each other group.
//!
//! A group is *down* once all checks have failed for the commit timeout. By then, a command that
//! had waited for it would have been refused too. With the default timeouts, an election is
//! shorter, so it does not make a group count as down.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use trellis_api::admin::UnreachableGroup;
use trellis_types::GroupId;

#[derive(Default)]
pub(super) struct Outages(Mutex<BTreeMap<GroupId, Outage>>);

/// Why a check of a group has failed.
#[derive(Clone)]
pub(super) struct CheckFailure {
    pub(super) reason: String,
    /// Whether a restored copy of the group has responded, which `group replace` has not accepted.
    pub(super) is_other_copy: bool,
}

struct Outage {
    /// When the first of the failed checks began, or the group last replied to a client's request.
    since: Instant,
    is_down: bool,
    /// Whether the group has been down at any time since its last successful check.
    has_been_down: bool,
    failure: CheckFailure,
}

impl Outages {
    /// Records a check that began at `started_at` and has failed at `now`. Returns whether the
    /// group counts as down for the first time since its last successful check.
    pub(super) fn on_failed_check(
        &self,
        group: GroupId,
        failure: CheckFailure,
        started_at: Instant,
        now: Instant,
        commit_timeout: Duration,
    ) -> bool {
        let mut outages = self.0.lock();
        let previous = outages.get(&group);
        let was_down = previous.is_some_and(|outage| outage.has_been_down);
        // One check is never enough, because this process may have been paused during it.
        let is_down = previous.is_some_and(|outage| now >= outage.since + commit_timeout);
        let outage = Outage {
            since: previous.map_or(started_at, |outage| outage.since),
            is_down,
            has_been_down: was_down || is_down,
            failure,
        };
        outages.insert(group, outage);
        is_down && !was_down
    }

    /// Records a successful check. Returns whether the group has been down since the previous one.
    pub(super) fn on_successful_check(&self, group: GroupId) -> bool {
        let outage = self.0.lock().remove(&group);
        outage.is_some_and(|outage| outage.has_been_down)
    }

    /// Records that `group` has replied to a client's request. Checks can time out behind large
    /// requests that still succeed.
    pub(super) fn on_reply(&self, group: GroupId, now: Instant) {
        if let Some(outage) = self.0.lock().get_mut(&group)
            && !outage.failure.is_other_copy
        {
            outage.since = now;
            outage.is_down = false;
        }
    }

    pub(super) fn retain(&self, keep: impl Fn(GroupId) -> bool) {
        self.0.lock().retain(|group, _| keep(*group));
    }

    pub(super) fn is_down(&self, group: GroupId) -> bool {
        let outages = self.0.lock();
        outages.get(&group).is_some_and(|outage| outage.is_down)
    }

    pub(super) fn down_groups(&self) -> BTreeSet<GroupId> {
        let outages = self.0.lock();
        let down = outages.iter().filter(|(_, outage)| outage.is_down);
        down.map(|(group, _)| *group).collect()
    }

    /// Describes the groups whose latest check has failed, whether or not they are down yet.
    pub(super) fn reports(&self) -> Vec<UnreachableGroup> {
        let outages = self.0.lock();
        let reports = outages.iter().map(|(group, outage)| UnreachableGroup {
            group: *group,
            reason: outage.failure.reason.clone(),
        });
        reports.collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GROUP: GroupId = GroupId(1);

    /// Times are in seconds, and the commit timeout is 5 s.
    struct Checks {
        outages: Outages,
        start: Instant,
        is_other_copy: bool,
        /// How often the group was reported as down.
        warnings: usize,
    }

    impl Checks {
        fn new(is_other_copy: bool) -> Self {
            Self {
                outages: Outages::default(),
                start: Instant::now(),
                is_other_copy,
                warnings: 0,
            }
        }

        fn at(&self, second: u64) -> Instant {
            self.start + Duration::from_secs(second)
        }

        fn is_down_after_failure(&mut self, from: u64, to: u64) -> bool {
            let failure = CheckFailure {
                reason: String::new(),
                is_other_copy: self.is_other_copy,
            };
            let limit = Duration::from_secs(5);
            let outages = &self.outages;
            if outages.on_failed_check(GROUP, failure, self.at(from), self.at(to), limit) {
                self.warnings += 1;
            }
            outages.is_down(GROUP)
        }
    }

    #[test]
    fn a_group_is_down_only_after_a_commit_timeout_without_any_sign_of_life() {
        let mut checks = Checks::new(false);
        assert!(!checks.is_down_after_failure(0, 2));
        assert!(!checks.is_down_after_failure(2, 4));
        assert!(checks.is_down_after_failure(4, 6));

        checks.outages.on_reply(GROUP, checks.at(7));
        assert!(!checks.is_down_after_failure(8, 10));
        assert!(checks.is_down_after_failure(10, 12));
        assert_eq!(checks.warnings, 1);

        checks.outages.on_reply(GROUP, checks.at(13));
        assert!(checks.outages.on_successful_check(GROUP));
        assert!(checks.outages.reports().is_empty());
        assert!(
            !checks.is_down_after_failure(20, 80),
            "this node was paused"
        );
    }

    #[test]
    fn the_replies_of_a_copy_that_was_not_accepted_are_no_sign_of_life() {
        let mut checks = Checks::new(true);
        assert!(!checks.is_down_after_failure(0, 0));
        checks.outages.on_reply(GROUP, checks.at(4));
        assert!(checks.is_down_after_failure(5, 5));
    }
}
