//! The task that [notifies](crate::groups::notify) the reserves that span several groups.

use std::{sync::Arc, time::Duration};

use tokio::time::sleep_until;
use trellis_consensus::time;

use crate::{
    context::{NodeContext, RunningParts},
    groups::notify::{NotifiedJobs, RENOTIFY_DELAY},
};

/// How often the subscribers' reservations are checked for `DEADLINE_SOON`.
const DEADLINE_CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// Checks the subscribers' tubes whenever they change, and runs the notifier's timer. Sleeps while
/// there are no subscribers.
pub(crate) async fn run_notifier(context: Arc<NodeContext>, running: RunningParts) {
    let notifier = &context.sharding.notifier;
    let mut notified_jobs = NotifiedJobs::new();
    let mut timer_at = time::now();
    loop {
        if notifier.is_idle() {
            notifier.wakeup.notified().await;
        }
        let now = time::now();
        if timer_at <= now {
            timer_at = now + DEADLINE_CHECK_INTERVAL;
            notified_jobs.retain(|_, until| *until > now);
            let cluster_time = context.clock.estimate_at(now).unwrap_or_default();
            running.consensus.with_machine(|machine| {
                notifier.on_timer(machine, cluster_time.max(machine.now()));
            });
        }
        running.consensus.with_machine(|machine| {
            notifier.check_changed_tubes(machine, &mut notified_jobs, now);
        });
        if !notified_jobs.is_empty() {
            timer_at = timer_at.min(now + RENOTIFY_DELAY);
        }
        tokio::select! {
            biased;
            () = notifier.wakeup.notified() => {}
            () = sleep_until(timer_at.into()) => {}
        }
    }
}
