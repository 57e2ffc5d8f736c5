//! Chooses the failed jobs of a retry or dismissal with `--limit`.

use std::collections::{BTreeMap, BTreeSet};

use trellis_api::{
    failed_jobs::{FullKey, SelectedJob},
    fields::{message_id, parse_id},
};
use trellis_types::{JobId, TubeName};

use super::full_keys::FullKeys;

/// The oldest failed jobs of one queue. Jobs that cannot be retried do not count toward the limit,
/// or each run with `--limit` would select only those again.
#[derive(Default)]
pub(super) struct OldestJobs {
    limit: usize,
    is_retry: bool,
    full_keys: BTreeSet<String>,
    /// The jobs that would be selected if no key were full, with their keys if those are full.
    oldest: BTreeMap<JobId, Option<String>>,
    selected: BTreeSet<JobId>,
    skipped: BTreeSet<JobId>,
}

impl OldestJobs {
    pub(super) fn to_retry(limit: usize, full_keys: BTreeSet<String>) -> Self {
        Self {
            limit,
            is_retry: true,
            full_keys,
            ..Self::default()
        }
    }

    pub(super) fn to_dismiss(limit: usize) -> Self {
        Self {
            limit,
            ..Self::default()
        }
    }

    /// Returns the number of jobs that count toward the limit.
    pub(super) fn count(&self) -> usize {
        self.selected.len()
    }

    pub(super) fn is_complete(&self) -> bool {
        self.count() >= self.limit
    }

    /// Adds jobs that are listed oldest first, until the limit is reached.
    pub(super) fn add_page(&mut self, jobs: Vec<SelectedJob>) {
        for job in jobs {
            if !self.is_complete() {
                self.add(job);
            }
        }
    }

    fn add(&mut self, job: SelectedJob) {
        let Ok(id) = parse_id("id", &job.id) else {
            return;
        };
        if self.is_retry && !job.retryable {
            if self.skipped.len() < self.limit {
                self.skipped.insert(id);
            }
            return;
        }
        let full_key = job.key.filter(|key| self.full_keys.contains(key));
        if full_key.is_none() {
            self.selected.insert(id);
        }
        if self.oldest.len() < self.limit {
            self.oldest.insert(id, full_key);
        }
    }

    /// Returns the selected jobs and some that cannot be retried, so that the command reports why
    /// it skips them. The jobs of full keys go into `full_keys` instead. If their keys got room,
    /// sending them would exceed the limit.
    pub(super) fn finish(mut self, queue: &TubeName, full_keys: &mut FullKeys) -> BTreeSet<JobId> {
        for (id, key) in self.oldest.into_iter().filter(|(_, key)| key.is_some()) {
            let refused = FullKey {
                key,
                jobs: 1,
                first_id: message_id(id),
            };
            full_keys.add(queue, refused);
        }
        self.selected.append(&mut self.skipped);
        self.selected
    }
}
