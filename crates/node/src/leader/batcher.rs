#[cfg(feature = "model")]
pub(crate) mod model;

use std::collections::VecDeque;

use bytes::Bytes;
use rustc_hash::FxHashMap;
use trellis_rpc::pb::forward_end::Reason;
use trellis_types::{IncarnationId, limits};

/// Merges the waiting batches of all origins, unparsed, into entries.
///
/// It takes an origin's batches only in sequence on one stream; any doubt ends the stream, and the
/// next one starts by sending everything again. Source: design 5.
#[derive(Clone, Debug, Default)]
pub(crate) struct ProposalBatcher {
    cursors: FxHashMap<IncarnationId, StreamCursor>,
    queue: VecDeque<QueuedBatch>,
    /// Each entry that is proposed and neither applied nor failed, the oldest first.
    in_flight: VecDeque<EntrySize>,
}

#[derive(Clone, Debug, Hash)]
struct QueuedBatch {
    incarnation: IncarnationId,
    batch: Bytes,
    commands: usize,
}

/// What one or several entries carry.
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
    /// What must come next; the first batch of a stream may have any seq.
    next_seq: Option<u64>,
    queued: usize,
}

/// One entry to be proposed.
#[derive(Debug, PartialEq)]
pub(crate) struct DraftEntry {
    pub(crate) batches: Vec<Bytes>,
    pub(crate) incarnations: Vec<IncarnationId>,
}

impl ProposalBatcher {
    /// A new stream of an origin; the one before, if any, is over.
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

    /// The stream of an origin is over; what it had queued will come again. Returns the stream.
    pub(crate) fn close(&mut self, incarnation: IncarnationId) -> Option<u64> {
        let cursor = self.cursors.remove(&incarnation)?;
        if cursor.queued > 0 {
            self.queue
                .retain(|queued| queued.incarnation != incarnation);
        }
        Some(cursor.stream)
    }

    /// A batch of an origin, of so many commands.
    ///
    /// # Errors
    ///
    /// Why its stream has to end.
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

    /// The last seq taken on the stream of an origin; 0 if none was.
    pub(crate) fn last_accepted_seq(&self, incarnation: IncarnationId) -> u64 {
        self.cursors
            .get(&incarnation)
            .and_then(|cursor| cursor.next_seq)
            .map_or(0, |next_seq| next_seq - 1)
    }

    /// Whether an entry is proposed and neither applied nor failed.
    pub(crate) fn has_entries_in_flight(&self) -> bool {
        !self.in_flight.is_empty()
    }

    /// What waits, as one entry, if another may be in flight.
    ///
    /// A round through the log costs the same whatever rides in it, so what is small beside all
    /// that is in flight waits for company: the entries of many clients become two large ones that
    /// take turns, and few clients never wait for one another.
    pub(crate) fn next_entry(&mut self) -> Option<DraftEntry> {
        let in_flight = total(self.in_flight.iter().copied());
        // Looked at only where it decides: this is asked with every event.
        let is_small = || {
            let queued_size = total(self.queue.iter().map(|queued| EntrySize {
                bytes: queued.batch.len(),
                commands: queued.commands,
            }));
            queued_size.commands < in_flight.commands
                && queued_size.bytes < limits::LARGE_ENTRY_BYTES_MIN
        };
        // One huge entry after the other: many at once would keep followers so busy that they
        // hear no heartbeat.
        let full = self.in_flight.len() >= limits::ENTRIES_IN_FLIGHT_MAX
            || in_flight.bytes >= limits::ENTRIES_IN_FLIGHT_BYTES_MAX;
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
        self.in_flight.push_back(size);
        Some(entry)
    }

    /// An entry is applied or has failed.
    pub(crate) fn on_entry_completed(&mut self) {
        // Whichever it is: they end in the order of the log, but for those that failed.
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
        let entry = batcher.next_entry().expect("batches are queued");
        assert_eq!(entry.batches, [batch("a7"), batch("b1"), batch("a8")]);
        assert_eq!(entry.incarnations, [a, b]);
        assert_eq!(batcher.next_entry(), None);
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
            batcher.next_entry().map(|entry| entry.batches),
            Some(vec![batch("3")])
        );
    }

    #[test]
    fn one_huge_entry_is_in_flight_at_a_time() {
        let mut batcher = ProposalBatcher::default();
        let a = incarnation(1);
        batcher.open(a, 1);
        let huge = Bytes::from(vec![0; limits::ENTRIES_IN_FLIGHT_BYTES_MAX + 1]);
        assert_eq!(batcher.accept(a, 1, 1, 1, huge.clone()), Ok(()));
        assert_eq!(batcher.accept(a, 1, 2, 1, huge), Ok(()));
        assert!(
            batcher.next_entry().is_some(),
            "the first entry is proposed whatever its size"
        );
        assert_eq!(batcher.next_entry(), None);
        batcher.on_entry_completed();
        assert!(batcher.next_entry().is_some());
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
                batcher.next_entry().is_some(),
                "a large entry does not wait"
            );
        }
        let next = limits::ENTRIES_IN_FLIGHT_MAX as u64 + 1;
        for seq in next..next + limits::BATCHES_IN_FLIGHT_MAX as u64 {
            assert_eq!(batcher.accept(a, 1, seq, 1, large.clone()), Ok(()));
        }
        assert_eq!(batcher.next_entry(), None, "enough entries are in flight");
        let seq = next + limits::BATCHES_IN_FLIGHT_MAX as u64;
        assert_eq!(batcher.accept(a, 1, seq, 1, batch("x")), Err(Reason::Busy));
        batcher.on_entry_completed();
        assert_eq!(
            batcher.next_entry().map(|entry| entry.batches.len()),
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
            batcher.next_entry().is_some(),
            "an idle leader proposes at once"
        );
        assert_eq!(batcher.accept(a, 1, 2, 4, batch("2")), Ok(()));
        assert_eq!(batcher.next_entry(), None, "10 are in flight");
        assert_eq!(batcher.accept(a, 1, 3, 6, batch("3")), Ok(()));
        assert_eq!(
            batcher.next_entry().map(|entry| entry.batches.len()),
            Some(2)
        );
        assert_eq!(batcher.accept(a, 1, 4, 10, batch("4")), Ok(()));
        assert_eq!(batcher.next_entry(), None, "20 are in flight");
        batcher.on_entry_completed();
        assert!(batcher.next_entry().is_some(), "10 are left");
        assert_eq!(batcher.accept(a, 1, 5, 1, batch("5")), Ok(()));
        batcher.on_entry_completed();
        assert_eq!(batcher.next_entry(), None);
        batcher.on_entry_completed();
        assert!(batcher.next_entry().is_some(), "nothing is in flight");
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
        while let Some(entry) = batcher.next_entry() {
            sizes.push(entry.batches.len());
            batcher.on_entry_completed();
        }
        assert_eq!(sizes, [1, 1, 1]);
    }
}
