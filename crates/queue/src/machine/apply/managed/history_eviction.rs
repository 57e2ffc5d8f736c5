//! Keeps message history within its age limits, its size limit and the disk budget (ADR 0019).
//!
//! The unresolved failed jobs of an evicted segment move to a *retained* segment, so that successes
//! go first (ADR 0040).

use trellis_types::Timestamp;

use super::history::{RECORD_BYTES, segment_ms_max};
use crate::{
    Change, Key, TubeId,
    machine::{Machine, state::reduce},
    managed::{FailedJobMove, FailureSummary, HistorySegment, Policy, SegmentKind},
};

/// The maximum number of segments that one call evicts to meet the disk budget. The leader repeats
/// its command if more must go.
const SEGMENTS_PER_TRIM_MAX: usize = 1_000;

/// When a queue has this many retained segments, the newest one keeps growing.
const RETAINED_SEGMENTS_MAX: usize = 64;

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
            let expired = self
                .next_history_expiry(tube)
                .filter(|(at, _)| *at <= self.meta.now)
                .map(|(_, number)| number);
            let Some(number) = expired.or_else(|| self.segment_over_size_limit(tube)) else {
                break;
            };
            self.evict_segment(tube, number);
        }
        self.update_history_timer(tube);
    }

    /// Evicts the oldest segments, of any queue, while the total size of history exceeds the disk
    /// budget.
    pub(crate) fn trim_history_to_budget(&mut self) {
        let budget = self.meta.history_bytes_max.unwrap_or(u64::MAX);
        let retained_max = budget.saturating_sub(budget / RECENT_SHARE_DIVISOR);
        for _ in 0..SEGMENTS_PER_TRIM_MAX {
            let segments = if self.counts.retained_bytes > retained_max {
                &self.retained_segments
            } else {
                &self.history_segments
            };
            match segments.first_key_value() {
                Some((&number, &tube)) if self.counts.history_bytes > budget => {
                    self.evict_segment(tube, number);
                    self.trim_history(tube);
                }
                _ => return,
            }
        }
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

    /// Returns the expiry time and the number of the queue's segment that expires next.
    fn next_history_expiry(&self, tube: TubeId) -> Option<(Timestamp, u64)> {
        let managed = self.managed(tube)?;
        let segments = &managed.history.segments;
        let oldest_recent = segments.iter().find(|(_, segment)| !segment.is_retained());
        let candidates = segments.first_key_value().into_iter().chain(oldest_recent);
        candidates
            .map(|(number, segment)| (expiry(segment, &managed.config.policy), *number))
            .min()
    }

    /// Returns the queue's retained segments, oldest first.
    fn retained_segments_of(&self, tube: TubeId) -> impl Iterator<Item = (&u64, &HistorySegment)> {
        let managed = self.managed(tube).into_iter();
        managed
            .flat_map(|managed| &managed.history.segments)
            .take_while(|(_, segment)| segment.is_retained())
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

    fn evict_segment(&mut self, tube: TubeId, number: u64) {
        let segment = self.remove_segment(tube, number);
        let unchecked_until = if self.awaits_review(tube, &segment, 0) {
            segment.last_at.after_ms(1)
        } else {
            Timestamp(0)
        };
        self.record_missing_records(tube, segment.last_at, unchecked_until);
        let period = self
            .managed(tube)
            .and_then(|managed| managed.config.policy.failed_job_period());
        if let SegmentKind::Recent(summary) = segment.kind
            && let Some(period) = period
            && segment.unresolved() > 0
        {
            // If the period has ended too, the retained segment expires in the same entry.
            self.retain_failed_jobs(tube, number, segment, summary, period.as_ms());
        } else {
            self.expire_failed_jobs(tube, &segment);
        }
    }

    /// Puts the failed jobs of a segment that has just been removed into a retained segment.
    fn retain_failed_jobs(
        &mut self,
        tube: TubeId,
        source: u64,
        segment: HistorySegment,
        summary: FailureSummary,
        period_ms: u64,
    ) {
        let bytes_max = self.segment_bytes_max(tube);
        let must_merge = !self.make_room_for_retained_segment(tube);
        let mut retained = HistorySegment {
            kind: SegmentKind::Retained,
            ..segment
        };
        // When every job fails, copying would double the writes and delete no success.
        let is_full_of_failed_jobs = segment.bytes >= bytes_max
            && summary.exits == segment.unresolved()
            && moved_bytes(&segment, summary) > segment.bytes / 4;
        if is_full_of_failed_jobs && !must_merge {
            self.insert_segment(tube, source, retained);
            return;
        }
        retained.bytes = moved_bytes(&segment, summary);
        let has_room = |last: &HistorySegment| {
            last.unresolved() > 0
                && last.bytes < bytes_max
                && segment.last_at.ms_since(last.first_at) <= segment_ms_max(period_ms)
        };
        let open = self
            .retained_segments_of(tube)
            .last()
            .filter(|(_, last)| must_merge || has_room(last))
            .map(|(number, _)| *number);
        let target = open.unwrap_or(source.saturating_sub(1));
        self.mark_dirty(Key::HistorySegment(target));
        let mut offset = 0;
        if open.is_some() {
            let earlier = self.remove_segment(tube, target);
            offset = earlier.records;
            retained = merge(&earlier, &retained);
        }
        self.insert_segment(tube, target, retained);
        let moved = FailedJobMove {
            source,
            target,
            offset,
        };
        self.report
            .history_changes
            .push(Change::FailedJobMove(moved));
    }

    /// Returns whether the queue can have another retained segment. If necessary, deletes one whose
    /// jobs are all resolved, because jobs that join a much older segment would expire early.
    fn make_room_for_retained_segment(&mut self, tube: TubeId) -> bool {
        if self.retained_segments_of(tube).count() < RETAINED_SEGMENTS_MAX {
            return true;
        }
        let resolved = self
            .retained_segments_of(tube)
            .find(|(_, segment)| segment.unresolved() == 0)
            .map(|(number, _)| *number);
        if let Some(number) = resolved {
            self.remove_segment(tube, number);
        }
        resolved.is_some()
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

/// Returns when a segment exceeds its age limit, or 0 if `policy` keeps no history.
fn expiry(segment: &HistorySegment, policy: &Policy) -> Timestamp {
    let Some((age, failed_age)) = policy.history.zip(policy.failed_job_period()) else {
        return Timestamp(0);
    };
    if !segment.is_retained() {
        return segment.last_at.after(age);
    }
    // A retained segment can cover five hours of a week. It expires with its first job, so that no
    // job exceeds the period.
    segment.first_at.after(failed_age)
}

/// Estimates the size of a segment's failed jobs. Each keeps its exit and its latest report.
fn moved_bytes(segment: &HistorySegment, summary: FailureSummary) -> u64 {
    RECORD_BYTES
        .saturating_add(summary.report_bytes_max)
        .saturating_mul(segment.unresolved())
        .saturating_add(summary.exit_bytes)
        .min(segment.bytes)
}

fn merge(earlier: &HistorySegment, later: &HistorySegment) -> HistorySegment {
    HistorySegment {
        first_at: earlier.first_at,
        last_at: later.last_at,
        lowest_job: earlier.lowest_job.min(later.lowest_job),
        highest_job: earlier.highest_job.max(later.highest_job),
        records: earlier.records.saturating_add(later.records),
        bytes: earlier.bytes.saturating_add(later.bytes),
        hash: earlier.hash.wrapping_add(later.hash),
        failed_jobs: Some(earlier.unresolved().saturating_add(later.unresolved())),
        kind: SegmentKind::Retained,
    }
}
