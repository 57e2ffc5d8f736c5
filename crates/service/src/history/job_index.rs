//! Remembers which jobs of a queue may repeat the work of a failed job, so that a retry examines
//! each waiting or finished job once, and not once per page.
//!
//! The index only tells a search which jobs to examine. It holds what never changes: a job's
//! framework ID, and the job of which it is a copy. The search reads the current state of a match,
//! because that job may have been purged since.
//!
//! A new job has a higher ID than all indexed ones. An older job can only enter the queue by a
//! move, which discards the index.

use std::{
    collections::{BTreeMap, BTreeSet},
    hash::{DefaultHasher, Hash, Hasher},
    ops::Range,
};

use trellis_types::{JobId, Timestamp};

/// The memory of an entry, including its part of a tree's node.
const ENTRY_BYTES: usize = 32;
/// With more matches than this, one scan of all jobs is cheaper than a lookup of each match.
const MATCHES_MAX: usize = 10_000;

/// What connects a later job to a failed job.
#[derive(Clone, Copy, Hash)]
pub(crate) enum Link<'a> {
    FrameworkId(&'a str),
    CopyOf(JobId),
}

/// The counters of a queue that an index depends on.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct QueueCounters {
    /// Distinguishes the queue from an earlier one with its name.
    pub(crate) version: u64,
    pub(crate) moved_in: u64,
}

/// The default index has no room, and stays empty.
#[derive(Default)]
pub(crate) struct JobIndex {
    counters: QueueCounters,
    /// The job IDs for which the index is complete. It may have entries for others too.
    covered: Range<u64>,
    has_framework_ids: bool,
    /// The hash of each link, with its job. A collision only causes a needless read.
    links: BTreeSet<(u64, JobId)>,
    /// By body size, the highest ID and the latest end among the finished jobs whose framework ID
    /// is unknown.
    unreadable: BTreeMap<u32, (JobId, Timestamp)>,
    bytes_max: usize,
}

impl JobIndex {
    /// Returns an index for a search of the jobs from `first` on. That is this one if it applies.
    pub(crate) fn for_search(
        self,
        counters: QueueCounters,
        first: u64,
        needs_framework_ids: bool,
        bytes_max: usize,
    ) -> Self {
        let is_useful = !self.covered.is_empty() && first <= self.covered.end;
        let is_sufficient = self.has_framework_ids || !needs_framework_ids;
        if self.counters == counters && is_useful && is_sufficient {
            return self;
        }
        Self {
            counters,
            covered: first..first,
            has_framework_ids: needs_framework_ids,
            bytes_max,
            ..Self::default()
        }
    }

    /// Whether a search must add the framework IDs of the jobs that it examines.
    pub(crate) fn has_framework_ids(&self) -> bool {
        self.has_framework_ids
    }

    /// Returns the ascending ranges of IDs, from `first` on, that a search must examine. It finds
    /// each job that has one of the `links`, and is later than the job that is given with the link.
    pub(crate) fn ranges<'a>(
        &self,
        first: u64,
        links: impl Iterator<Item = (Link<'a>, JobId)>,
    ) -> Vec<Range<u64>> {
        let mut matches = BTreeSet::new();
        for (link, after) in links {
            let hash = hash(link);
            let later = (hash, JobId(after.0 + 1))..=(hash, JobId(u64::MAX));
            let ids = self.links.range(later).map(|(_, job)| job.0);
            matches.extend(ids.filter(|id| self.covered.contains(id)).take(MATCHES_MAX));
            if matches.len() >= MATCHES_MAX {
                return Vec::from_iter(std::iter::once(first..u64::MAX));
            }
        }
        let mut ranges = Vec::new();
        if first < self.covered.start {
            ranges.push(first..self.covered.start);
        }
        ranges.extend(matches.into_iter().map(|id| id..id + 1));
        ranges.push(self.covered.end..u64::MAX);
        ranges
    }

    /// Returns the latest job of at most this size whose framework ID is unknown, and that may have
    /// finished at or after `since`.
    pub(crate) fn latest_unreadable(&self, body_bytes_max: u32, since: Timestamp) -> Option<JobId> {
        let jobs = self.unreadable.range(..=body_bytes_max);
        let recent = jobs.filter(|(_, (_, finished))| *finished >= since);
        recent.map(|(_, (job, _))| *job).max()
    }

