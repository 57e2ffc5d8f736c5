//! Lets a review skip the failed jobs that no new record concerns.
//!
//! A queue keeps failed jobs for days, and each new success may be a later run of one. The leader
//! therefore caches the hashes of their framework IDs by history segment. It reads a segment's jobs
//! again only if the segment has changed, or if a new record matches one of them.

use std::{
    collections::BTreeMap,
    hash::{DefaultHasher, Hasher},
    io,
};

use trellis_node::{IndexTerm, RecordId, StoredRecord};
use trellis_queue::managed::{HistorySegment, SegmentKind};
use trellis_types::{JobId, Timestamp};

use super::{scan::QueueHistory, successors::original_of};
use crate::history::identity;

/// A queue's cache takes no more segments once it has this many IDs, which need 8 MB.
const IDS_MAX: usize = 1_000_000;

/// The framework IDs of one queue's failed jobs, by segment number.
#[derive(Default)]
pub(super) struct IdCache(BTreeMap<u64, SegmentIds>);

struct SegmentIds {
    /// The segment as it was when the IDs were read.
    segment: HistorySegment,
    /// The sorted hashes. A collision only causes a needless read.
    hashes: Box<[u64]>,
}

impl IdCache {
    /// Returns segments whose failed jobs have no successor that finished at or after `since`.
    pub(super) fn unaffected_segments(
        &mut self,
        history: &QueueHistory<'_>,
        since: Timestamp,
    ) -> io::Result<Vec<(u64, HistorySegment)>> {
        self.update(history, since)?;
        let mut unaffected: Vec<_> = self.0.iter().collect();
        for (number, segment) in &history.segments {
            if segment.last_at < since || unaffected.is_empty() {
                continue;
            }
            history
                .reader
                .scan(*number, None, RecordId::FIRST, &mut |stored| {
                    if stored.record.at >= since
                        && let Some(exit) = &stored.record.exit
                    {
                        let id_hash = hash_id(&stored);
                        let original = original_of(&exit.labels);
                        // A job whose ID was not kept can be a later run of any failed job.
                        let is_known = exit.keeps_body || id_hash.is_some();
                        unaffected.retain(|(_, ids)| is_known && !ids.matches(id_hash, original));
                    }
                    !unaffected.is_empty()
                })?;
        }
        Ok(unaffected
            .into_iter()
            .map(|(number, ids)| (*number, ids.segment))
            .collect())
    }

    fn update(&mut self, history: &QueueHistory<'_>, since: Timestamp) -> io::Result<()> {
        let mut earlier = std::mem::take(&mut self.0);
        let mut count = 0;
        for &(number, segment) in &history.segments {
            if count >= IDS_MAX || !has_only_old_failures(&segment, since) {
                continue;
            }
            let ids = match earlier.remove(&number) {
                Some(ids) if ids.segment == segment => ids,
                _ => SegmentIds::read(history, number, segment)?,
            };
            count += ids.hashes.len();
            self.0.insert(number, ids);
        }
        Ok(())
    }
}

impl SegmentIds {
    fn read(history: &QueueHistory<'_>, number: u64, segment: HistorySegment) -> io::Result<Self> {
        let mut hashes: Vec<u64> = Vec::new();
        history.reader.scan(
            number,
            Some(IndexTerm::FAILED),
            RecordId::FIRST,
            &mut |stored| {
                hashes.extend(hash_id(&stored));
                true
            },
        )?;
        hashes.sort_unstable();
        Ok(Self {
            segment,
            hashes: hashes.into(),
        })
    }

    /// Returns whether a job with this framework ID, or a copy of `original`, may be a successor of
    /// one of the segment's failed jobs.
    fn matches(&self, id_hash: Option<u64>, original: Option<JobId>) -> bool {
        id_hash.is_some_and(|hash| self.hashes.binary_search(&hash).is_ok())
            || original.is_some_and(|job| self.segment.covers(job))
    }
}

/// Returns whether the segment has failed jobs, and a review that began at `since` knew them all.
/// A segment from below feature level 7 does not say when it last gained one.
fn has_only_old_failures(segment: &HistorySegment, since: Timestamp) -> bool {
    segment.kind != SegmentKind::Legacy
        && segment.unresolved() > 0
        && segment.last_at < since
        && !segment.has_changed_since(since)
}

fn hash_id(stored: &StoredRecord) -> Option<u64> {
    let mut hasher = DefaultHasher::new();
    hasher.write(identity::framework_id(stored)?.as_bytes());
    Some(hasher.finish())
}
