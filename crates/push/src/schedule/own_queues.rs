//! Deletes the queues that were created for schedules with a URL and are no longer used.
//!
//! Creating or deleting such a schedule takes separate commands for the queue and the document, and
//! the node may crash between them. A queue also outlives its schedule while it still has messages
//! to deliver.

use std::collections::{BTreeMap, BTreeSet};

use trellis_node::{CommandError, DataPlane};
use trellis_queue::{
    Machine,
    managed::{DropQueue, QueueConfig},
};
use trellis_types::{Timestamp, TubeName};

use crate::Annotations;

/// The queue of a URL schedule has the schedule's name after this prefix.
pub const OWN_QUEUE_PREFIX: &str = trellis_types::SCHEDULE_QUEUE_PREFIX;

/// Whether a queue was created for a schedule and has no messages.
pub(super) fn is_disposable(machine: &Machine, name: &TubeName, queue: &QueueConfig) -> bool {
    Annotations::read(&queue.annotations).of_schedule
        && machine.failed_jobs(name, Timestamp(0)) == 0
        && machine
            .tube(name, machine.now())
            .is_some_and(|stats| stats.ready + stats.delayed + stats.reserved + stats.buried == 0)
}

/// The queues that were unused at the last check, with their versions.
#[derive(Default)]
pub(super) struct UnusedQueues(BTreeMap<TubeName, u64>);

impl UnusedQueues {
    /// Deletes the empty schedule queues that were also unused, at the same version, at the
    /// previous check. Waiting for a second check protects a queue whose schedule is still being
    /// created.
    pub(super) async fn delete_unused(&mut self, data_plane: &DataPlane, used: &BTreeSet<&str>) {
        let unused = data_plane.with_machine(|machine| {
            let unused = machine.queues_with_consumers().filter(|(name, queue)| {
                name.as_str().starts_with(OWN_QUEUE_PREFIX)
                    && !used.contains(name.as_str())
                    && is_disposable(machine, name, queue)
            });
            unused
                .map(|(name, queue)| (name.clone(), queue.version))
                .collect()
        });
        for (tube, version) in std::mem::replace(&mut self.0, unused.unwrap_or_default()) {
            if self.0.get(&tube) == Some(&version) {
                let drop = DropQueue {
                    tube,
                    version: Some(version),
                    purge: None,
                    spares_failed_jobs: true,
                };
                if let Err(CommandError::Submit(_)) = data_plane.execute(drop).await {
                    // The command could not be submitted. A later check deletes the remaining
                    // queues.
                    return;
                }
            }
        }
    }
}
