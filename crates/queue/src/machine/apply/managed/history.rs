//! Bookkeeping for message history (ADR 0019).
//!
//! History must not grow in memory, and `apply` cannot read the disk. `apply` therefore passes the
//! records to the store and never reads them back. It keeps only a summary of each *segment*: a
//! sequence of one queue's records that are deleted together.
//!
//! A new record goes into the queue's newest segment, or starts a new one. `history_eviction.rs`
//! deletes segments. One timestamp per queue, `history_complete_since`, marks the time up to which
//! records may be missing.

use trellis_types::{Timestamp, limits};

use crate::{
    Change, Feature, Key, Outcome, TubeId, WorkerInfo,
    machine::{Machine, digest::history::record_fingerprint},
    managed::{
        Attempt, AttemptOutcome, FailureSummary, HistoryRecord, HistorySegment, SegmentKind,
        SegmentRecord,
    },
};

/// A new segment starts when the newest one has reached 1/32 of the queue's age limit or size
/// limit.
pub(super) const SEGMENTS_PER_LIMIT: u64 = 32;

/// A segment stays open for at least this long unless it is full, because deleting a segment costs
/// the store a range deletion.
const SEGMENT_MS_MIN: u64 = 1_000;

/// When a queue has this many segments besides the retained ones, the newest one keeps growing.
/// Changes to the limits could otherwise leave many small segments.
const SEGMENTS_MAX: usize = 80;

/// The accounted size of a record, without its strings.
pub(super) const RECORD_BYTES: u64 = 96;

impl Machine {
    pub(crate) fn keeps_history(&self, tube: TubeId) -> bool {
        self.history_limits(tube).is_some()
    }

    /// Returns the queue's maximum history age in milliseconds and size in bytes, or `None` if it
    /// keeps no history.
    pub(crate) fn history_limits(&self, tube: TubeId) -> Option<(u64, u64)> {
        let policy = &self.managed(tube)?.config.policy;
        let bytes = policy
            .history_bytes
            .unwrap_or(limits::HISTORY_BYTES_DEFAULT);
        Some((policy.history?.as_ms(), bytes))
    }

    /// Assigns the current entry's records to segments, and emits them as changes for the store.
    pub(crate) fn emit_history_records(&mut self, out: &mut Outcome) {
        let mut body_bytes_kept = 0_u64;
        // The store reads a whole body to copy its prefix, so those reads have a limit too.
        let mut body_bytes_cut = 0_u64;
        for (tube, mut record) in std::mem::take(&mut self.report.records) {
            let Some((_, bytes_max)) = self.history_limits(tube) else {
                continue;
            };
            // Drop the record if the queue and its history are being deleted, or if the disk budget
            // is zero.
            let is_deleting = self
                .managed(tube)
                .is_some_and(|managed| managed.config.deleting);
            if is_deleting || self.meta.history_bytes_max == Some(0) {
                self.record_history_gap(tube, record.at);
                self.count_expired_failed_jobs(tube, record.is_failed_job().into());
                if !is_deleting {
                    self.report_discarded_failed_jobs(record.is_failed_job().into());
                }
                continue;
            }
            if let Some(exit) = &mut record.exit {
                let bytes = u64::from(exit.body_bytes);
                let total = body_bytes_kept.saturating_add(bytes);
                let fits = bytes <= limits::HISTORY_BODY_BYTES_MAX.min(bytes_max / 2);
                let may_cut = self.has(Feature::BodyPrefixes)
                    && body_bytes_cut < limits::HISTORY_BODIES_PER_ENTRY_BYTES_MAX;
                exit.keeps_body = fits && total <= limits::HISTORY_BODIES_PER_ENTRY_BYTES_MAX;
                if exit.keeps_body {
                    body_bytes_kept = total;
                } else if !fits && may_cut {
                    body_bytes_cut = body_bytes_cut.saturating_add(bytes);
                    let without_trailer = exit.body_bytes.saturating_sub(exit.trailer_bytes);
                    exit.prefix_bytes = without_trailer.min(limits::HISTORY_PREFIX_BYTES);
                }
            }
            if let Some(number) = self.open_segment(tube, record.at) {
                self.append_history_record(tube, number, record.at, record);
            }
        }
        out.changes.append(&mut self.report.history_changes);
    }

