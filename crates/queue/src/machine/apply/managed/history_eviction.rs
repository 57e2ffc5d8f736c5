//! Keeps message history within its age limits, its size limit and the disk budget (ADR 0019).
//!
//! The unresolved failed jobs of an evicted segment move to a retained segment
//! (`retained_segments.rs`), so that successes go first.

use trellis_types::Timestamp;

use super::history::segment_ms_max;
use crate::{
    Feature, Key, TubeId,
    machine::{Machine, state::reduce},
    managed::{HistorySegment, Policy, SegmentKind},
};

/// The maximum number of segments that one call evicts to meet the disk budget. The leader repeats
/// its command if more must go.
const SEGMENTS_PER_TRIM_MAX: usize = 1_000;

/// Recent records keep 1/8 of a size limit. A report can follow its job's deletion, and would
/// otherwise not find the job in a history that is full of failed jobs.
const RECENT_SHARE_DIVISOR: u64 = 8;

/// A history may exceed its size limit by this much until the leader has reviewed its oldest
/// records. They may show that a failed job has run again.
const UNREVIEWED_BYTES_MAX: u64 = 32 * 1024 * 1024;

/// The newest segment can outgrow the size limit while it waits for a review. It then stays for
/// this long after its last record, because reports for its last jobs may still arrive.
const REPORT_WAIT_MS: u64 = 1_000;

impl Machine {
    /// Evicts the segments that exceed the queue's limits, or all segments if it keeps no history.
    /// Then updates the expiry timer.
    pub(crate) fn trim_history(&mut self, tube: TubeId) {
        loop {
            if let Some((at, number)) = self.next_history_expiry(tube)
                && at <= self.meta.now
            {
                self.expire_from_segment(tube, number);
            } else if let Some(number) = self.segment_over_size_limit(tube) {
                let lost = self.evict_segment(tube, number);
                self.report_discarded_failed_jobs(lost);
            } else {
                break;
            }
        }
        self.update_history_timer(tube);
    }

    /// Evicts a segment whose period has ended, or only its resolved jobs if the others may stay.
    fn expire_from_segment(&mut self, tube: TubeId, number: u64) {
        let may_stay = self.managed(tube).is_some_and(|managed| {
            let segment = managed.history.segments.get(&number);
            segment.is_some_and(|segment| {
                segment.unresolved() > 0
                    && self.segment_expiry(segment, &managed.config.policy) > self.meta.now
            })
        });
        if may_stay {
            self.remove_resolved_jobs(tube, number);
        } else {
            self.evict_segment(tube, number);
        }
    }

    /// Evicts the oldest segments, of any queue, while the total size of history exceeds the disk
    /// budget.
    pub(crate) fn trim_history_to_budget(&mut self) {
        for _ in 0..SEGMENTS_PER_TRIM_MAX {
            let Some((number, tube)) = self.segment_over_budget() else {
                return;
            };
            let lost = self.evict_segment(tube, number);
            self.report_discarded_failed_jobs(lost);
            self.trim_history(tube);
        }
    }

    /// Returns the segment that must go next because of the disk budget, and its queue.
    fn segment_over_budget(&self) -> Option<(u64, TubeId)> {
        let budget = self.meta.history_bytes_max?;
        let (total, retained) = (self.counts.history_bytes, self.counts.retained_bytes);
        if total <= budget {
            return None;
        }
        let recent_share = budget / RECENT_SHARE_DIVISOR;
        if !self.has(Feature::LastingFailedJobs) {
            let segments = if retained > budget.saturating_sub(recent_share) {
                &self.retained_segments
            } else {
                &self.history_segments
            };
            let (number, tube) = segments.first_key_value()?;
            return Some((*number, *tube));
        }
        // Failed jobs can exceed the budget until the leader raises it.
        let recent_max = budget.saturating_sub(retained).max(recent_share);
        let excess = total.saturating_sub(retained).saturating_sub(recent_max);
        let (&number, &tube) = self.history_segments.first_key_value()?;
        let segment = self.managed(tube)?.history.segments.get(&number)?;
        let may_wait = excess <= recent_max.min(UNREVIEWED_BYTES_MAX);
        let stays = excess == 0 || (may_wait && self.awaits_review(tube, segment, 0));
        (!stays).then_some((number, tube))
    }

