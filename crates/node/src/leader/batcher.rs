//! Combines the batches of all nodes into log entries, without decoding them.
//!
//! The batches of an incarnation are accepted only from its current stream and in sequence. Any
//! irregularity resets the stream and drops its queued batches. That is safe, because the next
//! stream resends every unapplied batch and the state machine skips those that it has already
//! applied. See design 5.

#[cfg(feature = "model")]
pub(crate) mod model;

use std::collections::VecDeque;

use bytes::Bytes;
use rustc_hash::FxHashMap;
use trellis_rpc::pb::forward_end::Reason;
use trellis_types::{IncarnationId, limits};

use crate::concurrency::Concurrency;

/// Queues batches and decides when they are proposed.
#[derive(Clone, Debug, Default)]
pub(crate) struct ProposalBatcher {
    cursors: FxHashMap<IncarnationId, StreamCursor>,
    queue: VecDeque<QueuedBatch>,
    /// The sizes of the entries that were proposed and have not completed, oldest first.
    in_flight: VecDeque<EntrySize>,
    pub(crate) concurrency: Concurrency,
}

#[derive(Clone, Debug, Hash)]
struct QueuedBatch {
    incarnation: IncarnationId,
    batch: Bytes,
    commands: usize,
}

/// The size of one entry, or the total of several.
#[derive(Clone, Copy, Debug, Default)]
struct EntrySize {
    bytes: usize,
    commands: usize,
}

impl EntrySize {
    fn plus(self, bytes: usize, commands: usize) -> Self {
        Self {
            bytes: self.bytes + bytes,
            commands: self.commands + commands,
        }
    }
}

#[derive(Clone, Debug)]
struct StreamCursor {
    stream: u64,
    /// The sequence number that must arrive next. The first batch of a stream may have any number.
    next_seq: Option<u64>,
    queued: usize,
}

/// The batches of one entry, and the incarnations that sent them.
#[derive(Debug, PartialEq)]
pub(crate) struct DraftEntry {
    pub(crate) batches: Vec<Bytes>,
    pub(crate) incarnations: Vec<IncarnationId>,
}

impl ProposalBatcher {
    /// Makes `stream` the incarnation's current stream, and returns the stream that it replaces.
    pub(crate) fn open(&mut self, incarnation: IncarnationId, stream: u64) -> Option<u64> {
        let previous = self.close(incarnation);
        self.cursors.insert(
            incarnation,
            StreamCursor {
                stream,
                next_seq: None,
                queued: 0,
            },
        );
        previous
    }

    /// Removes the incarnation's stream and returns its ID. Its queued batches are dropped; the
    /// node will resend them.
    pub(crate) fn close(&mut self, incarnation: IncarnationId) -> Option<u64> {
        let cursor = self.cursors.remove(&incarnation)?;
        if cursor.queued > 0 {
            self.queue
                .retain(|queued| queued.incarnation != incarnation);
        }
        Some(cursor.stream)
    }

    /// Queues a batch that contains `commands` commands. An error is the reason for which the
    /// caller must close the stream.
    pub(crate) fn accept(
        &mut self,
        incarnation: IncarnationId,
        stream: u64,
        seq: u64,
        commands: usize,
        batch: Bytes,
    ) -> Result<(), Reason> {
        let cursor = match self.cursors.get_mut(&incarnation) {
            Some(cursor) if cursor.stream == stream => cursor,
            _ => return Err(Reason::Reset),
        };
        if cursor.next_seq.is_some_and(|next_seq| next_seq != seq) {
            return Err(Reason::Reset);
        }
        if cursor.queued >= limits::BATCHES_IN_FLIGHT_MAX {
            return Err(Reason::Busy);
        }
        cursor.next_seq = Some(seq + 1);
        cursor.queued += 1;
        self.queue.push_back(QueuedBatch {
            incarnation,
            batch,
            commands,
        });
        Ok(())
    }

    /// Returns the last sequence number accepted on the incarnation's stream, or 0 if there is
    /// none.
    pub(crate) fn last_accepted_seq(&self, incarnation: IncarnationId) -> u64 {
        self.cursors
            .get(&incarnation)
            .and_then(|cursor| cursor.next_seq)
            .map_or(0, |next_seq| next_seq - 1)
    }

    pub(crate) fn has_entries_in_flight(&self) -> bool {
        !self.in_flight.is_empty()
    }

