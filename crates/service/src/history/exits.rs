//! Reads the exits of many jobs. After an incident, their IDs are mostly close together, and one
//! scan of their records is then much cheaper than a lookup of each.

use std::{collections::BTreeMap, io};

use trellis_node::{MessageHistory, RecordId, StoredRecord};
use trellis_queue::managed::{FailureResolution, HistorySegment};
use trellis_types::JobId;

use super::report::{Amendments, amended_exit};

/// A scan is tried if at least one of this many IDs in its range is wanted.
const SPARSENESS_MAX: u64 = 4;
/// A scan is abandoned once it has read this much, which bounds its memory and the wasted work.
const SCAN_BYTES_MAX: usize = 2 * 1024 * 1024;
/// What a scan counts for a record besides its body.
pub(crate) const SCANNED_RECORD_BYTES: usize = 256;

/// See [`amended_exit`].
pub(crate) type Exit = Option<(StoredRecord, Option<FailureResolution>)>;

pub(crate) struct Exits<'a> {
    reader: &'a MessageHistory,
    segments: &'a [(u64, HistorySegment)],
    scanned: BTreeMap<JobId, (Amendments, Option<StoredRecord>)>,
}

impl<'a> Exits<'a> {
    pub(crate) fn new(reader: &'a MessageHistory, segments: &'a [(u64, HistorySegment)]) -> Self {
        Self {
            reader,
            segments,
            scanned: BTreeMap::new(),
        }
    }

    /// Reads the exits of these jobs in advance, if that is cheaper.
    pub(crate) fn prefetch(&mut self, jobs: impl IntoIterator<Item = JobId>) -> io::Result<()> {
        self.scanned.clear();
        let mut found: BTreeMap<_, (Amendments, Option<StoredRecord>)> = jobs
            .into_iter()
            .map(|job| (job, Default::default()))
            .collect();
        let (Some(&first), Some(&last)) = (found.keys().next(), found.keys().next_back()) else {
            return Ok(());
        };
        if first == last || last.0 - first.0 >= found.len() as u64 * SPARSENESS_MAX {
            return Ok(());
        }
        let mut bytes = 0;
        for (number, segment) in self.segments.iter().rev() {
            if segment.lowest_job > last.0 || segment.highest_job < first.0 {
                continue;
            }
            let from = RecordId::first_of(last);
            self.reader.scan(*number, None, from, &mut |stored| {
                let job = stored.record.job;
                bytes += SCANNED_RECORD_BYTES + stored.kept_bytes();
                match found.get_mut(&job) {
                    Some((_, exit @ None)) if stored.record.exit.is_some() => *exit = Some(stored),
                    Some((amendments, None)) => amendments.add(&stored.record),
                    Some((_, Some(_))) | None => {}
                }
                job >= first && bytes < SCAN_BYTES_MAX
            })?;
            if bytes >= SCAN_BYTES_MAX {
                return Ok(());
            }
        }
        self.scanned = found;
        Ok(())
    }

    pub(crate) fn take(&mut self, job: JobId) -> io::Result<Exit> {
        let Some((amendments, exit)) = self.scanned.remove(&job) else {
            return amended_exit(self.reader, self.segments, job);
        };
        Ok(exit.map(|mut stored| {
            let resolution = amendments.apply_to(&mut stored.record);
            (stored, resolution)
        }))
    }
}
