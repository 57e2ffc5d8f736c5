//! Runs the scrubs that the [schedule](super::scrub_schedule) calls for.

use std::time::Duration;

use tokio::time::sleep_until;
use tracing::{error, info};
use trellis_consensus::{blocking, time};

use crate::{ClusterContext, ScrubOutcome};

/// Other timers have the same period, so the checks add no wakeup to an idle node.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// Scrubs whenever that is due or requested. Never returns.
pub(super) async fn scrub_when_due(context: &ClusterContext) {
    // A first scrub at once would run on all nodes together after an upgrade.
    if context.disk.scrub_record().scheduled_from_s == 0 {
        schedule_from_now(context).await;
    }
    loop {
        sleep_until(time::next_tick(CHECK_INTERVAL)).await;
        let record = context.disk.scrub_record();
        let now_s = wall_seconds(context);
        if !context.scrub_schedule.lock().is_due(&record, now_s) {
            continue;
        }
        let outcome = context.disk.scrub().await;
        match &outcome {
            ScrubOutcome::Intact => info!("the scrub found this node's data intact"),
            ScrubOutcome::Damaged(why) | ScrubOutcome::Incomplete(why) => {
                error!(%why, "the scrub has failed");
            }
        }
        if !matches!(outcome, ScrubOutcome::Incomplete(_)) {
            schedule_from_now(context).await;
        }
        let mut schedule = context.scrub_schedule.lock();
        schedule.finish(outcome, record.installs);
    }
}

async fn schedule_from_now(context: &ClusterContext) {
    let disk = context.disk.clone();
    let now_s = wall_seconds(context);
    let write = blocking(move || {
        disk.schedule_scrubs_from(now_s);
        Ok(())
    });
    // This fails only while the process is exiting.
    let _ = write.await;
}

/// The node's own wall clock, in seconds since 1970.
fn wall_seconds(context: &ClusterContext) -> u64 {
    let data_plane = context.data_plane.get();
    data_plane.map_or(0, |data_plane| data_plane.clock_report().wall_ms / 1_000)
}
