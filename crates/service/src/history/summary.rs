//! Summaries of history records, which omit the bodies and keep what is needed to count jobs by
//! name.

use std::{collections::HashSet, io, sync::Arc};

use trellis_api::job::NO_NAME;
use trellis_node::{MessageHistory, RecordId, StoredRecord};
use trellis_queue::managed::{AttemptOutcome, HistorySegment};
use trellis_types::{JobId, Timestamp};

use super::identity;

/// The summaries of a history segment's records, from the highest job ID down. The records with the
/// lowest IDs are missing if the scan reached its limit on records or bytes.
#[derive(Default)]
pub(super) struct SegmentSummary {
    pub(super) records: Vec<RecordSummary>,
    details: HashSet<Arc<Details>>,
    /// The number of records that the segment had when it was last read.
    length: u64,
}

pub(super) struct RecordSummary {
    pub(super) job: JobId,
    position: u64,
    pub(super) at: Timestamp,
    body_bytes: u32,
    /// The duration of the attempt, if [`Details::has_run_time`].
    pub(super) run_ms: u32,
    pub(super) details: Arc<Details>,
}

/// The fields that are equal in many records. Each distinct value is stored once per segment.
#[derive(PartialEq, Eq, Hash)]
pub(super) struct Details {
    /// The job's name. Only an exit record, which is written when a job leaves its queue, has one.
    pub(super) name: Option<String>,
    /// The number and the outcome of the attempt.
    pub(super) attempt: Option<(u32, AttemptOutcome)>,
    pub(super) error: String,
    pub(super) has_run_time: bool,
}

/// The number of history records and bytes that a scan may still count.
#[derive(Clone, Copy)]
pub(super) struct Allowance {
    pub(super) records: usize,
    pub(super) bytes: usize,
}

impl Allowance {
    pub(super) fn is_used_up(self) -> bool {
        self.records == 0 || self.bytes == 0
    }

    fn spend(&mut self, record: &RecordSummary) {
        self.records = self.records.saturating_sub(1);
        self.bytes = self.bytes.saturating_sub(record.body_bytes as usize);
    }
}

impl SegmentSummary {
    /// Adds the segment's new records, and drops the oldest ones that exceed the scan limits in
    /// `allowance`. Later scans will not need the dropped records, because they count newer records
    /// first and so reach the limits no later.
    pub(super) fn update(
        &mut self,
        reader: &MessageHistory,
        (number, segment): (u64, HistorySegment),
        allowance: &mut Allowance,
    ) -> io::Result<()> {
        if segment.records > self.length {
            self.read_new(reader, (number, segment), *allowance)?;
        }
        self.records.retain(|record| {
            let is_covered = !allowance.is_used_up();
            allowance.spend(record);
            is_covered
        });
        self.records.shrink_to_fit();
        self.details
            .retain(|details| Arc::strong_count(details) > 1);
        Ok(())
    }

    /// Reads the records that were added to the segment since the last read. The scan stops once it
    /// has seen them all. That is usually early, because new records tend to have the highest IDs.
    fn read_new(
        &mut self,
        reader: &MessageHistory,
        (number, segment): (u64, HistorySegment),
        mut allowance: Allowance,
    ) -> io::Result<()> {
        let (mut scanned, mut missing) = (Vec::new(), segment.records - self.length);
        reader.scan(number, None, RecordId::FIRST, &mut |stored| {
            // Skip the records that were written to disk after `segment` was read from the state
            // machine.
            if stored.position < segment.records {
                missing -= u64::from(stored.position >= self.length);
                let record = self.summarize(&stored);
                allowance.spend(&record);
                scanned.push(record);
            }
            missing > 0 && !allowance.is_used_up()
        })?;
        let end = scanned.last().map(|last| (last.job, last.position));
        let replaced = self
            .records
            .partition_point(|record| Some((record.job, record.position)) >= end);
        self.records.splice(..replaced, scanned);
        self.length = segment.records;
        Ok(())
    }

    fn summarize(&mut self, stored: &StoredRecord) -> RecordSummary {
        let record = &stored.record;
        let attempt = record.attempt.as_ref();
        let started = attempt.map(|attempt| attempt.started).unwrap_or_default();
        let new = Details {
            name: record
                .exit
                .as_ref()
                .map(|_| identity::name(stored).unwrap_or_else(|| NO_NAME.to_owned())),
            attempt: attempt.map(|attempt| (attempt.number, attempt.outcome)),
            error: attempt
                .map(|attempt| attempt.error.clone())
                .unwrap_or_default(),
            has_run_time: started.0 > 0,
        };
        let details = self
            .details
            .get(&new)
            .cloned()
            .unwrap_or_else(|| Arc::new(new));
        self.details.insert(Arc::clone(&details));
        RecordSummary {
            job: record.job,
            position: stored.position,
            at: record.at,
            body_bytes: u32::try_from(stored.kept_bytes()).unwrap_or(u32::MAX),
            run_ms: u32::try_from(record.at.ms_since(started)).unwrap_or(u32::MAX),
            details,
        }
    }

    pub(super) fn memory_bytes(&self) -> usize {
        let details = self.details.iter().map(|details| {
            2 * size_of::<Details>()
                + details.name.as_ref().map_or(0, String::len)
                + details.error.len()
        });
        size_of_val(&self.records[..]) + details.sum::<usize>()
    }
}
