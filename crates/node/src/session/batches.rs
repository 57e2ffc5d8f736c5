#[cfg(feature = "model")]
mod model;

use std::{collections::VecDeque, sync::Arc, time::Instant};

use bytes::Bytes;
use trellis_queue::{BatchItem, Command, UndeliveredJobs, WorkerInfo};
use trellis_rpc::codec::BatchBuilder;
use trellis_types::{ConnectionId, IncarnationId, TubeName, limits};

/// Who is to be told what becomes of one item of a batch.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) enum PendingItem {
    /// A call of a client: the slot of that number.
    Request { connection: ConnectionId, slot: u64 },
    /// A reference of the origin itself; perhaps a `use` or `watch` waits for it.
    TubeRef {
        tube: TubeName,
        set: bool,
        waiter: Option<(ConnectionId, u64)>,
    },
    /// Keeps a tube that is about to lose this origin's reference, if it is paused.
    KeepPause(TubeName),
    /// A half-closed client waits no longer.
    CancelReserve(ConnectionId),
    /// Names the worker of a session.
    Identify(ConnectionId, Arc<WorkerInfo>),
    /// A session is over; `unseen` is what its client was not told of.
    CloseSession {
        connection: ConnectionId,
        undelivered: UndeliveredJobs,
        /// It ended without a `quit`, while this node goes on.
        lost: bool,
        /// How long its reservations are orphaned.
        orphan_ms: u64,
    },
}

/// A batch that has been handed to no leader yet: it may still grow or lose riders.
#[derive(Clone)]
pub(crate) struct UnsentBatch {
    /// Its local name. Batches are handed in this order, and a name is never used again.
    pub(crate) id: u64,
    pub(crate) items: Vec<PendingItem>,
    /// When the command that waits longest could first be submitted.
    pub(crate) oldest_waiting_since: Option<Instant>,
    builder: BatchBuilder,
    /// How many messages its commands may move: what applying it takes.
    weight: usize,
    /// What it takes of the node-wide budget.
    budget_bytes: usize,
}

/// A batch that has been handed to a leader: its seq and bytes never change again.
#[derive(Clone)]
pub(crate) struct InflightBatch {
    pub(crate) id: u64,
    pub(crate) seq: u64,
    pub(crate) bytes: Bytes,
    pub(crate) items: Vec<PendingItem>,
    pub(crate) oldest_waiting_since: Option<Instant>,
    pub(crate) budget_bytes: usize,
}

/// The batches of one origin that are not applied yet, in order.
#[derive(Clone, Default)]
pub(crate) struct BatchQueue {
    pub(crate) unsent: VecDeque<UnsentBatch>,
    pub(crate) inflight: VecDeque<InflightBatch>,
    last_id: u64,
    last_seq: u64,
    /// All batches up to this number have been handed to some leader.
    last_sent_id: u64,
}

impl BatchQueue {
    /// The number of the batch that an item of about `bytes` would travel in.
    pub(crate) fn next_batch_id(&self, bytes: usize) -> u64 {
        match self.unsent.back() {
            Some(batch) if batch.has_capacity_for(bytes) => batch.id,
            _ => self.last_id + 1,
        }
    }

    /// Puts an item into the growing batch, or into a new one if it does not fit.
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
        batch.push(item, pending, waiting_since, bytes);
        batch.id
    }

    /// Whether a leader may have that batch: its fate is then not ours to decide.
    pub(crate) fn is_sent(&self, id: u64) -> bool {
        id <= self.last_sent_id
    }

    /// Whether what waits has to wait for one in flight: there are as many as may be, or what waits
    /// is small beside them and had better grow meanwhile.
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

    /// Closes the oldest waiting batch and gives it its seq.
    pub(crate) fn send_next(&mut self, incarnation: IncarnationId) -> Option<&InflightBatch> {
        if self.must_wait_for_inflight() {
            return None;
        }
        let batch = self.unsent.pop_front()?;
        self.last_seq += 1;
        self.last_sent_id = batch.id;
        self.inflight.push_back(InflightBatch {
            id: batch.id,
            seq: self.last_seq,
            bytes: batch.builder.finish(incarnation, self.last_seq),
            items: batch.items,
            oldest_waiting_since: batch.oldest_waiting_since,
            budget_bytes: batch.budget_bytes,
        });
        self.inflight.back()
    }

    /// Makes the waiting batches again without the calls for which `keep` has nothing. The rest
    /// stays in the batch it was in: what travels together behind a reserve must not be parted.
    /// Returns the bytes that are free again.
    pub(crate) fn rebuild_unsent(
        &mut self,
        mut command_for: impl FnMut(u64, ConnectionId, u64) -> Option<(Command, Option<Instant>, usize)>,
    ) -> usize {
        let mut freed_bytes = 0;
        for batch in &mut self.unsent {
            freed_bytes += batch.budget_bytes;
            let mut rebuilt = UnsentBatch::new(batch.id);
            for pending in batch.items.drain(..) {
                let (item, waiting_since, bytes) = match &pending {
                    PendingItem::Request { connection, slot } => {
                        match command_for(batch.id, *connection, *slot) {
                            Some((command, waiting_since, bytes)) => (
                                BatchItem {
                                    connection: *connection,
                                    command,
                                },
                                waiting_since,
                                bytes,
                            ),
                            None => continue,
                        }
                    }
                    internal => (internal_item(internal), None, INTERNAL_ITEM_BYTES),
                };
                rebuilt.push(&item, pending, waiting_since, bytes);
            }
            freed_bytes -= rebuilt.budget_bytes;
            *batch = rebuilt;
        }
        self.unsent.retain(|batch| !batch.items.is_empty());
        freed_bytes
    }

    /// What all of them take of the budget.
    pub(crate) fn budget_bytes(&self) -> usize {
        self.unsent
            .iter()
            .map(|batch| batch.budget_bytes)
            .sum::<usize>()
            + self
                .inflight
                .iter()
                .map(|batch| batch.budget_bytes)
                .sum::<usize>()
    }

    /// Forgets everything but the numbers, for a new origin.
    pub(crate) fn reset(&mut self) {
        self.unsent.clear();
        self.inflight.clear();
        self.last_seq = 0;
        self.last_sent_id = self.last_id;
    }
}

/// Bytes of an item of the origin itself, roughly.
pub(crate) const INTERNAL_ITEM_BYTES: usize = 64;

/// The item of a rider that is no call.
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
        } => BatchItem {
            connection: *connection,
            command: Command::CloseSession {
                undelivered: undelivered.clone(),
                lost: *lost,
                keep_ms: *orphan_ms,
            },
        },
        // Never asked for: the item of a call comes from its connection.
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
            budget_bytes: 0,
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

    fn push(
        &mut self,
        item: &BatchItem,
        pending: PendingItem,
        waiting_since: Option<Instant>,
        bytes: usize,
    ) {
        self.builder.push(item);
        self.weight += item.command.weight();
        self.items.push(pending);
        self.budget_bytes += bytes;
        if let Some(waiting_since) = waiting_since {
            self.oldest_waiting_since = Some(
                self.oldest_waiting_since
                    .map_or(waiting_since, |oldest| oldest.min(waiting_since)),
            );
        }
    }
}
