//! Bookkeeping for message history (ADR 0019).
//!
//! History must not grow in memory, and `apply` cannot read the disk. `apply` therefore passes the
//! records to the store and never reads them back. It keeps only a summary of each *segment*: a
//! sequence of one queue's records that are deleted together.
//!
//! A new record goes into the queue's newest segment, or starts a new one. The oldest segment is
//! deleted when the queue exceeds its age or size limit, or when all history together exceeds the
//! disk budget that the leader has set. One timestamp per queue, `history_complete_since`, marks
//! the time up to which records may be missing.

use trellis_types::{Timestamp, limits};

use crate::{
    Change, Feature, Key, Outcome, TubeId, WorkerInfo,
    machine::{Machine, digest::history::record_fingerprint, state::reduce},
    managed::{Attempt, HistoryRecord, HistorySegment, MessageExit, SegmentRecord},
};

/// A new segment starts when the newest one has reached 1/32 of the queue's age limit or size
/// limit.
const SEGMENTS_PER_LIMIT: u64 = 32;

/// A segment stays open for at least this long unless it is full, because deleting a segment costs
/// the store a range deletion.
const SEGMENT_MS_MIN: u64 = 1_000;

/// When a queue has this many segments, the newest one keeps growing. Changes to the limits could
/// otherwise leave many small segments.
const SEGMENTS_MAX: usize = 80;

/// The maximum number of segments that one call deletes to meet the disk budget. The leader repeats
/// its command if more must go.
const SEGMENTS_PER_TRIM_MAX: usize = 1_000;

