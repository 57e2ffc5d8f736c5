//! Exposes [`ProposalBatcher`] to the model checker.

use std::hash::{Hash, Hasher};

use bytes::Bytes;
use trellis_types::IncarnationId;

use crate::leader::ProposalBatcher;

/// A public wrapper that the model checker can clone and hash.
#[derive(Clone, Debug, Default)]
pub struct ModelBatcher(ProposalBatcher);

impl ModelBatcher {
    pub fn open(&mut self, incarnation: IncarnationId, stream: u64) {
        self.0.open(incarnation, stream);
    }

    pub fn close(&mut self, incarnation: IncarnationId) {
        self.0.close(incarnation);
    }

    /// Queues a batch. Returns false if the stream must be closed.
    pub fn accept(
        &mut self,
        incarnation: IncarnationId,
        stream: u64,
        seq: u64,
        batch: Bytes,
    ) -> bool {
        self.0.accept(incarnation, stream, seq, 1, batch).is_ok()
    }

    pub fn has_queued_batches(&self) -> bool {
        !self.0.queue.is_empty()
    }

    /// Removes the next entry and completes it at once, so that the limits on entries in flight do
    /// not apply.
    pub fn next_entry(&mut self) -> Option<(Vec<Bytes>, Vec<IncarnationId>)> {
        let entry = self.0.next_entry(usize::MAX)?;
        self.0.on_entry_completed();
        Some((entry.batches, entry.incarnations))
    }

    /// Hashes the state that determines future behavior. Stream IDs are left out, so that
    /// equivalent states match.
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