    pub(crate) fn add(&mut self, job: JobId, link: Link<'_>) {
        if self.has_room() {
            self.links.insert((hash(link), job));
        }
    }

    pub(crate) fn add_unreadable(&mut self, job: JobId, body_bytes: u32, finished: Timestamp) {
        if self.has_room() {
            let latest = self.unreadable.entry(body_bytes).or_insert((job, finished));
            *latest = (job.max(latest.0), finished.max(latest.1));
        }
    }

    /// Records that a search has examined all its [ranges](Self::ranges). `searched` ends at the ID
    /// that the next new job had when the counters were read.
    pub(crate) fn complete(&mut self, searched: Range<u64>) {
        // A full index may have refused an entry.
        if self.has_room() {
            self.covered = self.covered.start.min(searched.start)..searched.end;
        }
    }

    pub(super) fn memory_bytes(&self) -> usize {
        (self.links.len() + self.unreadable.len()) * ENTRY_BYTES
    }

    /// Whether entries have used up the index's room, so that it may have refused one.
    pub(crate) fn is_full(&self) -> bool {
        self.bytes_max > 0 && !self.has_room()
    }

    fn has_room(&self) -> bool {
        self.memory_bytes() < self.bytes_max
    }
}

fn hash(link: Link<'_>) -> u64 {
    let mut hasher = DefaultHasher::new();
    link.hash(&mut hasher);
    hasher.finish()
}

#[cfg(test)]
mod tests {
    use super::*;

    const END: u64 = u64::MAX;

    /// Returns the index after a search of the jobs 10 to 99, whose framework IDs are their IDs
    /// modulo 50.
    fn searched(entries_max: usize, has_framework_ids: bool) -> JobIndex {
        let counters = QueueCounters::default();
        let bytes_max = entries_max * ENTRY_BYTES;
        let mut index = JobIndex::default().for_search(counters, 10, has_framework_ids, bytes_max);
        for id in 10..100 {
            index.add(JobId(id), Link::FrameworkId(&(id % 50).to_string()));
        }
        index.complete(10..100);
        assert!(index.memory_bytes() <= bytes_max);
        index
    }

    /// Returns what a search for the later runs of one job examines.
    fn examined(index: JobIndex, counters: QueueCounters, job: u64) -> Vec<(u64, u64)> {
        let index = index.for_search(counters, job + 1, true, usize::MAX);
        let id = job.to_string();
        let links = [(Link::FrameworkId(&id), JobId(job))];
        let ranges = index.ranges(job + 1, links.into_iter()).into_iter();
        ranges.map(|ids| (ids.start, ids.end)).collect()
    }

    #[test]
    fn a_later_search_examines_only_matches_and_jobs_outside_the_index() {
        let examined = |job| examined(searched(1_000, true), QueueCounters::default(), job);
        assert_eq!(examined(20), [(70, 71), (100, END)]);
        assert_eq!(examined(3), [(4, 10), (53, 54), (100, END)]);
        assert_eq!(examined(200), [(201, END)]);
    }

    #[test]
    fn an_unreadable_job_counts_only_for_a_search_that_goes_back_to_it() {
        let mut index = searched(1_000, true);
        index.add_unreadable(JobId(20), 100, Timestamp(5));
        assert_eq!(index.latest_unreadable(100, Timestamp(5)), Some(JobId(20)));
        assert_eq!(index.latest_unreadable(100, Timestamp(6)), None);
        assert_eq!(index.latest_unreadable(99, Timestamp(5)), None);
    }

    #[test]
    fn an_index_that_may_lack_a_job_is_not_used() {
        for (index, version, moved_in) in [
            (searched(1_000, true), 0, 1),
            (searched(1_000, true), 1, 0),
            (searched(1_000, false), 0, 0),
            (searched(30, true), 0, 0),
        ] {
            let counters = QueueCounters { version, moved_in };
            assert_eq!(examined(index, counters, 20), [(21, END)]);
        }
    }
}
