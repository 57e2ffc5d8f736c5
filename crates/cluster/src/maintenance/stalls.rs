//! Checks periodically for a stalled log writer or `apply`, and transfers leadership if it finds
//! one. See design 10.7.

use std::{pin::pin, sync::atomic::Ordering, time::Duration};

use futures::{
    FutureExt,
    future::{Fuse, FusedFuture},
};
use tracing::{error, warn};
use trellis_consensus::{Consensus, fail_stop, time};

use crate::{
    ClusterContext,
    health::stall::{ProgressSample, StallDetector, StallStatus},
    lifecycle::Stage,
    membership::{admin, view::cluster_view},
};

pub(super) async fn watch_stalls(
    context: &ClusterContext,
    consensus: &Consensus,
    check_interval: Duration,
) {
    let mut detector = StallDetector::default();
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
        if *context.stage.borrow() != Stage::Running {
            continue;
        }
        if let Some(activity) = check_stall(&mut detector, context, consensus)
            && transfer.is_terminated()
        {
            transfer.set(step_down_after_stall(activity, context, consensus).fuse());
        }
    }
}

/// Runs one stall check, and updates whether this node may campaign. Returns the name of the
/// stalled activity, if any. A timed-out log write stops the process.
fn check_stall(
    detector: &mut StallDetector,
    context: &ClusterContext,
    consensus: &Consensus,
) -> Option<&'static str> {
    let metrics = consensus.metrics();
    let progress = ProgressSample {
        submitted: metrics.last_log.unwrap_or_default(),
        written: consensus
            .write_progress()
            .map_or(0, |position| position.index),
        committed: consensus.committed(),
        applied: metrics.applied.unwrap_or_default(),
        oldest_write_age: context.disk.oldest_write_age(),
    };
    let activity = match detector.check(time::since(context.started_at), progress) {
        StallStatus::Fatal => {
            fail_stop("a log write has not completed within 10 s and is treated as failed");
            return None;
        }
        StallStatus::Stalled(activity) => Some(activity),
        StallStatus::Progressing => None,
    };
    context.stalled.store(activity.is_some(), Ordering::Relaxed);
    consensus.allow_campaign(activity.is_none() && context.can_lead());
    activity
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
    let cluster_view = cluster_view(context, consensus);
    match cluster_view.transferee(None) {
        Some(to) => {
            error!(what = activity, %to, "the leader has stalled; transferring leadership");
            if let Err(error) = admin::transfer_to(context, consensus, to).await {
                warn!(refused = %error, "cannot transfer leadership");
            }
        }
        None => warn!(
            what = activity,
            "the leader has stalled, and no other voter is reachable"
        ),
    }
}
