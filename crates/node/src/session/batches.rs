//! Groups an incarnation's commands into batches, and keeps each batch until it is applied.
//!
//! An unsent batch can still grow or lose commands. Sending it fixes its bytes and assigns the
//! sequence number by which the state machine recognizes duplicates. Each batch also has a local ID
//! from its creation, so that sessions can refer to it before it is sent. A batch that is withdrawn
//! entirely therefore leaves no gap in the sequence numbers. See design 5.1 and 5.2.

#[cfg(feature = "model")]
mod model;

use std::{
    collections::{BTreeSet, VecDeque},
    sync::Arc,
    time::Instant,
};

use bytes::Bytes;
use trellis_queue::{
    BatchItem, Command, UnconfirmedJobs, UndeliveredJobs, WorkerInfo,
    managed::{Disposition, QueuePosition, SettleCommand, Settlement},
};
use trellis_rpc::codec::BatchBuilder;
use trellis_types::{ConnectionId, IncarnationId, JobId, SessionId, TubeName, limits};

use crate::concurrency::Concurrency;

/// Describes one item of a batch, so that its result can be dispatched when the batch is applied.
/// All variants except `Request` are *internal* items, which the node generates itself.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) enum PendingItem {
    /// A client's request, identified by its session and slot number.
    Request { connection: ConnectionId, slot: u64 },
    /// Sets or clears the incarnation's reference to a tube. `waiter` is the session and slot of a
    /// request that waits for it.
    TubeRef {
        tube: TubeName,
        set: bool,
        waiter: Option<(ConnectionId, u64)>,
    },
    /// Keeps a paused tube alive although this incarnation is about to clear its reference.
    KeepPause(TubeName),
    /// Ends the session's blocked reserve, for example after a half-close.
    CancelReserve(ConnectionId),
    /// Records the protocol and address of the session's worker.
    Identify(ConnectionId, Arc<WorkerInfo>),
    /// Returns leased messages to this queue. Each comes with the number of its attempt.
    ReleaseLeases(TubeName, Vec<(JobId, u32)>),
    /// Ends a session. `undelivered` lists the reservations that its client never received.
    CloseSession {
        connection: ConnectionId,
        undelivered: UndeliveredJobs,
        /// The client disconnected without `quit`, and not because this node is shutting down.
        lost: bool,
        /// How long the session's reservations stay orphaned. Zero releases them at once.
        orphan_ms: u64,
        unconfirmed: Option<UnconfirmedJobs>,
    },
}

/// The pulls without an idempotency key that may still lease messages for nobody.
#[derive(Clone, Default)]
pub(crate) struct FailedPulls {
    /// The sessions that have ended with such a pull, until their close is applied.
    pub(super) sessions: BTreeSet<SessionId>,
    /// The pulls that were in flight when the node fenced itself: the incarnation, the sequence
    /// number of the batch, and the position in it.
    pub(super) fenced: BTreeSet<(IncarnationId, u64, usize)>,
    /// The releases that wait for the next incarnation.
    pub(super) unsubmitted: Vec<PendingItem>,
}

/// A batch that has not been sent to any leader, so items can still be added or withdrawn.
#[derive(Clone)]
pub(crate) struct UnsentBatch {
    /// The local ID. Batches are sent in this order, and IDs are not reused.
    pub(crate) id: u64,
    pub(crate) items: Vec<PendingItem>,
    /// The earliest time at which the commit timeout of one of its requests started.
    pub(crate) oldest_waiting_since: Option<Instant>,
    builder: BatchBuilder,
    /// The total weight of its commands, which estimates the cost of applying them.
    weight: usize,
    /// The bytes to which the permits of closed sessions' commands are attached.
    permits: Vec<Bytes>,
}

/// A batch that a leader may have received. Its sequence number and bytes never change.
#[derive(Clone)]
pub(crate) struct InflightBatch {
    pub(crate) id: u64,
    pub(crate) seq: u64,
    pub(crate) bytes: Bytes,
    pub(crate) items: Vec<PendingItem>,
    pub(crate) oldest_waiting_since: Option<Instant>,
    permits: Vec<Bytes>,
}

/// The unapplied batches of one incarnation, in order.
#[derive(Clone, Default)]
pub(crate) struct BatchQueue {
    pub(crate) unsent: VecDeque<UnsentBatch>,
    pub(crate) inflight: VecDeque<InflightBatch>,
    last_id: u64,
    last_seq: u64,
    /// No batch up to this ID is still unsent.
    last_sent_id: u64,
    /// The items that wait for a batch that is sent anyway. Each session adds at most one, after a
    /// batch of its own, so their number stays near the connection limit.
    deferred: Vec<PendingItem>,
    deferred_seen_at: Option<Instant>,
    pub(crate) concurrency: Concurrency,
}

