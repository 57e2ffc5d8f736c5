use std::hash::{Hash, Hasher};

use bytes::Bytes;
use trellis_types::IncarnationId;

use super::ProposalBatcher;

/// The leader's merger as a value.
#[derive(Clone, Debug, Default)]
pub struct ModelBatcher(ProposalBatcher);

impl ModelBatcher {
    /// A new stream of an origin takes the place of the one before.
    pub fn open(&mut self, incarnation: IncarnationId, stream: u64) {
        self.0.open(incarnation, stream);
    }

    /// The stream of an origin is over.
    pub fn close(&mut self, incarnation: IncarnationId) {
        self.0.close(incarnation);
    }

    /// A batch of an origin; `false` if its stream has to end.
    pub fn accept(
        &mut self,
        incarnation: IncarnationId,
        stream: u64,
        seq: u64,
        batch: Bytes,
    ) -> bool {
        self.0.accept(incarnation, stream, seq, 1, batch).is_ok()
    }

    /// Whether anything waits to be proposed.
    pub fn has_queued_batches(&self) -> bool {
        !self.0.queue.is_empty()
    }

    /// What waits, as one entry. The bound of entries in flight plays no part.
    pub fn next_entry(&mut self) -> Option<(Vec<Bytes>, Vec<IncarnationId>)> {
        let entry = self.0.next_entry()?;
        self.0.on_entry_completed();
        Some((entry.batches, entry.incarnations))
    }

    /// Everything that decides what happens next, names of streams aside.
    pub fn fingerprint(&self, hash: &mut impl Hasher) {
        let mut cursors: Vec<_> = self
            .0
            .cursors
            .iter()
            .map(|(incarnation, cursor)| (*incarnation, cursor.next_seq, cursor.queued))
            .collect();
        cursors.sort_unstable();
        cursors.hash(hash);
        self.0.queue.hash(hash);
    }
}
