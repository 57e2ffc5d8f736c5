use std::{sync::Arc, time::Instant};

use trellis_queue::BatchItem;
use trellis_types::{ConnectionId, TubeName};

use super::{
    batches::{BatchQueue, INTERNAL_ITEM_BYTES, PendingItem, internal_item},
    tube_refs::{TubeRefKind, TubeRefs},
};
use crate::Budget;

/// What goes from this origin to the leader: batches, and among them its tube references.
pub(crate) struct Outbound {
    pub(crate) batches: BatchQueue,
    pub(crate) tubes: TubeRefs,
    pub(crate) budget: Arc<Budget>,
    /// Whether the cluster understands [`Rider::Identify`].
    pub(crate) supports_identify: bool,
    /// Whether the cluster has orphaned reservations and understands the commands that go with them.
    pub(crate) supports_orphans: bool,
}

impl Outbound {
    pub(crate) fn new(budget: Arc<Budget>) -> Self {
        Self {
            batches: BatchQueue::default(),
            tubes: TubeRefs::default(),
            budget,
            supports_identify: false,
            supports_orphans: false,
        }
    }

    /// Puts an item into the growing batch and returns that batch's number.
    pub(crate) fn push(
        &mut self,
        item: &BatchItem,
        pending: PendingItem,
        waiting_since: Option<Instant>,
        bytes: usize,
    ) -> u64 {
        self.budget.charge(bytes);
        self.batches.push(item, pending, waiting_since, bytes)
    }

    /// Sets or clears a reference; perhaps a slot waits for it.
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
        self.push(&internal_item(&pending), pending, waiting_since, bytes)
    }

    /// A session has lost interest in a tube; tells the machine if it was the last.
    pub(crate) fn remove_tube_ref(&mut self, tube: &TubeName, kind: TubeRefKind) {
        if self.tubes.remove(tube, kind) {
            self.submit_tube_ref(tube.clone(), false, None, None);
        }
    }

    /// As [`Self::lose`], for a session that the cluster has ended. Its client is expected back, so a pause is kept.
    pub(crate) fn abandon_tube_ref(&mut self, tube: &TubeName, kind: TubeRefKind) {
        if !self.tubes.remove(tube, kind) {
            return;
        }
        if self.supports_orphans {
            let pending = PendingItem::KeepPause(tube.clone());
            let bytes = INTERNAL_ITEM_BYTES + tube.as_str().len();
            self.push(&internal_item(&pending), pending, None, bytes);
        }
        self.submit_tube_ref(tube.clone(), false, None, None);
    }

    /// A session has its interest back that it had lost.
    pub(crate) fn restore_tube_ref(&mut self, tube: &TubeName, kind: TubeRefKind) {
        self.tubes.add(tube, kind);
        if !self.tubes.is_confirmed(tube) {
            self.submit_tube_ref(tube.clone(), true, None, None);
        }
    }

    /// Forgets everything, for a new origin.
    pub(crate) fn reset(&mut self) {
        self.budget.release(self.batches.budget_bytes());
        self.batches.reset();
        self.tubes.clear();
    }
}