impl BatchQueue {
    /// Returns the ID of the batch that an item of about `bytes` would be added to.
    pub(crate) fn next_batch_id(&self, bytes: usize) -> u64 {
        match self.unsent.back() {
            Some(batch) if batch.has_capacity_for(bytes) => batch.id,
            _ => self.last_id + 1,
        }
    }

    /// Adds an item to the newest unsent batch, or to a new one if it does not fit. Returns the
    /// batch's ID.
    pub(crate) fn push(
        &mut self,
        item: &BatchItem,
        pending: PendingItem,
        waiting_since: Option<Instant>,
        bytes: usize,
    ) -> u64 {
        if !self
            .unsent
            .back()
            .is_some_and(|batch| batch.has_capacity_for(bytes))
        {
            self.last_id += 1;
            self.unsent.push_back(UnsentBatch::new(self.last_id));
        }
        let Some(batch) = self.unsent.back_mut() else {
            return self.last_id;
        };
        batch.push(item, pending, waiting_since);
        batch.id
    }

    /// Adds an internal item that has no tube name and no timeout.
    pub(crate) fn push_internal(&mut self, pending: PendingItem) {
        self.push(&internal_item(&pending), pending, None, INTERNAL_ITEM_BYTES);
    }

    /// Adds an internal item to the next batch that is sent, without creating a batch for it.
    pub(crate) fn defer(&mut self, pending: PendingItem) {
        self.deferred.push(pending);
    }

    /// Returns the `now` of the first call that found the current deferred items, or `None` if
    /// there are none.
    pub(crate) fn deferred_since(&mut self, now: Instant) -> Option<Instant> {
        (!self.deferred.is_empty()).then(|| *self.deferred_seen_at.get_or_insert(now))
    }

    pub(crate) fn take_deferred(&mut self) -> Vec<PendingItem> {
        self.deferred_seen_at = None;
        std::mem::take(&mut self.deferred)
    }

    /// Returns whether a leader may have received the batch, so that it can no longer be withdrawn.
    pub(crate) fn is_sent(&self, id: u64) -> bool {
        id <= self.last_sent_id
    }

    /// Returns whether sending must wait until a batch in flight is applied.
    ///
    /// That is so at the limit of batches in flight. It is also so if the only unsent batch is
    /// small and has fewer commands than are in flight, because letting it grow saves commits.
    pub(crate) fn must_wait_for_inflight(&self) -> bool {
        let full = self.inflight.len() >= limits::BATCHES_IN_FLIGHT_MAX;
        full || (self.unsent.len() < 2
            && self.unsent.front().is_some_and(|batch| {
                !batch.is_large() && batch.items.len() < self.commands_in_flight()
            }))
    }

    fn commands_in_flight(&self) -> usize {
        self.inflight.iter().map(|batch| batch.items.len()).sum()
    }

    /// Finalizes the oldest unsent batch and assigns its sequence number, unless it must wait.
    pub(crate) fn send_next(&mut self, incarnation: IncarnationId) -> Option<&InflightBatch> {
        if self.must_wait_for_inflight() {
            return None;
        }
        let mut batch = self.unsent.pop_front()?;
        self.concurrency
            .observe(batch.items.len() + self.inflight.len());
        while batch.has_capacity_for(INTERNAL_ITEM_BYTES)
            && let Some(pending) = self.deferred.pop()
        {
            batch.push(&internal_item(&pending), pending, None);
        }
        if self.deferred.is_empty() {
            self.deferred_seen_at = None;
        }
        self.last_seq += 1;
        self.last_sent_id = batch.id;
        self.inflight.push_back(InflightBatch {
            id: batch.id,
            seq: self.last_seq,
            bytes: batch.builder.finish(incarnation, self.last_seq),
            items: batch.items,
            oldest_waiting_since: batch.oldest_waiting_since,
            permits: batch.permits,
        });
        self.inflight.back()
    }

    /// Encodes the unsent batches again, dropping the requests for which `item_for` returns
    /// `None`.
    ///
    /// `item_for` receives the batch ID, session and slot number. The remaining items stay in
    /// their batches, because the commands after a reserve must not be separated from it.
    pub(crate) fn rebuild_unsent(
        &mut self,
        mut item_for: impl FnMut(u64, ConnectionId, u64) -> Option<(BatchItem, Option<Instant>)>,
    ) {
        for batch in &mut self.unsent {
            let mut rebuilt = UnsentBatch::new(batch.id);
            for pending in batch.items.drain(..) {
                let remaining = match &pending {
                    PendingItem::Request { connection, slot } => {
                        item_for(batch.id, *connection, *slot)
                    }
                    internal => Some((internal_item(internal), None)),
                };
                if let Some((item, waiting_since)) = remaining {
                    rebuilt.push(&item, pending, waiting_since);
                }
            }
            *batch = rebuilt;
        }
        self.unsent.retain(|batch| !batch.items.is_empty());
    }

