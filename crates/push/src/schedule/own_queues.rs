//! Deletes the queues of URL schedules that no longer use them. Creating and deleting such a schedule takes two
//! commands, and the node may die between them; a queue may also outlive its schedule to deliver what is left.

use std::collections::{BTreeMap, BTreeSet};

use trellis_node::{CommandError, DataPlane};
use trellis_queue::managed::DropQueue;
use trellis_types::TubeName;

use crate::Annotations;

/// The queue of a URL schedule has the schedule's name after this prefix.
pub const OWN_QUEUE_PREFIX: &str = trellis_types::SCHEDULE_QUEUE_PREFIX;

/// The queues that were unused at the last check, with their versions.
#[derive(Default)]
pub(super) struct UnusedQueues(BTreeMap<TubeName, u64>);

impl UnusedQueues {
    /// Deletes those that are unused for the second time in a row, so never one whose schedule is being created.
    pub(super) async fn delete_unused(&mut self, data_plane: &DataPlane, used: &BTreeSet<&str>) {
        let unused = data_plane.with_machine(|machine| {
            let unused = machine.queues_with_consumers().filter(|(name, queue)| {
                name.as_str().starts_with(OWN_QUEUE_PREFIX)
                    && !used.contains(name.as_str())
                    && Annotations::read(&queue.annotations).of_schedule
                    && machine.tube(name, machine.now()).is_some_and(|stats| {
                        stats.ready + stats.delayed + stats.reserved + stats.buried == 0
                    })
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
                };
                if let Err(CommandError::Submit(_)) = data_plane.execute(drop).await {
                    // The next check finds the rest.
                    return;
                }
            }
        }
    }
}
