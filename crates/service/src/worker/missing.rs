//! The queues that a worker has lost or was refused, because they did not exist.
//!
//! A move to another shard deletes a queue and creates it again. The worker's session serves its
//! other queues meanwhile. It then ends, so that the worker reconnects and subscribes again.

use std::{collections::BTreeSet, time::Duration};

use trellis_api::{Code, Problem};
use trellis_types::TubeName;

use crate::{
    local::{LocalQueues, StateView},
    routing::placement::remote_owner,
};

pub(super) const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// The number of names that a session remembers, which equals its limit of subscriptions.
const NAMES_MAX: usize = 100;

#[derive(Default)]
pub(super) struct MissingQueues(BTreeSet<TubeName>);

impl MissingQueues {
    /// Records why the worker has no subscription to `queue`.
    pub(super) fn on_problem(&mut self, queue: &TubeName, problem: &Problem) {
        if problem.code() == Code::QueueNotFound && self.0.len() < NAMES_MAX {
            self.0.insert(queue.clone());
        }
    }

    /// Records that the worker subscribes again by itself.
    pub(super) fn forget(&mut self, queue: &TubeName) {
        self.0.remove(queue);
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether one of the queues exists again, or now belongs to another shard. If that shard does
    /// not have it yet, the worker's next session there waits for it in the same way.
    pub(super) fn is_any_back(&self, local: &LocalQueues) -> bool {
        self.0.iter().any(|queue| {
            let exists = |replica: &StateView<'_>| {
                let settings = replica.machine.settings(queue);
                settings.is_some_and(|(config, _)| !config.deleting)
            };
            remote_owner(local, queue).is_some() || local.read_local(exists).unwrap_or(false)
        })
    }
}