    /// Returns the encoded size of all unapplied commands.
    pub(crate) fn memory_bytes(&self) -> usize {
        let unsent = self.unsent.iter().map(|batch| batch.builder.bytes());
        let inflight = self.inflight.iter().map(|batch| batch.bytes.len());
        unsent.chain(inflight).sum()
    }

    /// Keeps the permit for a closed session's command until the batch `id` is applied, or is
    /// rebuilt without that command.
    pub(crate) fn keep_permit(&mut self, id: u64, permit: Bytes) {
        if let Some(batch) = self.inflight.iter_mut().find(|batch| batch.id == id) {
            batch.permits.push(permit);
        } else if let Some(batch) = self.unsent.iter_mut().find(|batch| batch.id == id) {
            batch.permits.push(permit);
        }
    }

    /// Discards all batches and restarts the sequence numbers for a new incarnation. Local IDs keep
    /// increasing.
    pub(crate) fn reset(&mut self) {
        self.unsent.clear();
        self.inflight.clear();
        self.deferred.clear();
        self.deferred_seen_at = None;
        self.last_seq = 0;
        self.last_sent_id = self.last_id;
    }
}

/// The estimated size of an item that the node generates itself.
pub(crate) const INTERNAL_ITEM_BYTES: usize = 64;

/// Builds the batch item for a [`PendingItem`] that is not a client's request.
pub(crate) fn internal_item(pending: &PendingItem) -> BatchItem {
    match pending {
        PendingItem::TubeRef { tube, set, .. } => BatchItem {
            connection: ConnectionId(0),
            command: Command::TubeRef {
                tube: tube.clone(),
                set: *set,
            },
        },
        PendingItem::KeepPause(tube) => BatchItem {
            connection: ConnectionId(0),
            command: Command::KeepPause(tube.clone()),
        },
        PendingItem::ReleaseLeases(queue, leases) => {
            let release = |&(job, attempt)| Settlement {
                job,
                attempt,
                response: None,
                disposition: Disposition::Release {
                    delay_ms: 0,
                    position: QueuePosition::Default,
                    priority: None,
                },
            };
            BatchItem {
                connection: ConnectionId(0),
                command: Command::Settle(Box::new(SettleCommand {
                    tube: queue.clone(),
                    items: leases.iter().map(release).collect(),
                    receipt_handles: false,
                })),
            }
        }
        PendingItem::Identify(connection, worker) => BatchItem {
            connection: *connection,
            command: Command::Identify(worker.clone()),
        },
        PendingItem::CancelReserve(connection) => BatchItem {
            connection: *connection,
            command: Command::CancelReserve,
        },
        PendingItem::CloseSession {
            connection,
            undelivered,
            lost,
            orphan_ms,
            unconfirmed,
        } => BatchItem {
            connection: *connection,
            command: Command::CloseSession {
                undelivered: undelivered.clone(),
                lost: *lost,
                keep_ms: *orphan_ms,
                unconfirmed: *unconfirmed,
            },
        },
        // No caller passes this variant. A request's command is built by its session.
        PendingItem::Request { connection, .. } => BatchItem {
            connection: *connection,
            command: Command::Undecodable,
        },
    }
}

impl UnsentBatch {
    fn new(id: u64) -> Self {
        Self {
            id,
            items: Vec::new(),
            oldest_waiting_since: None,
            builder: BatchBuilder::new(),
            weight: 0,
            permits: Vec::new(),
        }
    }

    fn has_capacity_for(&self, bytes: usize) -> bool {
        self.items.is_empty()
            || (self.weight < limits::BATCH_COMMANDS_MAX
                && self.builder.bytes() + bytes <= limits::BATCH_BYTES_MAX)
    }

    fn is_large(&self) -> bool {
        self.items.len() >= limits::LARGE_BATCH_COMMANDS_MIN
            || self.builder.bytes() >= limits::LARGE_BATCH_BYTES_MIN
    }

    fn push(&mut self, item: &BatchItem, pending: PendingItem, waiting_since: Option<Instant>) {
        self.builder.push(item);
        self.weight += item.command.properties().weight;
        self.items.push(pending);
        if let Some(waiting_since) = waiting_since {
            self.oldest_waiting_since = Some(
                self.oldest_waiting_since
                    .map_or(waiting_since, |oldest| oldest.min(waiting_since)),
            );
        }
    }
}