/// The accounted sizes of a record and of an index entry, without their strings.
const RECORD_BYTES: usize = 96;
const INDEX_BYTES: usize = 32;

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
                continue;
            }
            if let Some(exit) = &mut record.exit {
                let bytes = u64::from(exit.body_bytes);
                let total = body_bytes_kept.saturating_add(bytes);
                exit.keeps_body = bytes <= limits::HISTORY_BODY_BYTES_MAX.min(bytes_max / 2)
                    && total <= limits::HISTORY_BODIES_PER_ENTRY_BYTES_MAX;
                if exit.keeps_body {
                    body_bytes_kept = total;
                }
            }
            let appended = self.append_history_record(tube, record);
            out.changes
                .extend(appended.map(Box::new).map(Change::HistoryRecord));
            self.trim_history(tube);
            self.trim_history_to_budget();
        }
    }

    fn append_history_record(
        &mut self,
        tube: TubeId,
        record: HistoryRecord,
    ) -> Option<SegmentRecord> {
        let (age_max, bytes_max) = self.history_limits(tube)?;
        let bytes_max = bytes_max.min(self.meta.history_bytes_max.unwrap_or(u64::MAX));
        let segments = &self.managed(tube)?.history.segments;
        let failed_jobs = self.has(Feature::FailedJobs).then_some(0);
        let last = segments.last_key_value();
        let last = last.filter(|(_, last)| last.failed_jobs.is_some() == failed_jobs.is_some());
        let open_segment = last.filter(|(_, last)| {
            let duration_max = (age_max / SEGMENTS_PER_LIMIT).max(SEGMENT_MS_MIN);
            segments.len() >= SEGMENTS_MAX
                || (record.at.ms_since(last.first_at) < duration_max
                    && last.bytes < bytes_max / SEGMENTS_PER_LIMIT)
        });
        let number = match open_segment {
            Some((number, _)) => *number,
            None => {
                let number = self.allocate_sequence();
                self.history_segments.insert(number, tube);
                number
            }
        };
        self.mark_dirty(Key::HistorySegment(number));
        let bytes = record_bytes(&record);
        self.counts.history_bytes = self.counts.history_bytes.saturating_add(bytes);
        let history = &mut self.managed_mut(tube)?.history;
        history.bytes = history.bytes.saturating_add(bytes);
        let segment = history.segments.entry(number).or_insert(HistorySegment {
            first_at: record.at,
            lowest_job: u64::MAX,
            failed_jobs,
            ..HistorySegment::default()
        });
        let position = segment.records;
        segment.last_at = record.at;
        segment.lowest_job = segment.lowest_job.min(record.job.0);
        segment.highest_job = segment.highest_job.max(record.job.0);
        segment.records = position.saturating_add(1);
        segment.bytes = segment.bytes.saturating_add(bytes);
        segment.hash = segment.hash.wrapping_add(record_fingerprint(&record));
        if let Some(count) = &mut segment.failed_jobs {
            *count = count.saturating_add(record.is_failed_job().into());
        }
        Some(SegmentRecord {
            segment: number,
            position,
            record,
        })
    }

    /// Deletes the segments that exceed the queue's limits, or all segments if it keeps no history.
    /// Then updates the expiry timer.
    pub(crate) fn trim_history(&mut self, tube: TubeId) {
        let limits = self.history_limits(tube);
        let expires_at = loop {
            let Some(history) = self.managed(tube).map(|managed| &managed.history) else {
                return;
            };
            let Some((&number, oldest)) = history.segments.first_key_value() else {
                break None;
            };
            let expires_at = limits
                .filter(|(_, bytes_max)| history.bytes <= *bytes_max)
                .map(|(age_max, _)| oldest.last_at.after_ms(age_max));
            match expires_at {
                Some(at) if at > self.meta.now => break expires_at,
                _ => self.drop_segment(tube, number),
            }
        };
        self.set_history_timer(tube, expires_at);
    }

    /// Deletes the oldest segments, of any queue, while the total size of history exceeds the disk
    /// budget.
    pub(crate) fn trim_history_to_budget(&mut self) {
        let budget = self.meta.history_bytes_max.unwrap_or(u64::MAX);
        for _ in 0..SEGMENTS_PER_TRIM_MAX {
            match self.history_segments.first_key_value() {
                Some((&number, &tube)) if self.counts.history_bytes > budget => {
                    self.drop_segment(tube, number);
                    self.trim_history(tube);
                }
                _ => return,
            }
        }
    }

    fn drop_segment(&mut self, tube: TubeId, number: u64) {
        self.mark_dirty(Key::HistorySegment(number));
        self.history_segments.remove(&number);
        let Some(history) = self.managed_mut(tube).map(|managed| &mut managed.history) else {
            return;
        };
        let segment = history.segments.remove(&number).unwrap_or_default();
        reduce(&mut history.bytes, segment.bytes);
        reduce(&mut self.counts.history_bytes, segment.bytes);
        self.record_history_gap(tube, segment.last_at);
        // The leader updates `failing_name` only for queues that have history records, so the name
        // must be cleared here when the last segment is removed.
        if self
            .managed(tube)
            .is_some_and(|managed| managed.history.segments.is_empty())
        {
            self.set_failing_name(tube, None);
        }
    }

    pub(super) fn clear_history(&mut self, tube: TubeId) {
        while let Some(managed) = self.managed(tube)
            && let Some((&number, _)) = managed.history.segments.first_key_value()
        {
            self.drop_segment(tube, number);
        }
        self.set_history_timer(tube, None);
    }

    /// Records that the queue's history may be incomplete up to `until`.
    pub(super) fn record_history_gap(&mut self, tube: TubeId, until: Timestamp) {
        self.mark_dirty(Key::Counters(tube));
        if let Some(counters) = self.managed_mut(tube).map(|managed| &mut managed.counters) {
            counters.history_complete_since = counters.history_complete_since.max(until);
        }
    }

    pub(crate) fn set_history_timer(&mut self, tube: TubeId, at: Option<Timestamp>) {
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

    fn queues_with_history(&self) -> Vec<TubeId> {
        let tubes = self.queue_ids.iter().copied();
        tubes.filter(|tube| self.keeps_history(*tube)).collect()
    }

    /// Stores the cluster ID. If the ID has changed, marks each queue's history as having a gap,
    /// because a restored or recovered cluster may lack the last records of the old one.
    ///
    /// From feature level 6, a new cluster's first ID marks no gap. Before a failed job is retried,
    /// history must show that it has not run again, and a gap would make that impossible for jobs
    /// that failed in the cluster's first second.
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

    /// Deletes all segments and records a gap up to now. A restore calls this, because a backup
    /// contains no history records. Returns the keys of the changed rows.
    pub fn discard_history(&mut self) -> Vec<Key> {
        for tube in self.queues_with_history() {
            self.clear_history(tube);
            self.record_history_gap(tube, self.meta.now);
        }
        let changed = self.dirty.iter().copied().collect();
        self.emit_changes(&mut Outcome::default());
        changed
    }
}

/// Estimates the bytes that the store writes for a record. All replicas must compute the same
/// value, so the formula is part of feature level 3.
fn record_bytes(record: &HistoryRecord) -> u64 {
    let HistoryRecord {
        attempt,
        exit,
        job: _,
        at: _,
    } = record;
    let bytes = RECORD_BYTES
        .saturating_add(attempt.as_ref().map_or(0, attempt_bytes))
        .saturating_add(exit.as_ref().map_or(0, exit_bytes));
    u64::try_from(bytes).unwrap_or(u64::MAX)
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

fn exit_bytes(exit: &MessageExit) -> usize {
    let MessageExit {
        error,
        key,
        labels,
        body_bytes,
        keeps_body,
        // The trailer (metadata appended to the body) is counted in the body's size.
        trailer_bytes: _,
        // The size of these fields is included in the constant `RECORD_BYTES`.
        reason: _,
        created: _,
        priority: _,
        ttr: _,
        attempts: _,
        failures: _,
    } = exit;
    let labels = labels
        .iter()
        .flat_map(|(name, value)| [INDEX_BYTES, name.len(), value.len()]);
    let key = key.iter().flat_map(|key| [INDEX_BYTES, key.len()]);
    let body = usize::try_from(*body_bytes).ok().filter(|_| *keeps_body);
    labels
        .chain(key)
        .chain(body)
        .fold(error.len(), usize::saturating_add)
}
