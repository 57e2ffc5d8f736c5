//! A per-queue cache for the scans that count jobs by name and by cause, and for retries of failed
//! jobs. Dashboards and the pages of a retry repeat these scans, and the cache avoids reading the
//! same bodies each time. This is safe because bodies and history records never change.

use std::{
    collections::{BTreeMap, HashMap, HashSet},
    ops::{Deref, DerefMut},
    sync::Arc,
    time::Duration,
};

use tokio::{
    sync::{Mutex, OwnedMutexGuard},
    time::{Instant, timeout},
};
use trellis_api::names::JobNames;
use trellis_types::{JobId, Timestamp, TubeName};

use super::{job_index::JobIndex, summary::SegmentSummary};
use crate::budget::{Budget, Capacity, Permit};

/// A queue's cache is discarded after it has been unused for this long.
const UNUSED_MAX: Duration = Duration::from_secs(120);
/// How long a scan waits for the lock on a queue's cache before it runs without the cache. The wait
/// is limited because the lock's holder may itself be queued behind other scans.
const LOCK_WAIT: Duration = Duration::from_secs(8);
/// The maximum number of queues that have a cache. Other queues are scanned without one.
const QUEUES_MAX: usize = 256;
/// The most jobs whose names one scan remembers.
const NAMES_MAX: usize = 50_000;

pub(crate) struct ScanCache {
    /// Each queue's cache, and when it was last used.
    queues: parking_lot::Mutex<BTreeMap<TubeName, (SharedCache, Instant)>>,
    memory: Budget,
    queue_bytes_max: usize,
}

type SharedCache = Arc<Mutex<QueueCache>>;

#[derive(Default)]
pub(crate) struct QueueCache {
    pub(super) names: KnownNames,
    pub(crate) names_without_error: KnownNames,
    pub(super) segments: BTreeMap<u64, SegmentSummary>,
    pub(crate) failed_jobs: FailedJobList,
    pub(crate) job_index: JobIndex,
    /// The latest counts by name, and when their scan began.
    pub(super) latest: Option<(Instant, JobNames)>,
    memory: Permit,
}

/// Exclusive access to a queue's cache. On drop, the cache is emptied if it exceeds its memory
/// budget.
pub(crate) struct CacheGuard {
    cache: OwnedMutexGuard<QueueCache>,
    queue: TubeName,
    memory: Budget,
    bytes_max: usize,
}

/// The names of the jobs that the current scan and the previous scan have seen.
#[derive(Default)]
pub(crate) struct KnownNames {
    current: HashMap<JobId, Arc<str>>,
    previous: HashMap<JobId, Arc<str>>,
    distinct: HashSet<Arc<str>>,
}

/// The newest unresolved failed jobs of a queue.
#[derive(Default)]
pub(crate) struct FailedJobList {
    pub(crate) jobs: Vec<ListedFailure>,
    pub(crate) is_complete: bool,
    /// The queue's counters and the cluster time when the list was built, or `None` if it has not
    /// been built yet.
    pub(crate) made: Option<(FailureCounts, Timestamp)>,
}

pub(crate) struct ListedFailure {
    pub(crate) id: JobId,
    pub(crate) at: Timestamp,
    pub(crate) name: Option<String>,
    pub(crate) error: String,
}

/// The counters that show whether a [`FailedJobList`] is stale. Any change to a queue's failed jobs
/// changes at least one of them.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct FailureCounts {
    /// Distinguishes the queue from an earlier one with its name.
    pub(crate) version: u64,
    pub(crate) given_up: u64,
    /// How many of the queue's failed jobs have been resolved or are no longer in history.
    pub(crate) gone: u64,
    pub(crate) reports: u64,
}

impl ScanCache {
    pub(crate) fn new(capacity: Capacity) -> Self {
        let queue_bytes_max = 2 * capacity.share_bytes;
        Self {
            queues: parking_lot::Mutex::default(),
            memory: Budget::new(queue_bytes_max),
            queue_bytes_max,
        }
    }

