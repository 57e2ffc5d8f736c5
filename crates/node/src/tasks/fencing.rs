//! The tasks that open this node's incarnations and enforce its timeouts.
//!
//! A node that loses contact with the leader *fences* itself: it closes all its sessions before the
//! node lease ends and the leader releases their reservations. It then increments its epoch on disk
//! and opens a new incarnation. See design 7.2, 7.6 and 9.

use std::{
    io,
    sync::Arc,
    time::{Duration, Instant},
};

use tracing::{info, warn};
use trellis_consensus::{blocking, fail_stop, time};
use trellis_types::{Epoch, IncarnationId};

use crate::{CloseReason, context::NodeContext, session::Phase};

/// How often timeouts are checked while batches or reads are pending.
pub(crate) const BUSY_CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// The longest interval between those checks while nothing is pending. A new command normally has
/// seconds until it times out.
const IDLE_CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// The check for fencing is scheduled this long after its deadline, so that the deadline has passed
/// when it runs.
const FENCE_SLACK: Duration = Duration::from_millis(10);

/// Increments the epoch and begins to open a new incarnation whenever the node has none: at startup
/// and after fencing. It does not do so while clients are blocked or the node is shutting down.
pub(crate) async fn open_incarnations(
    context: Arc<NodeContext>,
    next_epoch: Arc<dyn Fn() -> io::Result<Epoch> + Send + Sync>,
) {
    let mut phase = context.phase.subscribe();
    let mut block_reason = context.block_reason.subscribe();
    loop {
        let is_fenced = *phase.borrow_and_update() == Phase::Fenced;
        let may_serve = block_reason.borrow_and_update().is_none();
        if is_fenced && may_serve && !context.is_stopping() {
            let next_epoch = next_epoch.clone();
            let epoch = match blocking(move || next_epoch()).await {
                Ok(epoch) => epoch,
                Err(error) => {
                    fail_stop(format_args!("cannot increment the run counter: {error}"));
                    return;
                }
            };
            let incarnation = IncarnationId {
                node: context.node_id,
                epoch,
            };
            info!(origin = %incarnation, "opening an incarnation");
            context.with_sessions(|sessions| {
                if sessions.phase() == Phase::Fenced && context.block_reason.borrow().is_none() {
                    sessions.begin_opening(incarnation);
                }
            });
        }
        // The senders live as long as the context, so these errors are not expected.
        tokio::select! {
            changed = phase.changed() => if changed.is_err() { return },
            changed = block_reason.changed() => if changed.is_err() { return },
        }
    }
}

/// Fences the node when it has lost contact with the leader, and fails requests that have exceeded
/// `commit_timeout`. It also resumes throttled kicks and flushes the log of discarded messages.
pub(crate) async fn check_timeouts(context: Arc<NodeContext>) {
    let fence_after = context.settings.fence_after();
    // Even when idle, check often enough to notice a new command well before it times out.
    let idle_interval =
        (context.settings.commit_timeout / 2).clamp(BUSY_CHECK_INTERVAL, IDLE_CHECK_INTERVAL);
    let mut next_check = time::next_tick(BUSY_CHECK_INTERVAL);
    loop {
        // A throttled kick may need an earlier check.
        let _ = tokio::time::timeout_at(next_check, context.timeouts_wakeup.notified()).await;
        let now = time::now();
        context.discards.lock().flush(now);
        let last_contact = *context.last_leader_contact.lock();
        let mut next_kick = None;
        let is_busy = context.with_sessions(|sessions| {
            let is_disconnected = last_contact.is_none_or(|last_contact| {
                now.saturating_duration_since(last_contact) > fence_after
            });
            if is_disconnected && matches!(sessions.phase(), Phase::Open(_)) {
                warn!("no contact with a leader for too long; closing all sessions");
                sessions.fence(CloseReason::Fenced);
            }
            sessions.check_timeouts(now);
            next_kick = sessions.resume_throttled_kicks(now);
            sessions.has_pending_work()
        });
        let interval = if is_busy {
            BUSY_CHECK_INTERVAL
        } else {
            idle_interval
        };
        next_check = time::next_tick(interval);
        if let Some(check_at) =
            last_contact.and_then(|last_contact| next_fence_check(last_contact + fence_after, now))
        {
            next_check = next_check.min(check_at.into());
        }
        if let Some(next_kick) = next_kick {
            next_check = next_check.min(next_kick.into());
        }
    }
}

/// Returns when to check for the fencing `deadline`, or `None` if the check at `checked_at` has
/// already enforced it. A deadline stays in the past for a whole outage, and must not keep waking
/// the task.
fn next_fence_check(deadline: Instant, checked_at: Instant) -> Option<Instant> {
    (checked_at <= deadline).then(|| deadline + FENCE_SLACK)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_enforced_fencing_deadline_schedules_no_further_check() {
        let start = time::now();
        let deadline = start + Duration::from_secs(8);
        let check_at = deadline + FENCE_SLACK;
        assert_eq!(next_fence_check(deadline, start), Some(check_at));
        assert_eq!(next_fence_check(deadline, deadline), Some(check_at));
        assert_eq!(next_fence_check(deadline, check_at), None);
    }
}
