//! Checks periodically for a stalled log writer or `apply`, and records it as a fault. See design
//! 10.7.

use std::{sync::atomic::Ordering, time::Duration};

use tracing::error;
use trellis_consensus::{Consensus, time};

use crate::{
    ClusterContext,
    health::stall::{ProgressSample, STALL_TIMEOUT, StallDetector},
    lifecycle::Stage,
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
    loop {
        ticks.tick().await;
        *context.stall_checked_at.lock() = time::now();
        if *context.stage.borrow() != Stage::Running {
            continue;
        }
        let activity = check_stall(&mut detector, context, consensus);
        last_stall = activity.map(|_| time::now()).or(last_stall);
        let is_stalled = last_stall.is_some_and(|at| time::since(at) <= STALL_MEMORY);
        let is_alone = activity.is_some() && *context.commit_wait.lock() < STALL_TIMEOUT / 2;
        let faults = &context.faults;
        faults.has_stalled.store(is_stalled, Ordering::Relaxed);
        let was_alone = faults.is_stalled_alone.swap(is_alone, Ordering::Relaxed);
        if is_alone && !was_alone && context.role().leader_term().is_some() {
            error!(
                what = activity,
                "the leader has stalled; it hands over as soon as another voter is fit"
            );
            context.handover.wakeup.notify_one();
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
