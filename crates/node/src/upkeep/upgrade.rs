//! Decides when an upgraded cluster raises its feature level.
//!
//! A higher level rules out a downgrade, so the cluster keeps its level after all members run a new version. The level
//! rises when a command needs it, when an operator finishes the upgrade, or when all members have supported it for a
//! day.
//!
//! A node passes its request to the leader in its reports, and the leader's `reconcile` task proposes the new level.
//! See design 13.1.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use serde::Serialize;
use tokio::time::timeout;
use trellis_queue::FEATURE_LEVEL;

use crate::ClusterHandle;
use crate::membership::{AdminError, ClusterContext, admin::CHANGE_TIMEOUT};

/// How long all members must support a higher level before it is raised automatically. This leaves time to find a
/// problem and downgrade.
const AUTO_FINISH_DELAY: Duration = Duration::from_secs(24 * 60 * 60);

/// A node's state for raising the feature level. It is kept only in memory; after a restart, the leader's responses
/// restore the elapsed time.
#[derive(Debug, Default)]
pub(crate) struct UpgradeTracker {
    /// The level that a caller on this node has requested, and when the request expires.
    request: Mutex<Option<(u32, Instant)>>,
    /// The level above the cluster's that all members support, and since when they have.
    supported: Mutex<Option<(u32, Instant)>>,
}

impl UpgradeTracker {
    fn request_level(&self, level: u32, timeout: Duration) {
        let until = crate::now() + timeout;
        let mut request = self.request.lock();
        let (previous_level, previous_until) = request.unwrap_or((level, until));
        *request = Some((level.max(previous_level), until.max(previous_until)));
    }

    /// The level that a caller on this node is waiting for, or 0 if no request is current.
    pub(crate) fn requested_level(&self) -> u32 {
        let request = *self.request.lock();
        request
            .filter(|(_, until)| *until > crate::now())
            .map_or(0, |(level, _)| level)
    }

    /// Records that `common` is the highest level that all members support. `None` means that a member has not
    /// reported, and changes nothing.
    pub(crate) fn update(&self, common: Option<u32>, cluster_level: u32) {
        let Some(common) = common else { return };
        let mut supported = self.supported.lock();
        if common <= cluster_level {
            *supported = None;
        } else if supported.is_none_or(|(level, _)| level != common) {
            *supported = Some((common, crate::now()));
        }
    }

    /// Takes over the leader's earlier start time, if this node also sees that all members support `level`. The leader
    /// has seen that for `age`.
    pub(crate) fn on_leader_report(&self, level: u32, age: Duration) {
        let leader_start = crate::now().checked_sub(age);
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
        Some((level, crate::since(since)))
    }

    /// The level that all members have supported for [`AUTO_FINISH_DELAY`], or 0 if there is none.
    pub(crate) fn auto_finish_level(&self) -> u32 {
        self.supported()
            .filter(|(_, age)| *age >= AUTO_FINISH_DELAY)
            .map_or(0, |(level, _)| level)
    }
}

/// The progress of an upgrade, as this node sees it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct UpgradeStatus {
    /// The highest feature level that any member supports.
    pub level: u32,
    /// The members that do not support that level, or have not reported.
    pub behind: Vec<String>,
    /// The seconds until the level rises automatically, or `None` while a member is behind.
    pub rises_in_s: Option<u64>,
}

/// Returns `None` if no member supports a higher level than the cluster's, or the cluster has no level yet.
pub(crate) fn status(context: &ClusterContext) -> Option<UpgradeStatus> {
    let cluster_level = *context.applied_info.watch_level().borrow();
    let levels = member_levels(context);
    let newest = levels.iter().filter_map(|(_, level)| *level).max()?;
    if cluster_level == 0 || newest <= cluster_level {
        return None;
    }
    let behind = levels.into_iter();
    let behind = behind.filter(|(_, level)| level.is_none_or(|level| level < newest));
    let supported = context.upgrade.supported();
    Some(UpgradeStatus {
        level: newest,
        behind: behind.map(|(member, _)| member).collect(),
        rises_in_s: supported
            .filter(|(level, _)| *level == newest)
            .map(|(_, age)| AUTO_FINISH_DELAY.saturating_sub(age).as_secs()),
    })
}

