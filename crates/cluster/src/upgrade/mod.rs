//! Decides when an upgraded cluster raises its feature level.
//!
//! A higher level rules out a downgrade, so the cluster keeps its level after all members run a new
//! version. The level rises when a command needs it, when an operator finishes the upgrade, or when
//! all members have supported it for a day. A cluster below the [serving level](serving) rises to
//! it unasked. In each case, all members must be running.
//!
//! A node passes its request to the leader in its reports, and the leader's `reconcile` task
//! proposes the new level. See design 13.1.

pub(crate) mod presence;
pub(crate) mod progress;
pub(crate) mod serving;
mod shared_check;
pub(crate) mod tracker;

use std::sync::Arc;

use tokio::time::timeout;

use self::{presence::check_all_running, progress::upgrade_status};
use crate::{AdminError, ClusterContext, ClusterHandle, timeouts::CHANGE_TIMEOUT};

impl ClusterHandle {
    /// Asks the leader to raise the feature level to `level`, and waits until this node has applied
    /// that. Returns at once if it already has. Call this before submitting a command that needs a
    /// level above the [serving level](serving).
    ///
    /// # Errors
    ///
    /// Fails if a member is not running, or the level has not risen within `CHANGE_TIMEOUT`. The
    /// error names the members that are down or behind.
    pub async fn require_level(&self, level: u32) -> Result<(), AdminError> {
        let context: &Arc<ClusterContext> = &self.0;
        let mut cluster_level = context.watch_level();
        if *cluster_level.borrow() >= level {
            return Ok(());
        }
        // The leader checks this too. But a refused request must not reach it, or the level would
        // rise as soon as the member returns.
        let running = self.require_all_running().await;
        if *cluster_level.borrow() >= level {
            return Ok(());
        }
        running?;
        context.upgrade.request_level(level, CHANGE_TIMEOUT);
        let raised = cluster_level.wait_for(|cluster_level| *cluster_level >= level);
        if let Ok(Ok(_)) = timeout(CHANGE_TIMEOUT, raised).await {
            return Ok(());
        }
        self.require_all_running().await?;
        Err(match upgrade_status(context) {
            Some(status) if !status.behind.is_empty() => self.behind_error(&status.behind),
            _ => AdminError::retryable(format!(
                "timed out raising the feature level to {level}; check in `trellis status` that {} has a leader, \
                 that all members are present and that none is joining",
                self.subject()
            )),
        })
    }

    /// Raises the feature level to the highest that the members support. After that, none of them
    /// can be downgraded.
    ///
    /// # Errors
    ///
    /// Fails if a member is down or runs an older version, or the level cannot be raised in time.
    pub async fn finish_upgrade(&self) -> Result<String, AdminError> {
        let context = &self.0;
        if !context.has_log() {
            return Err(AdminError::retryable(
                "this node is not part of a cluster yet",
            ));
        }
        let subject = self.subject();
        if upgrade_status(context).is_some_and(|status| !status.behind.is_empty()) {
            // A member may only seem to be behind because its report is missing. This waits for it.
            self.require_all_running().await?;
        }
        let Some(status) = upgrade_status(context) else {
            let level = *context.watch_level().borrow();
            return Ok(format!(
                "nothing to finish: {subject} is at feature level {level}, the highest that its members support"
            ));
        };
        if !status.behind.is_empty() {
            return Err(self.behind_error(&status.behind));
        }
        self.require_level(status.level).await?;
        Ok(format!(
            "the upgrade is finished: {subject} is at feature level {}",
            status.level
        ))
    }

    async fn require_all_running(&self) -> Result<(), AdminError> {
        let context = &self.0;
        let is_new_cluster = *context.watch_level().borrow() == 0;
        if is_new_cluster {
            return Ok(());
        }
        context
            .upgrade
            .presence
            .run(check_all_running(context))
            .await
            .map_err(|obstacles| AdminError {
                // Without a leader, the level may have risen without this node's knowledge.
                retryable: context.active_leader().is_none(),
                ..self.unfinished_error(&obstacles)
            })
    }

    fn behind_error(&self, behind: &[String]) -> AdminError {
        self.unfinished_error(&format!(
            "{} must run the new version first",
            behind.join(", ")
        ))
    }

    fn unfinished_error(&self, cause: &str) -> AdminError {
        AdminError::permanent(format!(
            "the upgrade of {} is not finished: {cause}",
            self.subject()
        ))
    }

    /// Names what this node's feature level applies to. Each shard has its own.
    fn subject(&self) -> String {
        let shard = self.with_machine(|machine| machine.routing().map(|_| machine.group()));
        match shard.flatten() {
            Some(shard) => format!("shard {shard}"),
            None => "the cluster".to_owned(),
        }
    }
}