    /// Returns the size at which a segment of the queue is full.
    pub(super) fn segment_bytes_max(&self, tube: TubeId) -> u64 {
        let bytes_max = self.history_limits(tube).map_or(0, |(_, bytes)| bytes);
        bytes_max.min(self.meta.history_bytes_max.unwrap_or(u64::MAX)) / SEGMENTS_PER_LIMIT
    }

    /// Returns the segment for a record of the time `at`, and starts one if necessary.
    fn open_segment(&mut self, tube: TubeId, at: Timestamp) -> Option<u64> {
        let (age_max, _) = self.history_limits(tube)?;
        let segments = &self.managed(tube)?.history.segments;
        let failed_jobs = self.has(Feature::FailedJobs).then_some(0);
        let retains = self.has(Feature::RetainedFailedJobs);
        if let Some((number, last)) = segments.last_key_value() {
            let is_current_kind = match last.kind {
                SegmentKind::Legacy => {
                    !retains && last.failed_jobs.is_some() == failed_jobs.is_some()
                }
                SegmentKind::Recent(_) => true,
                SegmentKind::Retained(_) => false,
            };
            let has_room = at.ms_since(last.first_at) < segment_ms_max(age_max)
                && last.bytes < self.segment_bytes_max(tube);
            let counted = segments.values().filter(|segment| !segment.is_retained());
            if is_current_kind && (has_room || counted.count() >= SEGMENTS_MAX) {
                return Some(*number);
            }
        }
        let kind = if retains {
            // Reserve the preceding number for the retained segment that may replace this one.
            self.allocate_sequence();
            SegmentKind::Recent(FailureSummary::default())
        } else {
            SegmentKind::Legacy
        };
        let segment = HistorySegment {
            first_at: at,
            lowest_job: u64::MAX,
            failed_jobs,
            kind,
            ..HistorySegment::default()
        };
        let number = self.allocate_sequence();
        self.mark_dirty(Key::HistorySegment(number));
        self.insert_segment(tube, number, segment);
        Some(number)
    }

    /// Adds a record to a segment, whose period then ends at `last_at`, and enforces the limits.
    pub(super) fn append_history_record(
        &mut self,
        tube: TubeId,
        number: u64,
        last_at: Timestamp,
        record: HistoryRecord,
    ) {
        let Some(segment) = self.segment_mut(tube, number) else {
            return;
        };
        let bytes = record_bytes(&record);
        let position = segment.records;
        segment.last_at = last_at;
        segment.lowest_job = segment.lowest_job.min(record.job.0);
        segment.highest_job = segment.highest_job.max(record.job.0);
        segment.records = position.saturating_add(1);
        segment.bytes = segment.bytes.saturating_add(bytes);
        segment.hash = segment.hash.wrapping_add(record_fingerprint(&record));
        if let Some(count) = &mut segment.failed_jobs {
            *count = count.saturating_add(record.is_failed_job().into());
        }
        if let SegmentKind::Recent(summary) = &mut segment.kind {
            summarize(summary, &record);
        }
        let is_retained = segment.is_retained();
        self.add_history_bytes(tube, bytes, is_retained);
        let stored = SegmentRecord {
            segment: number,
            position,
            record,
        };
        self.report
            .history_changes
            .push(Change::HistoryRecord(Box::new(stored)));
        self.trim_history(tube);
        self.trim_history_to_budget();
    }

    pub(super) fn segment_mut(&mut self, tube: TubeId, number: u64) -> Option<&mut HistorySegment> {
        self.mark_dirty(Key::HistorySegment(number));
        self.managed_mut(tube)?.history.segments.get_mut(&number)
    }

    /// Adds a segment to the indexes and totals. It does not mark the row as changed.
    pub(crate) fn insert_segment(&mut self, tube: TubeId, number: u64, segment: HistorySegment) {
        if segment.is_retained() {
            self.retained_segments.insert(number, tube);
        } else {
            self.history_segments.insert(number, tube);
        }
        if let Some(managed) = self.managed_mut(tube) {
            managed.history.segments.insert(number, segment);
        }
        self.add_history_bytes(tube, segment.bytes, segment.is_retained());
    }