    pub(super) fn clear_history(&mut self, tube: TubeId) {
        while let Some(managed) = self.managed(tube)
            && let Some((&number, _)) = managed.history.segments.first_key_value()
        {
            let segment = self.remove_segment(tube, number);
            self.record_history_gap(tube, segment.last_at);
            self.expire_failed_jobs(tube, &segment);
        }
        self.update_history_timer(tube);
    }

    pub(crate) fn update_history_timer(&mut self, tube: TubeId) {
        let at = self.next_history_expiry(tube).map(|(at, _)| at);
        let Some(managed) = self.managed_mut(tube) else {
            return;
        };
        let previous = std::mem::replace(&mut managed.history.expires_at, at);
        if previous != at {
            if let Some(previous) = previous {
                self.timers.history_expiries.remove(&(previous, tube));
            }
            self.timers.history_expiries.extend(at.map(|at| (at, tube)));
        }
    }

    /// Returns when the next records of the queue expire, and the number of their segment.
    fn next_history_expiry(&self, tube: TubeId) -> Option<(Timestamp, u64)> {
        let managed = self.managed(tube)?;
        let (segments, policy) = (&managed.history.segments, &managed.config.policy);
        let oldest_recent = segments.iter().find(|(_, segment)| !segment.is_retained());
        let candidates = segments.first_key_value().into_iter().chain(oldest_recent);
        let resolved = self
            .retained_segments_of(tube)
            .filter_map(|(number, segment)| {
                Some((self.resolved_jobs_expiry(segment, policy)?, *number))
            });
        candidates
            .map(|(number, segment)| (self.segment_expiry(segment, policy), *number))
            .chain(resolved)
            .min()
    }

    /// Returns when a segment exceeds its age limit, or 0 if `policy` keeps no history.
    pub(crate) fn segment_expiry(&self, segment: &HistorySegment, policy: &Policy) -> Timestamp {
        let failed_age = policy.failed_job_period(self.meta.feature_level);
        let Some((age, failed_age)) = policy.history.zip(failed_age) else {
            return Timestamp(0);
        };
        if !segment.is_retained() {
            return segment.last_at.after(age);
        }
        // A retained segment can cover five hours of a week. It expires with its first job, so that
        // no job exceeds the period.
        let first_job_expiry = segment.first_at.after(failed_age);
        if !self.has(Feature::LastingFailedJobs) {
            return first_job_expiry;
        }
        // A segment from before the period was set can cover months, and end with a recent job.
        let tolerance_ms = segment_ms_max(failed_age.as_ms());
        first_job_expiry.max(segment.last_at.after(failed_age).before_ms(tolerance_ms))
    }

