//! Adapts message history to what a backup has kept of it (ADR 0011). This runs during a restore,
//! and never for a log entry.

use std::collections::BTreeMap;

use trellis_types::Timestamp;

use super::history::record_bytes;
use crate::{
    Key, Outcome, TubeId,
    machine::Machine,
    managed::{HistorySegment, SegmentRecord},
};

/// The totals of the history records that a restore has stored, by segment number.
#[derive(Debug, Default)]
pub struct RestoredHistory(BTreeMap<u64, RestoredSegment>);

#[derive(Debug, Default)]
struct RestoredSegment {
    bytes: u64,
    failed_jobs: u64,
}

impl RestoredHistory {
    /// Counts a record of any kind.
    pub fn count_record(&mut self, stored: &SegmentRecord) {
        let segment = self.0.entry(stored.segment).or_default();
        segment.bytes = segment.bytes.saturating_add(record_bytes(&stored.record));
    }

    /// Counts an unresolved failed job whose exit is in the segment `number`.
    pub fn count_failed_job(&mut self, number: u64) {
        let segment = self.0.entry(number).or_default();
        segment.failed_jobs = segment.failed_jobs.saturating_add(1);
    }

    /// Returns the number of unresolved failed jobs.
    pub fn failed_jobs(&self) -> u64 {
        let counts = self.0.values().map(|segment| segment.failed_jobs);
        counts.fold(0, u64::saturating_add)
    }

    /// Returns whether `machine` has the segments of all records.
    pub fn belongs_to(&self, machine: &Machine) -> bool {
        let mut numbers = self.0.keys();
        numbers.all(|number| machine.row(Key::HistorySegment(*number)).is_some())
    }
}

impl Machine {
    /// Reduces the segments to the `restored` records of a backup, which was taken at `saved_at`
    /// and is `age_ms` old. The failed jobs that it lacks count as expired. Returns the keys of the
    /// changed rows.
    ///
    /// The backup's age does not count toward the periods of history. With a period of 7 days, a
    /// job that was 2 days old in the backup has 5 days left after the restore.
    pub fn restore_history(
        &mut self,
        restored: &RestoredHistory,
        saved_at: Timestamp,
        age_ms: u64,
    ) -> Vec<Key> {
        for tube in self.queues_with_history() {
            let numbers: Vec<u64> = (self.managed(tube).into_iter())
                .flat_map(|managed| managed.history.segments.keys().copied())
                .collect();
            for number in numbers {
                self.restore_segment(tube, number, restored.0.get(&number), age_ms);
            }
            self.update_history_timer(tube);
            // The leader had reviewed the missing records, so they hide no run of a failed job.
            self.record_missing_records(tube, saved_at.after_ms(age_ms), Timestamp(0));
        }
        let changed = self.dirty.iter().copied().collect();
        self.emit_changes(&mut Outcome::default());
        changed
    }

    fn restore_segment(
        &mut self,
        tube: TubeId,
        number: u64,
        restored: Option<&RestoredSegment>,
        age_ms: u64,
    ) {
        let segment = self.remove_segment(tube, number);
        let Some(restored) = restored else {
            return self.expire_failed_jobs(tube, &segment);
        };
        let missing = segment.unresolved().saturating_sub(restored.failed_jobs);
        self.count_expired_failed_jobs(tube, missing);
        let reduced = HistorySegment {
            first_at: segment.first_at.after_ms(age_ms),
            last_at: segment.last_at.after_ms(age_ms),
            bytes: restored.bytes,
            failed_jobs: segment.failed_jobs.map(|_| restored.failed_jobs),
            ..segment
        };
        self.insert_segment(tube, number, reduced);
    }
}