    fn add_history_bytes(&mut self, tube: TubeId, bytes: u64, is_retained: bool) {
        self.counts.history_bytes = self.counts.history_bytes.saturating_add(bytes);
        if is_retained {
            self.counts.retained_bytes = self.counts.retained_bytes.saturating_add(bytes);
        }
        if let Some(managed) = self.managed_mut(tube) {
            managed.history.bytes = managed.history.bytes.saturating_add(bytes);
        }
    }

    /// Records that the queue's history may be incomplete up to `until`.
    pub(super) fn record_history_gap(&mut self, tube: TubeId, until: Timestamp) {
        self.record_missing_records(tube, until, until);
    }

    /// Like [`Self::record_history_gap`], if the missing records can be later runs only of jobs
    /// that failed before `unchecked_until`.
    pub(super) fn record_missing_records(
        &mut self,
        tube: TubeId,
        until: Timestamp,
        unchecked_until: Timestamp,
    ) {
        self.mark_dirty(Key::Counters(tube));
        self.mark_unchecked(tube, unchecked_until);
        if let Some(counters) = self.managed_mut(tube).map(|managed| &mut managed.counters) {
            counters.history_complete_since = counters.history_complete_since.max(until);
        }
    }

    pub(crate) fn queues_with_history(&self) -> Vec<TubeId> {
        let tubes = self.queue_ids.iter().copied();
        tubes.filter(|tube| self.keeps_history(*tube)).collect()
    }

    /// Stores the cluster ID. If the ID has changed, marks each queue's history as having a gap,
    /// because a restored or recovered cluster may lack the last records of the old one.
    ///
    /// A new cluster's first ID marks no gap. Before a failed job is retried, history must show
    /// that it has not run again, and a gap would make that impossible for jobs that failed in the
    /// cluster's first second.
    pub(crate) fn set_history_cluster_id(&mut self, cluster: u64) {
        if !self.has(Feature::MessageHistory) {
            return;
        }
        let previous = std::mem::replace(&mut self.meta.history_cluster_id, cluster);
        let is_new_cluster = previous == 0 && self.has(Feature::FailedJobs);
        if previous != cluster && !is_new_cluster {
            for tube in self.queues_with_history() {
                self.record_history_gap(tube, self.meta.now);
            }
        }
    }
}

/// Returns the longest period that a segment covers if its records are kept for `age_ms`.
pub(super) fn segment_ms_max(age_ms: u64) -> u64 {
    (age_ms / SEGMENTS_PER_LIMIT).max(SEGMENT_MS_MIN)
}

fn summarize(summary: &mut FailureSummary, record: &HistoryRecord) {
    let outcome = record.attempt.as_ref().map(|attempt| attempt.outcome);
    if let Some(exit) = &record.exit {
        summary.exits = summary.exits.saturating_add(1);
        if record.is_failed_job() {
            summary.exit_bytes = summary.exit_bytes.saturating_add(exit.stored_bytes());
        }
    } else if outcome == Some(AttemptOutcome::Reported) {
        summary.report_bytes_max = summary.report_bytes_max.max(record_bytes(record));
    }
}

/// Estimates the bytes that the store writes for a record. All replicas must compute the same
/// value, so the formula is part of feature level 3.
pub(super) fn record_bytes(record: &HistoryRecord) -> u64 {
    let HistoryRecord {
        attempt,
        exit,
        job: _,
        at: _,
    } = record;
    let text_bytes = attempt
        .as_ref()
        .map_or(0, attempt_bytes)
        .saturating_add(exit.as_ref().map_or(0, |exit| exit.error.len()));
    RECORD_BYTES
        .saturating_add(u64::try_from(text_bytes).unwrap_or(u64::MAX))
        .saturating_add(exit.as_ref().map_or(0, |exit| exit.stored_bytes()))
}

fn attempt_bytes(attempt: &Attempt) -> usize {
    let Attempt {
        worker,
        error,
        full_error,
        // The size of these fields is included in the constant `RECORD_BYTES`.
        number: _,
        started: _,
        outcome: _,
        http_status: _,
        will_retry: _,
        failed_exit: _,
    } = attempt;
    let worker_texts = worker.iter().flat_map(|worker| {
        let WorkerInfo {
            address,
            name,
            token,
            protocol: _,
        } = worker.as_ref();
        [address, name, token]
    });
    worker_texts
        .chain([full_error])
        .map(String::len)
        .fold(error.len(), usize::saturating_add)
}
