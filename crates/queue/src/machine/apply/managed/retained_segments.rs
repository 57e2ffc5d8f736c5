//! Keeps the unresolved failed jobs of evicted segments in *retained* segments, and removes them
//! from there once they are resolved (ADR 0040).

use trellis_types::{Seconds, Timestamp};

use super::history::{RECORD_BYTES, SEGMENTS_PER_LIMIT, segment_ms_max};
use crate::{
    Change, Feature, Key, TubeId,
    machine::{Machine, state::reduce},
    managed::{
        FailedJobMove, FailureSummary, HistorySegment, Policy, ResolvedJobRemoval, RetainedSummary,
        SegmentKind,
    },
};

/// When a queue has this many retained segments, the newest one keeps growing.
const RETAINED_SEGMENTS_MAX: usize = 64;

/// The period that a retained segment covers if its jobs have no period. The queue may get one
/// later, and can then delete only whole segments.
const SEGMENT_WITHOUT_PERIOD_MS: u64 = 86_400_000;

/// The longest time that a resolved job stays in a retained segment. The store reads the segment to
/// delete it, so the resolutions of this period are removed together.
const RESOLVED_PERIOD_MAX: Seconds = Seconds(120);

impl Machine {
    /// Returns the queue's retained segments, oldest first.
    pub(super) fn retained_segments_of(
        &self,
        tube: TubeId,
    ) -> impl Iterator<Item = (&u64, &HistorySegment)> {
        let managed = self.managed(tube).into_iter();
        managed
            .flat_map(|managed| &managed.history.segments)
            .take_while(|(_, segment)| segment.is_retained())
    }

