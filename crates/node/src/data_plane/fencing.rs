use std::{io, sync::Arc, time::Duration};

use tracing::{info, warn};
use trellis_consensus::{blocking, fail_stop};
use trellis_types::{Epoch, IncarnationId};

use super::{BUSY_CHECK_INTERVAL, FENCE_SLACK, IDLE_CHECK_INTERVAL, NodeContext};
use crate::{CloseReason, session::Phase};

/// Draws a run whenever there is no origin: at the start, and after every fence.
pub(super) async fn open_incarnations(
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
            info!(origin = %incarnation, "opening origin");
            context.with_sessions(|sessions| {
                if sessions.phase() == Phase::Fenced && context.block_reason.borrow().is_none() {
                    sessions.begin_opening(incarnation);
                }
            });
        }
        // The senders live as long as the core.
        tokio::select! {
            changed = phase.changed() => if changed.is_err() { return },
            changed = block_reason.changed() => if changed.is_err() { return },
        }
    }
}

/// Fences when no leader is heard, and tells clients whose commands have waited too long.
pub(super) async fn check_timeouts(context: Arc<NodeContext>) {
    let fence_after = context.settings.fence_after();
    // A command that comes in between is looked at long before it is overdue.
    let idle_interval =
        (context.settings.commit_timeout / 2).clamp(BUSY_CHECK_INTERVAL, IDLE_CHECK_INTERVAL);
    let mut delay = BUSY_CHECK_INTERVAL;
    loop {
        // Whatever comes first.
        let _ = tokio::time::timeout(delay, context.timeouts_wakeup.notified()).await;
        let now = crate::now();
        context.discards.lock().flush(now);
        let last_contact = *context.last_leader_contact.lock();
        let mut next_kick = None;
        let orphan_ms = context.orphan_ms(Duration::ZERO);
        let is_busy = context.with_sessions(|sessions| {
            sessions.orphan_ms = orphan_ms;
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
        delay = if is_busy {
            BUSY_CHECK_INTERVAL
        } else {
            idle_interval
        };
        if let Some(last_contact) = last_contact {
            // Not later than the moment at which it has to be fenced.
            let remaining = fence_after.saturating_sub(crate::since(last_contact));
            delay = delay.min((remaining + FENCE_SLACK).max(FENCE_SLACK));
        }
        if let Some(next_kick) = next_kick {
            delay = delay.min(next_kick.saturating_duration_since(crate::now()));
        }
    }
}