    /// Returns the segment that must go next because the queue exceeds its size limit.
    fn segment_over_size_limit(&self, tube: TubeId) -> Option<u64> {
        let (_, bytes_max) = self.history_limits(tube)?;
        let history = &self.managed(tube)?.history;
        if history.bytes <= bytes_max {
            return None;
        }
        let mut retained_bytes = 0_u64;
        for (number, segment) in self.retained_segments_of(tube) {
            if segment.unresolved() == 0 {
                return Some(*number);
            }
            retained_bytes = retained_bytes.saturating_add(segment.bytes);
        }
        let oldest = history.segments.keys().next().copied();
        let mut segments = history.segments.iter();
        let Some((number, recent)) = segments.find(|(_, segment)| !segment.is_retained()) else {
            return oldest;
        };
        // Recent records are normally deleted before failed jobs, but failed jobs must not crowd
        // them out. With a limit of 8 MiB, the oldest segment is deleted instead of `recent` if
        // less than 1 MiB of recent records would remain, and failed jobs take more than 4 MiB. If
        // `recent` alone exceeds the limit, deleting failed jobs could not make it fit.
        let remaining_bytes = history
            .bytes
            .saturating_sub(retained_bytes)
            .saturating_sub(recent.bytes);
        if remaining_bytes < bytes_max / RECENT_SHARE_DIVISOR
            && retained_bytes > bytes_max / 2
            && recent.bytes <= bytes_max
        {
            return oldest;
        }
        let margin_ms = if recent.bytes > bytes_max / 2 {
            REPORT_WAIT_MS
        } else {
            0
        };
        let may_wait = history.bytes <= bytes_max.saturating_add(UNREVIEWED_BYTES_MAX);
        if may_wait && self.awaits_review(tube, recent, margin_ms) {
            return None;
        }
        Some(*number)
    }

    /// Returns whether `segment`, the queue's oldest recent one, may contain a later run of a
    /// failed job. A review counts only if it began more than `margin_ms` after the last change.
    fn awaits_review(&self, tube: TubeId, segment: &HistorySegment, margin_ms: u64) -> bool {
        let Some(managed) = self.managed(tube) else {
            return false;
        };
        let reviewed_until = managed.counters.failed_jobs.reviewed_until;
        let mut earlier = self.retained_segments_of(tube);
        let has_failed_jobs =
            segment.unresolved() > 0 || earlier.any(|(_, retained)| retained.unresolved() > 0);
        has_failed_jobs && segment.has_changed_since(reviewed_until.before_ms(margin_ms))
    }

    /// Returns the number of unresolved failed jobs that are deleted with the segment.
    fn evict_segment(&mut self, tube: TubeId, number: u64) -> u64 {
        let segment = self.remove_segment(tube, number);
        let unchecked_until = if self.awaits_review(tube, &segment, 0) {
            segment.last_at.after_ms(1)
        } else {
            Timestamp(0)
        };
        self.record_missing_records(tube, segment.last_at, unchecked_until);
        let period = self.managed(tube).and_then(|managed| {
            managed
                .config
                .policy
                .failed_job_period(self.meta.feature_level)
        });
        if let SegmentKind::Recent(summary) = segment.kind
            && let Some(period) = period
            && segment.unresolved() > 0
        {
            // If the period has ended too, the retained segment expires in the same entry.
            self.retain_failed_jobs(tube, number, segment, summary, period);
            0
        } else {
            self.expire_failed_jobs(tube, &segment);
            segment.unresolved()
        }
    }

    /// Accounts for the failed jobs of a segment that has been removed for good.
    pub(super) fn expire_failed_jobs(&mut self, tube: TubeId, segment: &HistorySegment) {
        self.count_expired_failed_jobs(tube, segment.unresolved());
        // The leader updates `failing_name` only for queues that have history records, so the name
        // must be cleared here when the last segment is removed.
        if self
            .managed(tube)
            .is_some_and(|managed| managed.history.segments.is_empty())
        {
            self.set_failing_name(tube, None);
        }
    }

    pub(super) fn remove_segment(&mut self, tube: TubeId, number: u64) -> HistorySegment {
        self.mark_dirty(Key::HistorySegment(number));
        self.history_segments.remove(&number);
        self.retained_segments.remove(&number);
        let Some(history) = self.managed_mut(tube).map(|managed| &mut managed.history) else {
            return HistorySegment::default();
        };
        let segment = history.segments.remove(&number).unwrap_or_default();
        reduce(&mut history.bytes, segment.bytes);
        reduce(&mut self.counts.history_bytes, segment.bytes);
        if segment.is_retained() {
            reduce(&mut self.counts.retained_bytes, segment.bytes);
        }
        segment
    }
}
