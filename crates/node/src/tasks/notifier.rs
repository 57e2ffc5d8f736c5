//! The task that [notifies](crate::groups::notify) the reserves that span several groups.

use std::{collections::HashMap, sync::Arc, time::Duration};

use trellis_consensus::time;

use crate::{
    context::{NodeContext, RunningParts},
    groups::notify::RENOTIFY_DELAY,
};

/// How often the subscribers' reservations are checked for `DEADLINE_SOON` while no entries are
/// applied.
const DEADLINE_CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// Checks the subscribers whenever entries are applied, and periodically. Sleeps while there are no
/// subscribers.
pub(crate) async fn run_notifier(context: Arc<NodeContext>, running: RunningParts) {
    let mut applied = running.consensus.applied();
    let mut notified_jobs = HashMap::new();
    loop {
        if context.sharding.notifier.is_idle() {
            context.sharding.notifier.wakeup.notified().await;
        }
        applied.borrow_and_update();
        let now = time::now();
        let cluster_time = context.clock.estimate_at(now).unwrap_or_default();
        running.consensus.with_machine(|machine| {
            let cluster_time = cluster_time.max(machine.now());
            context.sharding.notifier.notify_subscribers(
                machine,
                cluster_time,
                &mut notified_jobs,
                now,
            );
        });
        let delay = if notified_jobs.is_empty() {
            DEADLINE_CHECK_INTERVAL
        } else {
            RENOTIFY_DELAY
        };
        tokio::select! {
            changed = applied.changed() => if changed.is_err() { return },
            () = context.sharding.notifier.wakeup.notified() => {}
            () = tokio::time::sleep(delay) => {}
        }
    }
}
