//! Finds job bodies for replies, and keeps them readable until they are sent.
//!
//! The state machine holds no bodies. A new body is first in the dirty set, then in a queued window, and finally in
//! RocksDB and, for a while, in the [`BodyCache`].
//!
//! A reply *pins* its body, because the client may read slowly and the job may be deleted meanwhile (design 10.6).
//! There are two kinds of pin:
//!
//! - A [`MemoryPin`] holds the bytes. It is used if the body is not written yet, or is small and cached.
//! - A [`DiskPin`] only increments a count in [`PinCounts`], which postpones the deletion of the body from RocksDB. The
//!   body is read when it is needed.

use std::collections::{HashMap, VecDeque};
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use parking_lot::{Mutex, RwLock};
use prometheus_client::metrics::gauge::Gauge;
use trellis_consensus::{BodySource, BodyStore, HistorySource, PinnedBody};
use trellis_queue::Machine;
use trellis_types::JobId;

use super::context::{StateContext, is_replacing};
use super::generation::Generation;
use super::history::StoredHistory;

/// A size-limited cache of the most recently written bodies, which evicts the oldest first. Most queues are short, so a
/// job is usually reserved soon after it is put.
///
/// Job IDs increase and windows are written in order, so the entries are sorted by ID and can be found by binary
/// search.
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
    /// Each body is copied. The original is a slice of a log entry, and would keep that whole entry in memory.
    pub(super) fn extend(&self, bodies: &[(JobId, Bytes)]) {
        let mut entries = self.entries.lock();
        for (job, body) in bodies {
            if body.len() + ENTRY_OVERHEAD_BYTES > self.bytes_max {
                continue;
            }
            // IDs can go backwards only if the state was replaced. Clear the cache so that it stays sorted.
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

/// The number of [`DiskPin`]s for each job. A body is not deleted from RocksDB while it has any.
#[derive(Default)]
pub(super) struct PinCounts(Mutex<HashMap<JobId, u32>>);

impl PinCounts {
    fn add(&self, job: JobId) {
        *self.0.lock().entry(job).or_default() += 1;
    }

    fn remove(&self, job: JobId) {
        let mut counts = self.0.lock();
        if let Some(count) = counts.get_mut(&job) {
            *count -= 1;
            if *count == 0 {
                counts.remove(&job);
            }
        }
    }

    pub(super) fn is_pinned(&self, job: JobId) -> bool {
        self.0.lock().contains_key(&job)
    }
}

/// A cached body up to this size is pinned in memory, which is cheaper than postponing its deletion from RocksDB.
const MEMORY_PIN_BYTES_MAX: usize = 4 * 1024;

/// Gives the node access to the bodies and the message history of the stored state.
pub(super) struct RocksBodies {
    pub(super) context: Arc<StateContext>,
}

impl BodyStore for RocksBodies {
    fn history(&self, machine: &Machine) -> Box<dyn HistorySource> {
        Box::new(StoredHistory::new(&self.context, machine))
    }

    fn pin_body(&self, job: JobId, bytes: u32) -> PinnedBody {
        if bytes == 0 {
            return PinnedBody::from_bytes(Bytes::new());
        }
        let metrics = &self.context.metrics;
        metrics.pinned_bytes.inc_by(i64::from(bytes));
        let gauge_guard = GaugeGuard {
            bytes,
            gauge: metrics.pinned_bytes.clone(),
        };
        // Read this before looking for the body, so that an install that starts afterwards is detected.
        let install_phase = self.context.install_phase.load(Ordering::SeqCst);
        let unwritten = self.context.unwritten_body(job);
        let cached = match unwritten {
            Some(_) => None,
            None => self.context.cache.get(job),
        };
        if unwritten.is_some() || cached.is_some() {
            metrics.body_hits.inc();
        }
        // A cached body is also in RocksDB. A large one is pinned there, so that a client that does not read cannot
        // keep it in memory after its eviction.
        let cached = cached.filter(|body| body.len() <= MEMORY_PIN_BYTES_MAX);
        match unwritten.or(cached) {
            Some(body) => PinnedBody::from_source(
                bytes,
                MemoryPin {
                    body,
                    _gauge_guard: gauge_guard,
                },
            ),
            None => {
                self.context.pins.add(job);
                PinnedBody::from_source(
                    bytes,
                    DiskPin {
                        job,
                        context: self.context.clone(),
                        generation: self.context.generation(),
                        install_phase,
                        loaded_body: RwLock::new(None),
                        gauge_guard,
                    },
                )
            }
        }
    }
}

/// Subtracts a pin's bytes from the gauge when it is dropped.
struct GaugeGuard {
    bytes: u32,
    gauge: Gauge,
}

impl Drop for GaugeGuard {
    fn drop(&mut self) {
        self.gauge.dec_by(i64::from(self.bytes));
    }
}

/// A pinned body that is held in memory.
struct MemoryPin {
    body: Bytes,
    _gauge_guard: GaugeGuard,
}

impl BodySource for MemoryPin {
    fn in_memory(&self) -> Option<Bytes> {
        Some(self.body.clone())
    }

    fn read(&self) -> io::Result<Bytes> {
        Ok(self.body.clone())
    }
}

/// A pinned body that stays in RocksDB until it is read.
struct DiskPin {
    job: JobId,
    context: Arc<StateContext>,
    /// The generation that was current when the body was pinned. Holding it keeps its files if a snapshot replaces it.
    generation: Arc<Generation>,
    /// The value of [`StateContext::install_phase`] when the body was pinned.
    install_phase: u64,
    loaded_body: RwLock<Option<Bytes>>,
    gauge_guard: GaugeGuard,
}

impl DiskPin {
    /// Whether a snapshot was installed while the body was pinned, or just before. The state machine that named the job
    /// may then not match `generation`, so a missing body is not damage.
    fn was_replaced(&self) -> bool {
        is_replacing(self.install_phase)
            || self.context.install_phase.load(Ordering::SeqCst) != self.install_phase
    }
}

impl BodySource for DiskPin {
    fn in_memory(&self) -> Option<Bytes> {
        let loaded = self.loaded_body.read().clone();
        loaded.or_else(|| self.context.cache.get(self.job))
    }

    fn holds_memory(&self) -> bool {
        self.loaded_body.read().is_some()
    }

    fn read(&self) -> io::Result<Bytes> {
        if let Some(body) = self.in_memory() {
            return Ok(body);
        }
        self.context.metrics.body_reads.inc();
        let stored = self.generation.body(self.job);
        if let Ok(stored) = &stored
            && stored.as_ref().map(Bytes::len) != Some(self.gauge_guard.bytes as usize)
            && self.was_replaced()
        {
            return Err(io::Error::other(format!(
                "job {} is not in the snapshot that was installed in the meantime",
                self.job
            )));
        }
        let body = stored.and_then(|body| match body {
            Some(body) if body.len() == self.gauge_guard.bytes as usize => Ok(body),
            Some(body) => Err(bad_body_error(
                self.job,
                format_args!("{} bytes long", body.len()),
            )),
            None => Err(bad_body_error(self.job, format_args!("missing"))),
        });
        match body {
            Ok(body) => {
                *self.loaded_body.write() = Some(body.clone());
                Ok(body)
            }
            Err(error) => Err(self
                .context
                .failure
                .stop_on_error("cannot read the state", &error)),
        }
    }
}

impl Drop for DiskPin {
    fn drop(&mut self) {
        self.context.pins.remove(self.job);
    }
}

fn bad_body_error(job: JobId, problem: std::fmt::Arguments<'_>) -> io::Error {
    io::Error::new(
        io::ErrorKind::InvalidData,
        format!("the body of job {job} is {problem}"),
    )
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

    /// A body arrives as a slice of a log entry with many jobs, and must not keep that entry in memory.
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
