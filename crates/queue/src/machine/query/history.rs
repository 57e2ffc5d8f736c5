//! Queries about the segments of message history (ADR 0019). The records themselves are in the
//! store.

use trellis_types::{JobId, Timestamp, TubeName, limits};

use crate::{
    machine::Machine,
    managed::{HistorySegment, HistoryView, Policy},
};

impl Machine {
    /// Returns the size and completeness of a queue's history, or `None` if it keeps no history.
    pub fn history(&self, name: &TubeName) -> Option<HistoryView> {
        let tube = self
            .queue_named(name)
            .filter(|id| self.keeps_history(*id))?;
        let managed = self.managed(tube)?;
        Some(HistoryView {
            complete_since: managed.counters.history_complete_since,
            bytes: managed.history.bytes,
            is_suspended: self.meta.history_bytes_max == Some(0),
        })
    }

    /// Counts a queue's unresolved failed jobs, in the segments that have a record at or after
    /// `since`.
    pub fn failed_jobs(&self, name: &TubeName, since: Timestamp) -> u64 {
        let managed = self.queue_named(name).and_then(|tube| self.managed(tube));
        let managed = managed.filter(|managed| managed.counters.totals.given_up > 0);
        (managed.into_iter())
            .flat_map(|managed| managed.history.segments.values())
            .filter(|segment| segment.last_at >= since)
            .filter_map(|segment| segment.failed_jobs)
            .fold(0, u64::saturating_add)
    }

    /// Returns the queues that have history records, and have ever had a failed job.
    pub fn queues_with_failures(&self) -> impl Iterator<Item = &TubeName> {
        self.timers.history_expiries.iter().filter_map(|(_, tube)| {
            let tube = self.tubes.get(*tube)?;
            (tube.managed.as_ref()?.counters.totals.given_up > 0).then_some(&tube.name)
        })
    }

    /// See [`Setting::HistoryClusterId`](crate::Setting::HistoryClusterId).
    pub fn history_cluster_id(&self) -> u64 {
        self.meta.history_cluster_id
    }

    /// Counts the records in the segments that exceed the size limit of `policy`, or whose first
    /// record is too old for it at `at`. This previews a policy change.
    pub fn count_history_over_limits(
        &self,
        name: &TubeName,
        policy: &Policy,
        at: Timestamp,
    ) -> u64 {
        let bytes_max = policy
            .history_bytes
            .unwrap_or(limits::HISTORY_BYTES_DEFAULT);
        let mut bytes = 0_u64;
        let newest_first = self.history_segments(name).into_iter().rev();
        let over_limits = newest_first.filter(|(_, segment)| {
            bytes = bytes.saturating_add(segment.bytes);
            bytes > bytes_max
                || policy
                    .history
                    .is_none_or(|age| segment.first_at.after(age) <= at)
        });
        over_limits.fold(0, |sum, (_, segment)| sum.saturating_add(segment.records))
    }

    /// Returns a queue's segments with their numbers, oldest first.
    pub fn history_segments(&self, name: &TubeName) -> Vec<(u64, HistorySegment)> {
        let managed = self.queue_named(name).and_then(|tube| self.managed(tube));
        let segments = managed.into_iter().flat_map(|item| &item.history.segments);
        segments.map(|(number, item)| (*number, *item)).collect()
    }

    /// Returns the queue name and number of each segment that may contain records of the message.
    pub fn segments_covering(&self, job: JobId) -> Vec<(TubeName, u64)> {
        let queues = self.timers.history_expiries.iter();
        let queues = queues.filter_map(|(_, tube)| self.tubes.get(*tube));
        queues
            .filter_map(|tube| Some((&tube.name, &tube.managed.as_ref()?.history.segments)))
            .flat_map(|(name, segments)| {
                let covering = segments
                    .iter()
                    .filter(move |(_, segment)| segment.covers(job));
                covering.map(move |(number, _)| (name.clone(), *number))
            })
            .collect()
    }

    /// Returns the total size of all history, and the disk budget if the leader has set one.
    pub fn history_bytes(&self) -> (u64, Option<u64>) {
        (self.counts.history_bytes, self.meta.history_bytes_max)
    }
}
