//! Checks periodically for a stalled log writer or `apply`, and transfers leadership if it finds
//! one. See design 10.7.

use std::{pin::pin, sync::atomic::Ordering, time::Duration};

use futures::{
    FutureExt,
    future::{Fuse, FusedFuture},
};
use tracing::{error, warn};
use trellis_consensus::{Consensus, time};

use crate::{
    ClusterContext,
    health::stall::{ProgressSample, STALL_TIMEOUT, StallDetector},
    lifecycle::Stage,
    membership::{admin, view::transfer_view},
};

/// A node counts as stalled for this long afterward, because a disk that takes seconds for every
/// sync makes progress now and then.
const STALL_MEMORY: Duration = Duration::from_secs(5);

pub(super) async fn watch_stalls(
    context: &ClusterContext,
    consensus: &Consensus,
    check_interval: Duration,
) {
    let mut detector = StallDetector::default();
    let mut last_stall = None;
    let mut ticks = time::ticker(check_interval);
    // A failing transfer takes seconds. The checks continue meanwhile, because a late one would
    // look like a pause of the process.
    let mut transfer = pin!(Fuse::terminated());
    loop {
        tokio::select! {
            biased;
            () = &mut transfer => continue,
            _ = ticks.tick() => {}
        }
        *context.last_heartbeat.lock() = time::now();
        if *context.stage.borrow() != Stage::Running {
            continue;
        }
        let activity = check_stall(&mut detector, context, consensus);
        last_stall = activity.map(|_| time::now()).or(last_stall);
        let is_stalled = last_stall.is_some_and(|at| time::since(at) <= STALL_MEMORY);
        context.stalled.store(is_stalled, Ordering::Relaxed);
        // If nothing commits either, the other disks are no better, and an election needs them.
        if let Some(activity) = activity
            && *context.commit_wait.lock() < STALL_TIMEOUT / 2
            && transfer.is_terminated()
        {
            transfer.set(step_down_after_stall(activity, context, consensus).fuse());
        }
    }
}

/// Runs one stall check, and returns the name of the stalled activity, if any.
fn check_stall(
    detector: &mut StallDetector,
    context: &ClusterContext,
    consensus: &Consensus,
) -> Option<&'static str> {
    let metrics = consensus.metrics();
    let submitted = metrics.last_log.unwrap_or_default();
    let oldest_write_age = context.disk.oldest_write_age();
    // On a follower, openraft reports progress only up to the last entry that is known to match the
    // current leader's log. A faulty leader may never confirm the later entries, so a follower
    // without a pending write counts as having written all of them.
    let is_idle_follower = metrics.role.leader_term().is_none() && oldest_write_age.is_none();
    let progress = ProgressSample {
        submitted,
        written: if is_idle_follower {
            submitted
        } else {
            consensus
                .write_progress()
                .map_or(0, |position| position.index)
        },
        committed: consensus.committed(),
        applied: metrics.applied.unwrap_or_default(),
        oldest_write_age,
    };
    detector.check(time::since(context.started_at), progress)
}

/// Transfers leadership, if this node is the leader and another voter can take over.
async fn step_down_after_stall(
    activity: &'static str,
    context: &ClusterContext,
    consensus: &Consensus,
) {
    if consensus.role().borrow().leader_term().is_none() {
        return;
    }
    match transfer_view(context, consensus).await.fit_transferee() {
        Some(to) => {
            error!(what = activity, %to, "the leader has stalled; transferring leadership");
            if let Err(error) = admin::transfer_to(context, consensus, to).await {
                warn!(refused = %error, "cannot transfer leadership");
            }
        }
        None => warn!(
            what = activity,
            "the leader has stalled, and no other voter can take over"
        ),
    }
}