    /// Removes the next entry from the queue, if one should be proposed now.
    ///
    /// A commit costs about the same whatever the entry's size, so queued batches wait while they
    /// have fewer commands than the entries in flight. With many clients this settles into two
    /// large entries that alternate; an idle leader proposes at once.
    pub(crate) fn next_entry(&mut self, in_flight_bytes_max: usize) -> Option<DraftEntry> {
        let in_flight = total(self.in_flight.iter().copied());
        // A closure, because this function runs after every event and rarely needs the sum.
        let is_small = || {
            let queued_size = total(self.queue.iter().map(|queued| EntrySize {
                bytes: queued.batch.len(),
                commands: queued.commands,
            }));
            queued_size.commands < in_flight.commands
                && queued_size.bytes < limits::LARGE_ENTRY_BYTES_MIN
        };
        // The byte limit sends huge entries one at a time. Several at once would keep followers too
        // busy to process heartbeats.
        let full = self.in_flight.len() >= limits::ENTRIES_IN_FLIGHT_MAX
            || in_flight.bytes >= in_flight_bytes_max;
        if self.queue.is_empty() || full || (!self.in_flight.is_empty() && is_small()) {
            return None;
        }
        let mut entry = DraftEntry {
            batches: Vec::new(),
            incarnations: Vec::new(),
        };
        let mut size = EntrySize::default();
        while let Some(next) = self.queue.pop_front_if(|next| {
            entry.batches.is_empty() || size.bytes + next.batch.len() <= limits::ENTRY_BYTES_MAX
        }) {
            size = size.plus(next.batch.len(), next.commands);
            if let Some(cursor) = self.cursors.get_mut(&next.incarnation) {
                cursor.queued = cursor.queued.saturating_sub(1);
            }
            if !entry.incarnations.contains(&next.incarnation) {
                entry.incarnations.push(next.incarnation);
            }
            entry.batches.push(next.batch);
        }
        self.concurrency
            .observe(size.commands + self.in_flight.len());
        self.in_flight.push_back(size);
        Some(entry)
    }

    /// Records that an entry was applied or has failed.
    pub(crate) fn on_entry_completed(&mut self) {
        // Entries complete in log order unless they fail, so the oldest is a good enough match.
        self.in_flight.pop_front();
    }
}

fn total(sizes: impl Iterator<Item = EntrySize>) -> EntrySize {
    sizes.fold(EntrySize::default(), |sum, size| {
        sum.plus(size.bytes, size.commands)
    })
}

#[cfg(test)]
mod tests {
    use trellis_types::{Epoch, NodeId};

    use super::*;

    const BYTES_MAX: usize = 32 * 1024 * 1024;

    fn incarnation(node: u64) -> IncarnationId {
        IncarnationId {
            node: NodeId(node),
            epoch: Epoch(1),
        }
    }

    fn batch(text: &'static str) -> Bytes {
        Bytes::from_static(text.as_bytes())
    }

    #[test]
    fn batches_of_all_nodes_share_an_entry_in_arrival_order() {
        let mut batcher = ProposalBatcher::default();
        let (a, b) = (incarnation(1), incarnation(2));
        batcher.open(a, 1);
        batcher.open(b, 2);
        assert_eq!(batcher.accept(a, 1, 7, 1, batch("a7")), Ok(()));
        assert_eq!(batcher.accept(b, 2, 1, 1, batch("b1")), Ok(()));
        assert_eq!(batcher.accept(a, 1, 8, 1, batch("a8")), Ok(()));
        assert_eq!(batcher.last_accepted_seq(a), 8);
        let entry = batcher.next_entry(BYTES_MAX).expect("batches are queued");
        assert_eq!(entry.batches, [batch("a7"), batch("b1"), batch("a8")]);
        assert_eq!(entry.incarnations, [a, b]);
        assert_eq!(batcher.next_entry(BYTES_MAX), None);
    }

    #[test]
    fn a_gap_resets_the_stream() {
        let mut batcher = ProposalBatcher::default();
        batcher.open(incarnation(1), 1);
        assert_eq!(batcher.accept(incarnation(1), 1, 3, 1, batch("3")), Ok(()));
        assert_eq!(
            batcher.accept(incarnation(1), 1, 5, 1, batch("5")),
            Err(Reason::Reset)
        );
        assert_eq!(
            batcher.accept(incarnation(1), 9, 4, 1, batch("4")),
            Err(Reason::Reset)
        );
    }

    #[test]
    fn a_new_stream_replaces_the_old_one_and_drops_its_batches() {
        let mut batcher = ProposalBatcher::default();
        let a = incarnation(1);
        batcher.open(a, 1);
        assert_eq!(batcher.accept(a, 1, 3, 1, batch("old 3")), Ok(()));
        assert_eq!(batcher.open(a, 2), Some(1));
        assert_eq!(
            batcher.accept(a, 1, 4, 1, batch("old 4")),
            Err(Reason::Reset)
        );
        assert_eq!(batcher.accept(a, 2, 3, 1, batch("3")), Ok(()));
        assert_eq!(
            batcher.next_entry(BYTES_MAX).map(|entry| entry.batches),
            Some(vec![batch("3")])
        );
    }

