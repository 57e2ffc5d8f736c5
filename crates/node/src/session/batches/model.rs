//! Model checker support for [`BatchQueue`].

use std::{
    hash::{Hash, Hasher},
    time::Instant,
};

use bytes::Bytes;
use trellis_rpc::codec::{decode_batch, encode_batch};
use trellis_types::IncarnationId;

use super::{BatchQueue, InflightBatch, PendingItem};

impl BatchQueue {
    pub(crate) fn has_deferred(&self) -> bool {
        !self.deferred.is_empty()
    }

    /// Hashes the state that determines future behavior. Batch IDs are hashed relative to the
    /// latest one, so that states that differ only in their absolute IDs are equal.
    pub(crate) fn fingerprint(&self, start: Instant, hash: &mut impl Hasher) {
        let offset = |oldest: Option<Instant>| oldest.map(|oldest| oldest.duration_since(start));
        (self.last_seq, self.last_id - self.last_sent_id).hash(hash);
        self.deferred.hash(hash);
        self.unsent.len().hash(hash);
        for batch in &self.unsent {
            (self.last_id - batch.id, offset(batch.oldest_waiting_since)).hash(hash);
            batch.items.hash(hash);
            batch
                .builder
                .clone()
                .finish(IncarnationId::default(), 0)
                .hash(hash);
        }
        self.inflight.len().hash(hash);
        for batch in &self.inflight {
            (
                self.last_id - batch.id,
                batch.seq,
                offset(batch.oldest_waiting_since),
            )
                .hash(hash);
            batch.items.hash(hash);
            batch.bytes.hash(hash);
        }
    }

    /// Returns the batch's ID relative to the newest batch, whose age is 1.
    pub(crate) fn age_of(&self, id: u64) -> u64 {
        self.last_id + 1 - id
    }

    /// Breaks the design on purpose: sends what may be sent, then merges all batches in flight
    /// under the first one's sequence number. Returns the merged batch's ID and items.
    pub(crate) fn merge_inflight(
        &mut self,
        incarnation: IncarnationId,
    ) -> Option<(u64, Vec<PendingItem>)> {
        while self.send_next(incarnation).is_some() {}
        let first = self.inflight.pop_front()?;
        let mut decoded = decode(first.bytes)?;
        let mut merged = InflightBatch {
            bytes: Bytes::new(),
            ..first
        };
        for batch in self.inflight.drain(..) {
            decoded.items.extend(decode(batch.bytes)?.items);
            merged.items.extend(batch.items);
        }
        merged.bytes = encode_batch(&decoded);
        self.last_seq = merged.seq;
        let (id, items) = (merged.id, merged.items.clone());
        self.inflight.push_back(merged);
        Some((id, items))
    }
}

fn decode(bytes: Bytes) -> Option<trellis_queue::Batch> {
    decode_batch(bytes).ok()
}
