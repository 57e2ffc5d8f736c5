use std::{
    hash::{Hash, Hasher},
    time::Instant,
};

use bytes::Bytes;
use trellis_rpc::codec::{decode_batch, encode_batch};
use trellis_types::IncarnationId;

use super::{BatchQueue, InflightBatch, PendingItem};

impl BatchQueue {
    /// Everything that decides what happens next. Numbers of batches count from the last one, so
    /// that it does not matter how many there have been.
    pub(crate) fn fingerprint(&self, start: Instant, hash: &mut impl Hasher) {
        let offset = |oldest: Option<Instant>| oldest.map(|oldest| oldest.duration_since(start));
        (self.last_seq, self.last_id - self.last_sent_id).hash(hash);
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

    /// How long ago a batch of that number was, in batches.
    pub(crate) fn age_of(&self, id: u64) -> u64 {
        self.last_id + 1 - id
    }

    /// Breaks a rule: everything that is not applied becomes one new batch under the first seq.
    /// Returns the riders and the number that they ride under now.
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
            merged.budget_bytes += batch.budget_bytes;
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