    #[test]
    fn one_huge_entry_is_in_flight_at_a_time() {
        let mut batcher = ProposalBatcher::default();
        let a = incarnation(1);
        batcher.open(a, 1);
        let huge = Bytes::from(vec![0; BYTES_MAX + 1]);
        assert_eq!(batcher.accept(a, 1, 1, 1, huge.clone()), Ok(()));
        assert_eq!(batcher.accept(a, 1, 2, 1, huge), Ok(()));
        assert!(
            batcher.next_entry(BYTES_MAX).is_some(),
            "the first entry is proposed whatever its size"
        );
        assert_eq!(batcher.next_entry(BYTES_MAX), None);
        batcher.on_entry_completed();
        assert!(batcher.next_entry(BYTES_MAX).is_some());
    }

    #[test]
    fn entries_in_flight_and_batches_of_one_incarnation_are_bounded() {
        let mut batcher = ProposalBatcher::default();
        let a = incarnation(1);
        batcher.open(a, 1);
        let large = Bytes::from(vec![0; limits::LARGE_ENTRY_BYTES_MIN]);
        for seq in 1..=limits::ENTRIES_IN_FLIGHT_MAX as u64 {
            assert_eq!(batcher.accept(a, 1, seq, 1, large.clone()), Ok(()));
            assert!(
                batcher.next_entry(BYTES_MAX).is_some(),
                "a large entry does not wait"
            );
        }
        let next = limits::ENTRIES_IN_FLIGHT_MAX as u64 + 1;
        for seq in next..next + limits::BATCHES_IN_FLIGHT_MAX as u64 {
            assert_eq!(batcher.accept(a, 1, seq, 1, large.clone()), Ok(()));
        }
        assert_eq!(
            batcher.next_entry(BYTES_MAX),
            None,
            "enough entries are in flight"
        );
        let seq = next + limits::BATCHES_IN_FLIGHT_MAX as u64;
        assert_eq!(batcher.accept(a, 1, seq, 1, batch("x")), Err(Reason::Busy));
        batcher.on_entry_completed();
        assert_eq!(
            batcher
                .next_entry(BYTES_MAX)
                .map(|entry| entry.batches.len()),
            Some(limits::BATCHES_IN_FLIGHT_MAX)
        );
    }

    #[test]
    fn a_small_entry_waits_while_more_commands_are_in_flight() {
        let mut batcher = ProposalBatcher::default();
        let a = incarnation(1);
        batcher.open(a, 1);
        assert_eq!(batcher.accept(a, 1, 1, 10, batch("1")), Ok(()));
        assert!(
            batcher.next_entry(BYTES_MAX).is_some(),
            "an idle leader proposes at once"
        );
        assert_eq!(batcher.accept(a, 1, 2, 4, batch("2")), Ok(()));
        assert_eq!(batcher.next_entry(BYTES_MAX), None, "10 are in flight");
        assert_eq!(batcher.accept(a, 1, 3, 6, batch("3")), Ok(()));
        assert_eq!(
            batcher
                .next_entry(BYTES_MAX)
                .map(|entry| entry.batches.len()),
            Some(2)
        );
        assert_eq!(batcher.accept(a, 1, 4, 10, batch("4")), Ok(()));
        assert_eq!(batcher.next_entry(BYTES_MAX), None, "20 are in flight");
        batcher.on_entry_completed();
        assert!(batcher.next_entry(BYTES_MAX).is_some(), "10 are left");
        assert_eq!(batcher.accept(a, 1, 5, 1, batch("5")), Ok(()));
        batcher.on_entry_completed();
        assert_eq!(batcher.next_entry(BYTES_MAX), None);
        batcher.on_entry_completed();
        assert!(
            batcher.next_entry(BYTES_MAX).is_some(),
            "nothing is in flight"
        );
    }

    #[test]
    fn a_large_batch_gets_its_own_entry() {
        let mut batcher = ProposalBatcher::default();
        batcher.open(incarnation(1), 1);
        let large = Bytes::from(vec![0; limits::ENTRY_BYTES_MAX + 1]);
        for (seq, batch) in [batch("s"), large.clone(), batch("s")]
            .into_iter()
            .enumerate()
        {
            assert_eq!(
                batcher.accept(incarnation(1), 1, seq as u64, 1, batch),
                Ok(())
            );
        }
        let mut sizes = Vec::new();
        while let Some(entry) = batcher.next_entry(BYTES_MAX) {
            sizes.push(entry.batches.len());
            batcher.on_entry_completed();
        }
        assert_eq!(sizes, [1, 1, 1]);
    }
}
