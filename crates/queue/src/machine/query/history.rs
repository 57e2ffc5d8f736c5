//! Queries about the segments of message history (ADR 0019). The records themselves are in the
//! store.

use trellis_types::{JobId, Timestamp, TubeName, limits};

use crate::{
    machine::Machine,
    managed::{FailedJobCounters, HistorySegment, HistoryView, Policy, ReviewNeed},
};

impl Machine {
    /// Returns the size and completeness of a queue's history, or `None` if it keeps no history.
    pub fn history(&self, name: &TubeName) -> Option<HistoryView> {
        let tube = self
            .queue_named(name)
            .filter(|id| self.keeps_history(*id))?;
        let managed = self.managed(tube)?;
        let complete_since = managed.counters.history_complete_since;
        let checked_since = match managed.counters.failed_jobs.unchecked_until {
            // A retry does not need the leader's review if it can read all later records itself.
            Some(until) => until.min(complete_since.after_ms(1)),
            None => complete_since,
        };
        Some(HistoryView {
            complete_since,
            checked_since,
            bytes: managed.history.bytes,
            is_suspended: self.meta.history_bytes_max == Some(0),
        })
    }

    /// Returns whether [`Self::failed_jobs`] covers every failed job. This is false while history
    /// is suspended, or has a segment that was started below feature level 6.
    pub fn counts_all_failed_jobs(&self, name: &TubeName) -> bool {
        let is_suspended = self.history(name).is_some_and(|view| view.is_suspended);
        let managed = self.queue_named(name).and_then(|tube| self.managed(tube));
        let mut segments = managed
            .into_iter()
            .flat_map(|managed| managed.history.segments.values());
        !is_suspended && segments.all(|segment| segment.failed_jobs.is_some())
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

    /// Returns a queue's counters of expired and reviewed failed jobs. They are 0 for a plain tube.
    pub fn failed_job_counters(&self, name: &TubeName) -> FailedJobCounters {
        let managed = self.queue_named(name).and_then(|tube| self.managed(tube));
        managed
            .map(|managed| managed.counters.failed_jobs)
            .unwrap_or_default()
    }

    /// Counts the expired failed jobs of all queues that have not been dismissed.
    pub fn expired_failed_jobs(&self) -> u64 {
        let queues = self.queue_ids.iter().filter_map(|tube| self.managed(*tube));
        queues
            .map(|managed| managed.counters.failed_jobs.undismissed())
            .fold(0, u64::saturating_add)
    }

    /// Returns whether the queue has records that the leader must review before they are deleted.
    pub fn review_need(&self, name: &TubeName, now: Timestamp) -> ReviewNeed {
        let queue = self
            .queue_named(name)
            .and_then(|tube| self.managed(tube).zip(self.history_limits(tube)));
        let Some((managed, (age_ms, bytes_max))) = queue else {
            return ReviewNeed::None;
        };
        if self.failed_jobs(name, Timestamp(0)) == 0 {
            return ReviewNeed::None;
        }
        if managed.history.bytes > bytes_max {
            return ReviewNeed::Urgent;
        }
        let (total, budget) = self.history_bytes();
        let exceeds_budget = budget.is_some_and(|budget| total > budget);
        let reviewed_until = managed.counters.failed_jobs.reviewed_until;
        let mut segments = managed.history.segments.values();
        match segments.find(|segment| segment.has_changed_since(reviewed_until)) {
            Some(oldest) if now.ms_since(oldest.last_at) >= age_ms / 2 => ReviewNeed::Urgent,
            Some(_) if exceeds_budget => ReviewNeed::Urgent,
            Some(_) => ReviewNeed::Due,
            None => ReviewNeed::None,
        }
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
            let expiry = match policy.history {
                Some(age) if !segment.is_retained() => segment.first_at.after(age),
                _ => self.segment_expiry(segment, policy),
            };
            bytes > bytes_max || expiry <= at
        });
        let records = over_limits.map(|(_, segment)| {
            if segment.is_retained() {
                // A retained job has an exit and a report.
                segment.unresolved().saturating_mul(2)
            } else {
                segment.records
            }
        });
        records.fold(0, u64::saturating_add)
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