    /// Puts the failed jobs of a segment that has just been removed into a retained segment.
    pub(super) fn retain_failed_jobs(
        &mut self,
        tube: TubeId,
        source: u64,
        segment: HistorySegment,
        summary: FailureSummary,
        period: Seconds,
    ) {
        let (bytes_max, span_max_ms) = self.retained_segment_limits(tube, period);
        let must_merge = !self.make_room_for_retained_segment(tube);
        let sizes = RetainedSummary::from(summary);
        let mut retained = HistorySegment {
            kind: SegmentKind::Retained(self.has(Feature::LastingFailedJobs).then_some(sizes)),
            ..segment
        };
        // When every job fails, copying would double the writes and delete no success.
        let is_full_of_failed_jobs = segment.bytes >= bytes_max
            && summary.exits == segment.unresolved()
            && unresolved_bytes(&retained, sizes) > segment.bytes / 4;
        if is_full_of_failed_jobs && !must_merge {
            self.insert_segment(tube, source, retained);
            return;
        }
        retained.bytes = unresolved_bytes(&retained, sizes);
        let has_room = |last: &HistorySegment| {
            last.unresolved() > 0
                && last.bytes < bytes_max
                && segment.last_at.ms_since(last.first_at) <= span_max_ms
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

    /// Returns the size, and the period in milliseconds, at which a retained segment is full.
    fn retained_segment_limits(&self, tube: TubeId, period: Seconds) -> (u64, u64) {
        if !self.has(Feature::LastingFailedJobs) {
            return (self.segment_bytes_max(tube), segment_ms_max(period.as_ms()));
        }
        let bytes_max = self.history_limits(tube).map_or(0, |(_, bytes)| bytes);
        // The other half of the segments suffices for the queue's size limit.
        let has_spare_segments =
            self.retained_segments_of(tube).count() < RETAINED_SEGMENTS_MAX / 2;
        let span_max_ms = if period == Policy::NO_PERIOD && has_spare_segments {
            SEGMENT_WITHOUT_PERIOD_MS
        } else {
            segment_ms_max(period.as_ms())
        };
        (bytes_max / SEGMENTS_PER_LIMIT, span_max_ms)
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

    /// Stops counting the size of a job that has just been resolved, if its segment is retained. A
    /// retry in a full history would otherwise evict the jobs that it has not reached yet.
    pub(super) fn release_resolved_job(&mut self, tube: TubeId, number: u64, exit_bytes: u64) {
        if !self.has(Feature::LastingFailedJobs) || !self.retained_segments.contains_key(&number) {
            return;
        }
        let mut segment = self.remove_segment(tube, number);
        let mut summary = summary_of(&segment);
        summary.exit_bytes = summary.exit_bytes.saturating_sub(exit_bytes);
        summary.resolved_at.get_or_insert(self.meta.now);
        let released = exit_bytes.saturating_add(RECORD_BYTES).min(segment.bytes);
        reduce(&mut segment.bytes, released);
        segment.bytes = unresolved_bytes(&segment, summary);
        segment.kind = SegmentKind::Retained(Some(summary));
        self.insert_segment(tube, number, segment);
    }

    /// Lets the store delete the resolved jobs of a retained segment.
    pub(super) fn remove_resolved_jobs(&mut self, tube: TubeId, number: u64) {
        let Some(segment) = self.segment_mut(tube, number) else {
            return;
        };
        segment.kind = SegmentKind::Retained(Some(RetainedSummary {
            resolved_at: None,
            ..summary_of(segment)
        }));
        let removal = ResolvedJobRemoval {
            segment: number,
            end: segment.records,
        };
        self.report
            .history_changes
            .push(Change::ResolvedJobRemoval(removal));
    }

    /// Returns when the resolved jobs must leave a segment, if it is retained and may have any.
    pub(super) fn resolved_jobs_expiry(
        &self,
        segment: &HistorySegment,
        policy: &Policy,
    ) -> Option<Timestamp> {
        let history = policy.history?;
        match segment.kind {
            SegmentKind::Retained(Some(summary)) => {
                Some(summary.resolved_at?.after(history.min(RESOLVED_PERIOD_MAX)))
            }
            // The time of its resolutions is unknown, so they keep the period of the earlier level.
            SegmentKind::Retained(None) if self.has(Feature::LastingFailedJobs) => {
                let period = history.max(policy.failed_history.unwrap_or(history));
                Some(segment.first_at.after(period))
            }
            SegmentKind::Retained(None) | SegmentKind::Recent(_) | SegmentKind::Legacy => None,
        }
    }

    /// Estimates the size of the failed jobs of all queues, which the disk budget must leave alone.
    pub fn failed_job_bytes(&self) -> u64 {
        let queues = self.timers.history_expiries.iter();
        queues
            .filter_map(|(_, tube)| self.managed(*tube))
            .flat_map(|managed| managed.history.segments.values())
            .map(|segment| match segment.kind {
                SegmentKind::Retained(_) => segment.bytes,
                _ if segment.unresolved() == 0 => 0,
                SegmentKind::Recent(summary) if summary.exits > segment.unresolved() => {
                    unresolved_bytes(segment, summary.into())
                }
                // These are kept whole.
                SegmentKind::Recent(_) | SegmentKind::Legacy => segment.bytes,
            })
            .fold(0, u64::saturating_add)
    }

    /// Returns the size of the failed jobs if they are a notable cause of a lack of disk space: at
    /// least 1 MiB, and a tenth of the other jobs' bodies.
    pub fn notable_failed_job_bytes(&self) -> Option<u64> {
        let bytes = self.failed_job_bytes();
        (bytes >= (self.counts.job_bytes / 10).max(1024 * 1024)).then_some(bytes)
    }
}

/// Returns the summary of a retained segment. Without one, its whole size counts as exits.
fn summary_of(segment: &HistorySegment) -> RetainedSummary {
    match segment.kind {
        SegmentKind::Retained(Some(summary)) => summary,
        _ => RetainedSummary {
            exit_bytes: segment.bytes,
            report_bytes_max: 0,
            resolved_at: Some(segment.last_at),
        },
    }
}

/// Estimates the size of a segment's unresolved failed jobs. Each keeps its exit and its latest
/// report.
fn unresolved_bytes(segment: &HistorySegment, summary: RetainedSummary) -> u64 {
    RECORD_BYTES
        .saturating_add(summary.report_bytes_max)
        .saturating_mul(segment.unresolved())
        .saturating_add(summary.exit_bytes)
        .min(segment.bytes)
}

fn merge(earlier: &HistorySegment, later: &HistorySegment) -> HistorySegment {
    let summary = match later.kind {
        SegmentKind::Retained(Some(later)) => {
            let earlier = summary_of(earlier);
            Some(RetainedSummary {
                exit_bytes: earlier.exit_bytes.saturating_add(later.exit_bytes),
                report_bytes_max: earlier.report_bytes_max.max(later.report_bytes_max),
                resolved_at: earlier.resolved_at,
            })
        }
        _ => None,
    };
    HistorySegment {
        first_at: earlier.first_at,
        last_at: later.last_at,
        lowest_job: earlier.lowest_job.min(later.lowest_job),
        highest_job: earlier.highest_job.max(later.highest_job),
        records: earlier.records.saturating_add(later.records),
        bytes: earlier.bytes.saturating_add(later.bytes),
        hash: earlier.hash.wrapping_add(later.hash),
        failed_jobs: Some(earlier.unresolved().saturating_add(later.unresolved())),
        kind: SegmentKind::Retained(summary),
    }
}
