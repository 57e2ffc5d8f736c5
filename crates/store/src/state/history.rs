//! Message history on disk (docs/adr/0019).

use std::io;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use rocksdb::{ReadOptions, WriteBatch};
use trellis_consensus::HistorySource;
use trellis_queue::{Machine, managed::SegmentRecord};
use trellis_rpc::codec::history;

use super::context::StateContext;
use super::generation::{Generation, without_wal};
use super::schema::HISTORY_CF;
use crate::{codec, rocks};

/// Records are written in batches of this size, so that the bodies of a window are never all in memory.
const BATCH_BYTES: usize = 1024 * 1024;

/// The most windows that reads add to those that wait for the writer. Otherwise they would defeat its backpressure.
const READ_WINDOWS_MAX: usize = 8;

/// A record that is not written yet.
pub(crate) struct PendingRecord {
    pub(super) segment_record: Box<SegmentRecord>,
    /// The body to keep, if it was in memory. Otherwise it is on disk until this record's window is written.
    pub(super) body: Option<Bytes>,
}

impl PendingRecord {
    /// The length of the body that the record keeps; 0 if it keeps none.
    pub(super) fn body_bytes(&self) -> usize {
        let exit = self.segment_record.record.exit.as_ref();
        exit.filter(|exit| exit.keeps_body)
            .map_or(0, |exit| exit.body_bytes as usize)
    }

    /// About how much is written for it.
    pub(super) fn bytes(&self) -> usize {
        self.body_bytes() + 128
    }
}

impl Generation {
    /// Writes records ahead of their window. If a flush separates the two, replay writes the same records again.
    pub(super) fn write_records(&self, records: &[PendingRecord]) -> io::Result<()> {
        if records.is_empty() {
            return Ok(());
        }
        // An earlier release takes an unknown family for damage, so it is created only at feature level 3.
        if self.db.cf_handle(HISTORY_CF).is_none() {
            let _family_list = self.family_list_lock.write();
            let created = self.db.create_cf(HISTORY_CF, &self.history_options);
            created.map_err(rocks::io_error)?;
        }
        let family = &rocks::family(&self.db, HISTORY_CF)?;
        let write = |batch| {
            let result = self.db.write_opt(batch, &without_wal());
            result.map_err(rocks::io_error)
        };
        let mut batch = WriteBatch::default();
        for pending in records {
            history::encode(
                &pending.segment_record,
                self.body_to_keep(pending)?,
                |key, value| {
                    batch.put_cf(family, key, value);
                },
            );
            if batch.size_in_bytes() >= BATCH_BYTES {
                write(std::mem::take(&mut batch))?;
            }
        }
        write(batch)
    }

    fn body_to_keep(&self, pending: &PendingRecord) -> io::Result<Bytes> {
        let job = pending.segment_record.record.job;
        match &pending.body {
            Some(body) => Ok(body.clone()),
            None if pending.body_bytes() == 0 => Ok(Bytes::new()),
            None => self
                .body(job)?
                .ok_or_else(|| codec::invalid_data(format!("the body of job {job} is missing"))),
        }
    }

    pub(super) fn delete_segment(&self, number: u64, batch: &mut WriteBatch) {
        if let Some(family) = self.db.cf_handle(HISTORY_CF) {
            let keys = history::segment_key_range(number);
            batch.delete_range_cf(&family, keys.start, keys.end);
        }
    }

    /// Deletes segments whose records were flushed ahead of the state. Replay writes those again that are still wanted.
    pub(super) fn delete_segments_ahead_of_state(&self) -> io::Result<()> {
        let Some(family) = self.db.cf_handle(HISTORY_CF) else {
            return Ok(());
        };
        let first = history::segment_key_range(self.persisted_ids()?.next_sequence).start;
        let mut batch = WriteBatch::default();
        batch.delete_range_cf(&family, first, u64::MAX.to_be_bytes().to_vec());
        let result = self.db.write_opt(batch, &without_wal());
        result.map_err(rocks::io_error)
    }

    fn scan_history(
        &self,
        keys: Range<Vec<u8>>,
        visit: &mut dyn FnMut(&[u8], &[u8]) -> bool,
    ) -> io::Result<()> {
        let Some(family) = self.db.cf_handle(HISTORY_CF) else {
            return Ok(());
        };
        let mut options = ReadOptions::default();
        options.set_iterate_upper_bound(keys.end);
        let mut entries = self.db.raw_iterator_cf_opt(&family, options);
        entries.seek(keys.start);
        while entries.item().is_some_and(|(key, value)| visit(key, value)) {
            entries.next();
        }
        entries.status().map_err(rocks::io_error)
    }
}

/// Reads the records of one generation.
pub(super) struct StoredHistory {
    context: Arc<StateContext>,
    generation: Arc<Generation>,
    /// The last window with records and its epoch, if that was not written yet.
    pending_window: Option<(u64, u64)>,
    /// Some records are in a window that could not be closed.
    is_incomplete: bool,
}

impl StoredHistory {
    pub(super) fn new(context: &Arc<StateContext>, machine: &Machine) -> Self {
        let mut dirty = context.dirty.lock();
        let has_capacity = context.queue.lock().windows.len()
            < context.options.queued_windows_max + READ_WINDOWS_MAX;
        // An idle cluster would never close this window.
        if dirty.has_records() && has_capacity {
            context.close_window(&mut dirty, machine, &[]);
        }
        let queue = context.queue.lock();
        let last = queue
            .windows
            .iter()
            .rfind(|(_, queued)| !queued.records.is_empty());
        Self {
            context: context.clone(),
            generation: context.generation(),
            pending_window: last.map(|(_, window)| (window.applied.index, queue.install_count)),
            is_incomplete: dirty.has_records(),
        }
    }
}

impl HistorySource for StoredHistory {
    fn scan(
        &self,
        keys: Range<Vec<u8>>,
        visit: &mut dyn FnMut(&[u8], &[u8]) -> bool,
    ) -> io::Result<()> {
        if self.is_incomplete {
            return Err(io::Error::other("this node's disk is too slow"));
        }
        if let Some((index, install_count)) = self.pending_window
            && !self.context.wait_written(index, install_count)?
        {
            return Err(io::Error::other(
                "this node has just received its state from the leader",
            ));
        }
        let result = self.generation.scan_history(keys, visit);
        result.map_err(|error| {
            self.context
                .failure
                .stop_on_error("cannot read the state", &error)
        })
    }
}
