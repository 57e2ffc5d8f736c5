//! Memos: what requests stood for, so that a repeated one has no second effect.

use std::collections::{BTreeMap, BTreeSet};

use trellis_types::Timestamp;

use super::{super::Machine, memory::dedup_record_bytes};
use crate::{
    Key, TubeId,
    managed::{DedupRecord, IdempotencyKey},
};

/// Expired memos are removed at multiples of this many milliseconds, so that they cause few log entries.
const SWEEP_INTERVAL_MS: u64 = 5_000;

/// All memos, by what they are asked for and by their end.
#[derive(Clone, Debug, Default, PartialEq)]
pub(in super::super) struct DedupTable {
    pub(super) by_hash: BTreeMap<[u64; 2], DedupRecord>,
    by_expiry: BTreeSet<(Timestamp, [u64; 2])>,
}

impl DedupTable {
    pub(super) fn insert(&mut self, hash: [u64; 2], record: DedupRecord) -> Option<DedupRecord> {
        let expires_at = record.expires_at;
        let previous = self.by_hash.insert(hash, record);
        if let Some(previous) = &previous {
            self.by_expiry.remove(&(previous.expires_at, hash));
        }
        self.by_expiry.insert((expires_at, hash));
        previous
    }

    fn remove(&mut self, hash: [u64; 2]) -> Option<DedupRecord> {
        let record = self.by_hash.remove(&hash)?;
        self.by_expiry.remove(&(record.expires_at, hash));
        Some(record)
    }

    pub(in super::super) fn get(&self, hash: [u64; 2]) -> Option<&DedupRecord> {
        self.by_hash.get(&hash)
    }

    pub(in super::super) fn iter(&self) -> impl Iterator<Item = (&[u64; 2], &DedupRecord)> {
        self.by_hash.iter()
    }
}

impl Machine {
    /// What this queue remembers under that name, if it has not ended.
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
            self.counts.extra_job_equivalents = self
                .counts
                .extra_job_equivalents
                .saturating_sub(record_weight(&previous));
        }
        self.counts.extra_job_equivalents =
            self.counts.extra_job_equivalents.saturating_add(weight);
    }

    pub(in super::super) fn remove_dedup(&mut self, hash: [u64; 2]) {
        if self.dedup_records.get(hash).is_none() {
            return;
        }
        self.mark_dirty(Key::DedupRecord(hash));
        if let Some(record) = self.dedup_records.remove(hash) {
            self.account_memory(dedup_record_bytes(&record), 0);
            self.counts.extra_job_equivalents = self
                .counts
                .extra_job_equivalents
                .saturating_sub(record_weight(&record));
        }
    }

    /// When the oldest memo is removed, unless a command removes it first. Below level 4 only commands do.
    pub(in super::super) fn next_dedup_sweep(&self) -> Option<Timestamp> {
        let (expires_at, _) = self
            .dedup_records
            .by_expiry
            .first()
            .filter(|_| self.at_level_4())?;
        // A memo without an end overflows.
        let at = expires_at.0.checked_next_multiple_of(SWEEP_INTERVAL_MS);
        at.map(Timestamp)
    }

    /// Forgets memos that have ended, the oldest of the whole cluster first. Called with twice as many as
    /// a command can make, so that they never pile up.
    pub(in super::super) fn remove_expired_dedup(&mut self, limit: usize) {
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

    /// The name under which a request is remembered, with its fingerprint. Keys belong to their caller from level 3, but
    /// one that was recorded earlier still matches until it expires.
    pub(super) fn request_dedup_key(
        &self,
        tube: TubeId,
        idempotency_key: IdempotencyKey,
    ) -> ([u64; 2], u64) {
        let shared = self.dedup_key(tube, idempotency_key.hash);
        let scoped = idempotency_key
            .scoped_hash
            .filter(|_| self.at_level_3() && self.dedup_record(shared).is_none());
        let key = scoped.map_or(shared, |hash| self.dedup_key(tube, hash));
        (key, idempotency_key.fingerprint)
    }

    /// The name of a memo of this queue: a queue that was made again remembers nothing.
    pub(super) fn dedup_key(&self, tube: TubeId, hash: [u64; 2]) -> [u64; 2] {
        let salt = self
            .managed(tube)
            .map_or(0, |managed| managed.config.salt ^ tube.0.rotate_left(32));
        let [first, second] = hash;
        [first ^ salt, second ^ salt.rotate_left(17)]
    }
}

/// What a memo weighs, in ready jobs.
pub(super) fn record_weight(record: &DedupRecord) -> u64 {
    let messages = u64::try_from(record.messages.len()).unwrap_or(u64::MAX);
    1_u64.saturating_add(messages / 8)
}
