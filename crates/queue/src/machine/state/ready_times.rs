//! Finds a tube's longest-waiting ready job, which can be anywhere in the order of delivery.

use std::collections::{BTreeMap, btree_map::Entry};

use trellis_types::Timestamp;

use super::jobs::Job;

/// The number of a tube's ready jobs, by the second in which they became ready. Counting by second
/// keeps this much smaller than an index of jobs.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct ReadyTimes(BTreeMap<u32, u32>);

impl ReadyTimes {
    /// Ignores a job that is not ready.
    pub(crate) fn add(&mut self, job: &Job) {
        if let Some(second) = ready_second(job) {
            let count = self.0.entry(second).or_default();
            *count = count.saturating_add(1);
        }
    }

    /// The job must not have changed since it was added.
    pub(crate) fn remove(&mut self, job: &Job) {
        if let Some(Entry::Occupied(mut entry)) = ready_second(job).map(|key| self.0.entry(key)) {
            match entry.get().saturating_sub(1) {
                0 => entry.remove(),
                count => entry.insert(count),
            };
        }
    }

    pub(crate) fn earliest(&self) -> Option<Timestamp> {
        let (second, _) = self.0.first_key_value()?;
        Some(Timestamp(u64::from(*second).saturating_mul(1_000)))
    }
}

/// Rounds up, so that a wait is never overstated.
fn ready_second(job: &Job) -> Option<u32> {
    Some(u32::try_from(job.ready_since()?.0.div_ceil(1_000)).unwrap_or(u32::MAX))
}
