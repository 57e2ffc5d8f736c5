//! Keeps the most recently written job bodies in memory.

use std::collections::VecDeque;

use bytes::Bytes;
use parking_lot::Mutex;
use trellis_types::JobId;

/// A size-limited cache of the most recently written bodies, which evicts the oldest first. Most
/// queues are short, so a job is usually reserved soon after it is put.
///
/// Job IDs increase and windows are written in order, so the entries are sorted by ID and can be
/// found by binary search.
pub(super) struct BodyCache {
    bytes_max: usize,
    entries: Mutex<CacheEntries>,
}

#[derive(Default)]
struct CacheEntries {
    /// Sorted by job ID. A deleted job leaves `None` in its entry until that is evicted.
    bodies: VecDeque<(JobId, Option<Bytes>)>,
    bytes: usize,
}

/// The memory that is counted for an entry in addition to its body.
const ENTRY_OVERHEAD_BYTES: usize = 64;

impl BodyCache {
    pub(super) fn new(bytes_max: usize) -> Self {
        Self {
            bytes_max,
            entries: Mutex::default(),
        }
    }

    pub(super) fn get(&self, job: JobId) -> Option<Bytes> {
        let entries = self.entries.lock();
        let position = entries.position(job)?;
        entries.bodies[position].1.clone()
    }

    /// Adds the bodies of new jobs, which must be sorted by ID.
    ///
    /// Each body is copied, so that a slice cannot keep a larger buffer in memory.
    pub(super) fn extend(&self, bodies: &[(JobId, Bytes)]) {
        let mut entries = self.entries.lock();
        for (job, body) in bodies {
            if body.len() + ENTRY_OVERHEAD_BYTES > self.bytes_max {
                continue;
            }
            // IDs can go backwards only if the state was replaced. Clear the cache so that it stays
            // sorted.
            if entries.bodies.back().is_some_and(|(last, _)| last >= job) {
                *entries = CacheEntries::default();
            }
            entries.bytes += body.len() + ENTRY_OVERHEAD_BYTES;
            entries
                .bodies
                .push_back((*job, Some(Bytes::copy_from_slice(body))));
        }
        while entries.bytes > self.bytes_max
            && let Some((_, body)) = entries.bodies.pop_front()
        {
            entries.bytes -= body.map_or(0, |body| body.len()) + ENTRY_OVERHEAD_BYTES;
        }
    }

    pub(super) fn remove(&self, job: JobId) {
        let mut entries = self.entries.lock();
        if let Some(position) = entries.position(job)
            && let Some(body) = entries.bodies[position].1.take()
        {
            entries.bytes -= body.len();
        }
    }
}

impl CacheEntries {
    fn position(&self, job: JobId) -> Option<usize> {
        self.bodies.binary_search_by_key(&job, |(job, _)| *job).ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn bodies(ids: std::ops::Range<u64>, text: &'static str) -> Vec<(JobId, Bytes)> {
        ids.map(|id| (JobId(id), Bytes::from_static(text.as_bytes())))
            .collect()
    }

    #[test]
    fn the_oldest_bodies_are_evicted_first() {
        let cache = BodyCache::new(10 * (ENTRY_OVERHEAD_BYTES + 5));
        cache.extend(&bodies(1..8, "first"));
        cache.extend(&bodies(8..14, "later"));
        assert_eq!(cache.get(JobId(3)), None);
        assert_eq!(cache.get(JobId(4)).as_deref(), Some(&b"first"[..]));
        assert_eq!(cache.get(JobId(13)).as_deref(), Some(&b"later"[..]));
    }

    #[test]
    fn removed_bodies_free_their_bytes_and_their_empty_entries_are_bounded() {
        let cache = BodyCache::new(10 * (ENTRY_OVERHEAD_BYTES + 5));
        for id in 1..1_000 {
            cache.extend(&bodies(id..id + 1, "short"));
            cache.remove(JobId(id));
        }
        let entries = cache.entries.lock();
        assert!(entries.bodies.len() <= 10 * (ENTRY_OVERHEAD_BYTES + 5) / ENTRY_OVERHEAD_BYTES);
        assert_eq!(entries.bytes, entries.bodies.len() * ENTRY_OVERHEAD_BYTES);
    }

    /// If a body is a slice of a log entry with many jobs, it must not keep that entry in memory.
    #[test]
    fn a_cached_body_keeps_nothing_else_in_memory() {
        let entry = Bytes::from(vec![7; 100_000]);
        let cache = BodyCache::new(1_000);
        cache.extend(&[(JobId(1), entry.slice(10..20))]);
        assert!(
            entry.is_unique(),
            "the cache holds no reference to the entry"
        );
        assert_eq!(cache.get(JobId(1)).map(|body| body.len()), Some(10));
    }

    #[test]
    fn a_job_id_that_does_not_increase_clears_the_cache() {
        let cache = BodyCache::new(1_000);
        cache.extend(&bodies(5..8, "old"));
        cache.extend(&bodies(6..7, "new"));
        assert_eq!(cache.get(JobId(6)).as_deref(), Some(&b"new"[..]));
        assert_eq!(cache.get(JobId(5)), None);
    }
}
