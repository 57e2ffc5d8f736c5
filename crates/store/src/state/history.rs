//! Stores and reads message history (ADR 0019).
//!
//! `apply` emits history records but never reads them. They travel with their write window, and the
//! writer stores them in a column family of their own just before that window. Records are grouped
//! into *history segments*, which are unrelated to the log's segment files; each is a key range and
//! is deleted as a whole. A read first waits until the records that were applied before it are
//! written.

use std::io;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use rocksdb::{ReadOptions, WriteBatch};
use trellis_consensus::HistorySource;
use trellis_queue::Machine;
use trellis_rpc::codec::history;

use super::context::StateContext;
use super::generation::{Generation, without_wal};
use super::schema::HISTORY_CF;
use super::window::PendingRecord;
use crate::codec;
use crate::rocks;

/// Records are written in batches of about this size, so that the bodies that they copy are never
/// all in memory at once.
const BATCH_BYTES: usize = 1024 * 1024;

/// How many windows history reads may add to the queue beyond its normal limit. Without a bound,
/// they would defeat the backpressure on `apply`.
const READ_WINDOWS_MAX: usize = 8;

impl Generation {
    /// Writes history records, before their window is written. If a crash preserves only the
    /// records, replaying the log writes the same ones again.
    pub(super) fn write_records(&self, records: &[PendingRecord]) -> io::Result<()> {
        if records.is_empty() {
            return Ok(());
        }
        // Earlier releases treat an unknown column family as damage. It is therefore created only
        // with the first record, which requires feature level 3.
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

    pub(super) fn delete_history_segment(&self, number: u64, batch: &mut WriteBatch) {
        if let Some(family) = self.db.cf_handle(HISTORY_CF) {
            let keys = history::segment_key_range(number);
            batch.delete_range_cf(&family, keys.start, keys.end);
        }
    }

    /// Deletes the history segments that are newer than the stored state, because their records
    /// were flushed without their window. Replaying the log recreates those that are still needed.
    pub(super) fn delete_history_ahead_of_state(&self) -> io::Result<()> {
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

/// Reads the message history of one generation.
pub(super) struct StoredHistory {
    context: Arc<StateContext>,
    generation: Arc<Generation>,
    /// The applied index of the last queued window that has records, and the install count. A scan
    /// first waits until that window is written.
    pending_window: Option<(u64, u64)>,
    /// The open window has records but could not be closed, because the queue is full. A scan would
    /// miss them, so it fails.
    is_incomplete: bool,
}

impl StoredHistory {
    pub(super) fn new(context: &Arc<StateContext>, machine: &Machine) -> Self {
        let mut dirty = context.dirty.lock();
        let has_capacity = context.queue.lock().windows.len()
            < context.options.queued_windows_max + READ_WINDOWS_MAX;
        // Only an entry normally closes a window, so on an idle cluster these records would never
        // be written.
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