    /// Locks the queue's cache. This waits for other scans of the queue, so that the caller can
    /// reuse what they have read. After [`LOCK_WAIT`], it returns an empty temporary cache.
    pub(crate) async fn lock(&self, queue: &TubeName) -> CacheGuard {
        CacheGuard {
            cache: match timeout(LOCK_WAIT, self.get(queue).lock_owned()).await {
                Ok(cache) => cache,
                Err(_) => SharedCache::default().lock_owned().await,
            },
            queue: queue.clone(),
            memory: self.memory.clone(),
            bytes_max: self.queue_bytes_max,
        }
    }

    /// Returns the limit of a [`JobIndex`], which leaves room for the rest of a queue's cache.
    pub(crate) fn index_bytes_max(&self) -> usize {
        self.queue_bytes_max / 2
    }

    /// Reserves the memory of an index that its user keeps outside the cache.
    pub(crate) fn try_reserve(&self, queue: &TubeName, index: &JobIndex) -> Option<Permit> {
        self.memory
            .try_reserve(queue.as_str(), index.memory_bytes())
    }

    fn get(&self, queue: &TubeName) -> SharedCache {
        let (mut queues, now) = (self.queues.lock(), Instant::now());
        queues.retain(|_, (_, used_at)| now < *used_at + UNUSED_MAX);
        let cache = queues
            .remove(queue)
            .map(|(cache, _)| cache)
            .unwrap_or_default();
        if queues.len() < QUEUES_MAX {
            queues.insert(queue.clone(), (Arc::clone(&cache), now));
        }
        cache
    }
}

impl QueueCache {
    fn memory_bytes(&self) -> usize {
        let failures = self.failed_jobs.jobs.iter().map(|job| {
            size_of_val(job) + job.name.as_ref().map_or(0, String::len) + job.error.len()
        });
        self.segments
            .values()
            .map(SegmentSummary::memory_bytes)
            .chain(failures)
            .chain([self.job_index.memory_bytes()])
            .chain([&self.names, &self.names_without_error].map(KnownNames::memory_bytes))
            .sum()
    }
}

impl Deref for CacheGuard {
    type Target = QueueCache;

    fn deref(&self) -> &QueueCache {
        &self.cache
    }
}

impl DerefMut for CacheGuard {
    fn deref_mut(&mut self) -> &mut QueueCache {
        &mut self.cache
    }
}

impl Drop for CacheGuard {
    fn drop(&mut self) {
        let (bytes, cache) = (self.cache.memory_bytes(), &mut *self.cache);
        cache.memory = Permit::default();
        match self.memory.try_reserve(self.queue.as_str(), bytes) {
            Some(permit) if bytes <= self.bytes_max => cache.memory = permit,
            _ => {
                *cache = QueueCache {
                    latest: cache.latest.take(),
                    ..QueueCache::default()
                }
            }
        }
    }
}

impl KnownNames {
    /// Starts a new scan, and forgets the jobs that the last scan did not see.
    pub(crate) fn start_scan(&mut self) {
        self.previous = std::mem::take(&mut self.current);
        self.distinct.retain(|name| Arc::strong_count(name) > 1);
    }

    pub(crate) fn get(&mut self, job: JobId) -> Option<Arc<str>> {
        let name = self.previous.remove(&job)?;
        Some(self.insert(job, &name))
    }

    pub(crate) fn insert(&mut self, job: JobId, name: &str) -> Arc<str> {
        let shared = self
            .distinct
            .get(name)
            .cloned()
            .unwrap_or_else(|| name.into());
        if self.current.len() < NAMES_MAX {
            self.distinct.insert(Arc::clone(&shared));
            self.current.insert(job, Arc::clone(&shared));
        }
        shared
    }

    fn memory_bytes(&self) -> usize {
        let entries = self.current.capacity() + self.previous.capacity() + self.distinct.capacity();
        entries * size_of::<(JobId, Arc<str>)>()
            + self.distinct.iter().map(|name| name.len()).sum::<usize>()
    }
}
