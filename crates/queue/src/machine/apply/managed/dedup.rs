//! Deduplication records, which keep a repeated request or message from taking effect twice
//! (design 16.5).
//!
//! A record is stored under a hash of the client's idempotency key or deduplication ID, mixed with
//! the identity of the queue. It lists the messages that the original sent or pulled. The lookup
//! and the command that it guards are one atomic step, so a retry through any node finds the
//! record.
//!
//! Lookups ignore an expired record, so it can be removed lazily. Sends and pulls remove a few, as
//! do puts when memory is full. A timer removes the rest.

use trellis_types::Timestamp;

use crate::{
    Feature, Key, TubeId,
    machine::{
        Machine,
        state::{
            reduce,
            sizes::{dedup_record_bytes, record_weight},
        },
    },
    managed::{DedupRecord, IdempotencyKey},
};

/// The timer removes expired records only at multiples of this interval, so that it causes few log
/// entries.
const SWEEP_INTERVAL_MS: u64 = 5_000;

impl Machine {
    /// Returns the record stored under `hash`, unless it has expired.
    pub(super) fn dedup_record(&self, hash: [u64; 2]) -> Option<&DedupRecord> {
        let record = self.dedup_records.get(hash)?;
        (record.expires_at > self.meta.now).then_some(record)
    }

    pub(super) fn insert_dedup(&mut self, hash: [u64; 2], record: DedupRecord) {
        self.mark_dirty(Key::DedupRecord(hash));
        let weight = record_weight(&record);
        self.account_memory(0, dedup_record_bytes(&record));
        if let Some(previous) = self.dedup_records.insert(hash, record) {
            self.account_memory(dedup_record_bytes(&previous), 0);
            reduce(
                &mut self.counts.extra_job_equivalents,
                record_weight(&previous),
            );
        }
        self.counts.extra_job_equivalents =
            self.counts.extra_job_equivalents.saturating_add(weight);
    }

    pub(crate) fn remove_dedup(&mut self, hash: [u64; 2]) {
        if self.dedup_records.get(hash).is_none() {
            return;
        }
        self.mark_dirty(Key::DedupRecord(hash));
        if let Some(record) = self.dedup_records.remove(hash) {
            self.account_memory(dedup_record_bytes(&record), 0);
            reduce(
                &mut self.counts.extra_job_equivalents,
                record_weight(&record),
            );
        }
    }

    /// Returns when the timer next removes an expired record.
    pub(crate) fn next_dedup_sweep(&self) -> Option<Timestamp> {
        if !self.has(Feature::DedupSweep) {
            return None;
        }
        let (expires_at, _) = self.dedup_records.by_expiry.first()?;
        // A record without an expiry has `u64::MAX`, which overflows here and yields `None`.
        let at = expires_at.0.checked_next_multiple_of(SWEEP_INTERVAL_MS);
        at.map(Timestamp)
    }

    /// Removes up to `limit` expired records of any queue, oldest first. Sends and pulls pass twice
    /// the number of records that they can add, so that expired records do not accumulate.
    pub(crate) fn remove_expired_dedup(&mut self, limit: usize) {
        for _ in 0..limit {
            match self.dedup_records.by_expiry.first() {
                Some((expires_at, hash)) if *expires_at <= self.meta.now => {
                    let hash = *hash;
                    self.remove_dedup(hash);
                }
                _ => return,
            }
        }
    }

    /// Returns the key of a request's deduplication record, and the request's fingerprint.
    ///
    /// Idempotency keys are scoped to their caller. An existing record under the unscoped key still
    /// matches until it expires, so that a retry across the upgrade is recognized.
    pub(super) fn request_dedup_key(
        &self,
        tube: TubeId,
        idempotency_key: IdempotencyKey,
    ) -> ([u64; 2], u64) {
        let shared = self.dedup_key(tube, idempotency_key.hash);
        let key = if let Some(hash) = idempotency_key.scoped_hash
            && self.has(Feature::ScopedMessageKeys)
            && self.dedup_record(shared).is_none()
        {
            self.dedup_key(tube, hash)
        } else {
            shared
        };
        (key, idempotency_key.fingerprint)
    }

    /// Mixes the queue's salt and tube ID into a hash. Queues therefore do not share records, and a
    /// recreated queue does not find those of its predecessor.
    pub(super) fn dedup_key(&self, tube: TubeId, hash: [u64; 2]) -> [u64; 2] {
        let salt = self
            .managed(tube)
            .map_or(0, |managed| managed.config.salt ^ tube.0.rotate_left(32));
        let [first, second] = hash;
        [first ^ salt, second ^ salt.rotate_left(17)]
    }
}
