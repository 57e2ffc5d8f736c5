//! Decides when an upgraded cluster raises its feature level.
//!
//! A higher level rules out a downgrade, so the cluster keeps its level after all members run a new
//! version. The level rises when a command needs it, when an operator finishes the upgrade, or when
//! all members have supported it for a day.
//!
//! A node passes its request to the leader in its reports, and the leader's `reconcile` task
//! proposes the new level. See design 13.1.

pub(crate) mod progress;
pub(crate) mod tracker;

use std::sync::Arc;

use tokio::time::timeout;

use self::progress::upgrade_status;
use crate::{AdminError, ClusterContext, ClusterHandle, timeouts::CHANGE_TIMEOUT};

impl ClusterHandle {
    /// Asks the leader to raise the feature level to `level`, and waits until this node has applied
    /// that. Returns at once if it already has. Call this before submitting a command that needs
    /// the level ([`Command::level`](trellis_queue::Command::level)).
    ///
    /// # Errors
    ///
    /// Fails if the level has not risen within `CHANGE_TIMEOUT`. The error names any members that
    /// are behind.
    pub async fn require_level(&self, level: u32) -> Result<(), AdminError> {
        let context: &Arc<ClusterContext> = &self.0;
        let mut cluster_level = context.watch_level();
        if *cluster_level.borrow() >= level {
            return Ok(());
        }
        context.upgrade.request_level(level, CHANGE_TIMEOUT);
        let raised = cluster_level.wait_for(|cluster_level| *cluster_level >= level);
        if let Ok(Ok(_)) = timeout(CHANGE_TIMEOUT, raised).await {
            return Ok(());
        }
        Err(match upgrade_status(context) {
            Some(status) if !status.behind.is_empty() => unfinished_error(&status.behind),
            _ => AdminError::retryable(format!(
                "timed out raising the feature level to {level}; check in `trellis status` that the cluster has \
                 a leader and that no member is joining"
            )),
        })
    }

    /// Raises the feature level to the highest that the members support. After that, none of them
    /// can be downgraded.
    ///
    /// # Errors
    ///
    /// Fails if a member still runs an older version, or the level cannot be raised in time.
    pub async fn finish_upgrade(&self) -> Result<String, AdminError> {
        let context = &self.0;
        if !context.has_log() {
            return Err(AdminError::retryable(
                "this node is not part of a cluster yet",
            ));
        }
        let Some(status) = upgrade_status(context) else {
            let level = *context.watch_level().borrow();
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
    AdminError::permanent(format!(
        "the upgrade is not finished: {} must run the new version first",
        behind.join(", ")
    ))
}