/// Returns a label for each member, and the highest level that it supports if that is known.
fn member_levels(context: &ClusterContext) -> Vec<(String, Option<u32>)> {
    let members = context.membership().members.into_values();
    let levels_by_member = members.map(|member| {
        if member.id == context.id() {
            return (member.name, Some(FEATURE_LEVEL));
        }
        match context.member_table.get(member.id) {
            Some((report, _)) if report.level > 0 => (
                format!("{} ({})", member.name, report.version),
                Some(report.level),
            ),
            _ => (format!("{} (no contact yet)", member.name), None),
        }
    });
    levels_by_member.collect()
}

/// Updates the record of how long all members have supported a higher level.
pub(crate) fn track_supported_level(context: &ClusterContext) {
    let levels = member_levels(context).into_iter().map(|(_, level)| level);
    let common = levels.collect::<Option<Vec<u32>>>();
    let common = common.and_then(|levels| levels.into_iter().min());
    let cluster_level = *context.applied_info.watch_level().borrow();
    context.upgrade.update(common, cluster_level);
}

impl ClusterHandle {
    /// Asks the leader to raise the feature level to `level`, and waits until this node has applied that. Returns at
    /// once if it already has. Call this before submitting a command that needs the level
    /// ([`Command::level`](trellis_queue::Command::level)).
    ///
    /// # Errors
    ///
    /// Fails if the level has not risen within `CHANGE_TIMEOUT`. The error names any members that are behind.
    pub async fn require_level(&self, level: u32) -> Result<(), AdminError> {
        let context: &Arc<ClusterContext> = &self.0;
        let mut cluster_level = context.applied_info.watch_level();
        if *cluster_level.borrow() >= level {
            return Ok(());
        }
        context.upgrade.request_level(level, CHANGE_TIMEOUT);
        let raised = cluster_level.wait_for(|cluster_level| *cluster_level >= level);
        if let Ok(Ok(_)) = timeout(CHANGE_TIMEOUT, raised).await {
            return Ok(());
        }
        Err(match status(context) {
            Some(status) if !status.behind.is_empty() => unfinished_error(&status.behind),
            _ => AdminError {
                reason: format!(
                    "timed out raising the feature level to {level}; check in `trellis status` that the cluster has \
                     a leader and that no member is joining"
                ),
                retryable: true,
            },
        })
    }

    /// Raises the feature level to the highest that the members support. After that, none of them can be downgraded.
    ///
    /// # Errors
    ///
    /// Fails if a member still runs an older version, or the level cannot be raised in time.
    pub async fn finish_upgrade(&self) -> Result<String, AdminError> {
        let context = &self.0;
        if !context.has_log() {
            return Err(AdminError {
                reason: "this node is not part of a cluster yet".to_owned(),
                retryable: true,
            });
        }
        let Some(status) = status(context) else {
            let level = *context.applied_info.watch_level().borrow();
            return Ok(format!(
                "nothing to finish: the cluster is at feature level {level}, the highest that its members support"
            ));
        };
        if !status.behind.is_empty() {
            return Err(unfinished_error(&status.behind));
        }
        self.require_level(status.level).await?;
        Ok(format!(
            "the upgrade is finished: the cluster is at feature level {}",
            status.level
        ))
    }
}

fn unfinished_error(behind: &[String]) -> AdminError {
    AdminError {
        reason: format!(
            "the upgrade is not finished: {} must run the new version first",
            behind.join(", ")
        ),
        retryable: false,
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    const HOUR: Duration = Duration::from_secs(3_600);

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
        upgrade.request_level(2, CHANGE_TIMEOUT);
        assert_eq!(upgrade.requested_level(), 2);
        advance(CHANGE_TIMEOUT).await;
        assert_eq!(upgrade.requested_level(), 0);
    }
}
