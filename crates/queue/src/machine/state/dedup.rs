//! The table of deduplication records (design 16.5).

use std::collections::{BTreeMap, BTreeSet};

use trellis_types::Timestamp;

use crate::managed::DedupRecord;

/// The deduplication records of all queues, indexed by hash and by expiry.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct DedupTable {
    by_hash: BTreeMap<[u64; 2], DedupRecord>,
    pub(crate) by_expiry: BTreeSet<(Timestamp, [u64; 2])>,
}

impl DedupTable {
    pub(crate) fn insert(&mut self, hash: [u64; 2], record: DedupRecord) -> Option<DedupRecord> {
        let expires_at = record.expires_at;
        let previous = self.by_hash.insert(hash, record);
        if let Some(previous) = &previous {
            self.by_expiry.remove(&(previous.expires_at, hash));
        }
        self.by_expiry.insert((expires_at, hash));
        previous
    }

    pub(crate) fn remove(&mut self, hash: [u64; 2]) -> Option<DedupRecord> {
        let record = self.by_hash.remove(&hash)?;
        self.by_expiry.remove(&(record.expires_at, hash));
        Some(record)
    }

    pub(crate) fn get(&self, hash: [u64; 2]) -> Option<&DedupRecord> {
        self.by_hash.get(&hash)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&[u64; 2], &DedupRecord)> {
        self.by_hash.iter()
    }
}
