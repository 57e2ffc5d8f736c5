//! Copies the parts of the applied state that membership needs, so that they can be read without
//! locking the state machine.

use std::{
    collections::BTreeSet,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use parking_lot::RwLock;
use tokio::sync::watch;
use trellis_consensus::{ApplyObserver, Membership, Position};
use trellis_queue::{BatchStatus, Change, Event, Key, Machine, Outcome, Row};
use trellis_types::{NodeId, Timestamp};

use crate::health::digests::RecentDigests;

/// Values that are updated after every applied entry, and can be read while `apply` runs.
#[derive(Debug, Default)]
pub(crate) struct AppliedInfo {
    pub(crate) digests: RecentDigests,
    /// The number of client commands that this process has applied.
    pub(crate) commands: AtomicU64,
    /// The IDs of the nodes that have been permanently removed.
    retired: RwLock<BTreeSet<NodeId>>,
    /// The replicated feature level.
    level: watch::Sender<u32>,
}

impl AppliedInfo {
    /// Whether `node` has been permanently removed, according to the entries applied so far.
    pub(crate) fn is_retired(&self, node: NodeId) -> bool {
        self.retired.read().contains(&node)
    }

    /// Returns all nodes for which [`Self::is_retired`] holds.
    pub(crate) fn retired(&self) -> BTreeSet<NodeId> {
        self.retired.read().clone()
    }

    /// Subscribes to the feature level that this node has applied.
    pub(crate) fn watch_level(&self) -> watch::Receiver<u32> {
        self.level.subscribe()
    }

    fn update_level(&self, machine: &Machine) {
        let level = machine.server().feature_level;
        self.level
            .send_if_modified(|previous| std::mem::replace(previous, level) != level);
    }
}

/// Updates [`AppliedInfo`] for each applied entry, and then passes the entry to `inner`.
pub(crate) struct EntryObserver {
    pub(crate) applied_info: Arc<AppliedInfo>,
    pub(crate) inner: Box<dyn ApplyObserver>,
}

impl ApplyObserver for EntryObserver {
    fn on_changes(&mut self, changes: &[Change], machine: &Machine) {
        self.inner.on_changes(changes, machine);
    }

    fn on_applied(
        &mut self,
        position: Position,
        at: Timestamp,
        outcome: Outcome,
        machine: &Machine,
    ) {
        self.applied_info
            .digests
            .record(position.index, machine.digest());
        self.applied_info.update_level(machine);
        for event in &outcome.events {
            if let Event::Retired(node) = event {
                self.applied_info.retired.write().insert(*node);
            } else if let Event::Batch {
                status: BatchStatus::Applied(commands),
                ..
            } = event
            {
                let count = commands.len() as u64;
                self.applied_info
                    .commands
                    .fetch_add(count, Ordering::Relaxed);
            }
        }
        self.inner.on_applied(position, at, outcome, machine);
    }

    fn on_membership(&mut self, membership: &Membership) {
        self.inner.on_membership(membership);
    }

    fn on_state_discarded(&mut self) {
        self.inner.on_state_discarded();
    }

    fn on_state_replaced(&mut self, machine: &Machine, position: Option<Position>) {
        if let Some(position) = position {
            self.applied_info
                .digests
                .record(position.index, machine.digest());
        }
        self.applied_info.update_level(machine);
        if let Some(Row::Meta(meta)) = machine.row(Key::Meta) {
            *self.applied_info.retired.write() = meta.retired.into_iter().collect();
        }
        self.inner.on_state_replaced(machine, position);
    }

    fn on_round_end(&mut self) {
        self.inner.on_round_end();
    }
}
