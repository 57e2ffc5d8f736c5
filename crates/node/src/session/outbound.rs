//! The outgoing side of the session table: batches, tube references and the memory that they use.

use std::{sync::Arc, time::Instant};

use trellis_limits::Budget;
use trellis_types::{ConnectionId, TubeName};

use super::{
    batches::{BatchQueue, INTERNAL_ITEM_BYTES, PendingItem, internal_item},
    tube_refs::{TubeRefKind, TubeRefs},
};
use crate::tube_shares::storage::{Load, StorageShares};

/// The log is *congested* once this node's unapplied commands reach this number or this size.
const CONGESTED_COMMANDS: usize = 4_096;
const CONGESTED_BYTES: usize = 2 * 1024 * 1024;

/// The state that sessions modify when they submit commands.
pub(crate) struct Outbound {
    pub(crate) batches: BatchQueue,
    pub(crate) tubes: TubeRefs,
    /// The body pool. The commands of closed sessions are charged to it.
    pub(crate) budget: Budget,
    pub(crate) storage_shares: Arc<StorageShares>,
}

impl Outbound {
    /// Whether the log is congested. Pipelined requests should then wait in their sessions, because
    /// submitting them would only delay the next command of every other client.
    pub(crate) fn is_congested(&self) -> bool {
        let load = self.load();
        load.bytes >= CONGESTED_BYTES || load.jobs >= CONGESTED_COMMANDS
    }

    /// Measures this node's unapplied commands, as if each of them stored one job.
    pub(crate) fn load(&self) -> Load {
        let unsent = self.batches.unsent.iter().map(|batch| batch.items.len());
        let inflight = self.batches.inflight.iter().map(|batch| batch.items.len());
        Load {
            jobs: unsent.chain(inflight).sum(),
            bytes: self.batches.memory_bytes(),
        }
    }

    pub(crate) fn new(budget: Budget) -> Self {
        Self {
            batches: BatchQueue::default(),
            tubes: TubeRefs::default(),
            budget,
            storage_shares: Arc::default(),
        }
    }

    /// Adds the deferred items to a batch now.
    pub(crate) fn submit_deferred(&mut self) {
        for pending in self.batches.take_deferred() {
            self.batches.push_internal(pending);
        }
    }

    /// Submits a command that sets or clears this incarnation's reference to `tube`, and returns
    /// its batch's ID. `waiter` is the session and slot of a request that waits for it.
    pub(crate) fn submit_tube_ref(
        &mut self,
        tube: TubeName,
        set: bool,
        waiter: Option<(ConnectionId, u64)>,
        waiting_since: Option<Instant>,
    ) -> u64 {
        self.tubes.on_submitted(&tube);
        let bytes = INTERNAL_ITEM_BYTES + tube.as_str().len();
        let pending = PendingItem::TubeRef { tube, set, waiter };
        self.batches
            .push(&internal_item(&pending), pending, waiting_since, bytes)
    }

    /// Removes one session's reference to a tube. Removing the last one clears the replicated
    /// reference, unless that is kept for later sessions.
    pub(crate) fn remove_tube_ref(&mut self, tube: &TubeName, kind: TubeRefKind) {
        if self.tubes.remove(tube, kind) {
            self.submit_tube_ref(tube.clone(), false, None, None);
        }
    }

    /// Clears the replicated reference to `tube` if it is idle.
    pub(crate) fn clear_idle_ref(&mut self, tube: &TubeName) {
        if self.tubes.stop_keeping(tube) {
            self.submit_tube_ref(tube.clone(), false, None, None);
        }
    }

    /// Like [`Self::remove_tube_ref`], for a session that the cluster has ended. Its client is
    /// expected to reconnect, so the tube's pause is kept .
    pub(crate) fn abandon_tube_ref(&mut self, tube: &TubeName, kind: TubeRefKind) {
        if !(self.tubes.remove(tube, kind) || self.tubes.stop_keeping(tube)) {
            return;
        }
        let pending = PendingItem::KeepPause(tube.clone());
        let bytes = INTERNAL_ITEM_BYTES + tube.as_str().len();
        self.batches
            .push(&internal_item(&pending), pending, None, bytes);
        self.submit_tube_ref(tube.clone(), false, None, None);
    }

    /// Undoes [`Self::remove_tube_ref`], and sets the replicated reference again if it may have
    /// been cleared.
    pub(crate) fn restore_tube_ref(&mut self, tube: &TubeName, kind: TubeRefKind) {
        self.tubes.add(tube, kind);
        if !self.tubes.is_confirmed(tube) {
            self.submit_tube_ref(tube.clone(), true, None, None);
        }
    }

    /// Discards all batches and tube references, because the incarnation has ended.
    pub(crate) fn reset(&mut self) {
        self.batches.reset();
        self.tubes.clear();
    }
}
