//! Stores and reads message history (ADR 0019).
//!
//! `apply` emits history records but never reads them. They travel with their write window, and the
//! writer stores them in a column family of their own just before that window. Records are grouped
//! into *history segments*, which are unrelated to the log's segment files; each is a key range and
//! is deleted as a whole. A read first waits until the records that were applied before it are
//! written.

use std::io;
use std::ops::Range;
use std::sync::{Arc, atomic::Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use rocksdb::{ReadOptions, Snapshot, WriteBatch};
use trellis_consensus::HistorySource;
use trellis_queue::Machine;
use trellis_rpc::codec::history::{self, RecordId};
use trellis_rpc::pb::RecordLocation;
use trellis_types::JobId;

use super::context::StateContext;
use super::deferred_copies::{INCOMPLETE, required_body, with_stored_body};
use super::generation::Generation;
use super::history_view::HistoryView;
use super::loading::body_error;
use super::schema::{BODIES_CF, HISTORY_CF};
use super::window::WriteWindow;
use crate::codec;
use crate::rocks;

/// Records are written in batches of about this size, so that the bodies that they copy are never
/// all in memory at once.
const BATCH_BYTES: usize = 1024 * 1024;

/// How many windows history reads may add to the queue beyond its normal limit. Without a bound,
/// they would defeat the backpressure on `apply`.
const READ_WINDOWS_MAX: usize = 8;

impl Generation {
    /// Writes the history records of `window`, ahead of its state changes. If a crash preserves
    /// only the records, replaying the log writes the same ones again. Returns the locations of
    /// records written without their job's body, which a background thread adds later.
    pub(super) fn write_records(
        &self,
        window: &WriteWindow,
    ) -> io::Result<Vec<(JobId, RecordLocation)>> {
        if window.records.is_empty() {
            return Ok(Vec::new());
        }
        // Earlier releases treat an unknown column family as damage. It is therefore created only
        // with the first record, which requires feature level 3.
        if self.db.cf_handle(HISTORY_CF).is_none() {
            let _family_list = self.family_list_lock.write();
            let created = self.db.create_cf(HISTORY_CF, &self.history_options);
            created.map_err(rocks::io_error)?;
        }
        let family = &rocks::family(&self.db, HISTORY_CF)?;
        // Read the bodies in order of job ID, which is their order on disk.
        let mut records: Vec<_> = window.records.iter().collect();
        records.sort_by_key(|pending| pending.segment_record.record.job);
        let (mut batch, mut incomplete) = (WriteBatch::default(), Vec::new());
        let mut read_time = Duration::ZERO;
        for pending in records {
            let stored = &pending.segment_record;
            let (job, segment, position) = (stored.record.job, stored.segment, stored.position);
            let mut body = pending.body.clone().unwrap_or_default();
            let is_deferred =
                pending.needs_read() && window.may_defer_copies && read_time >= self.body_read_time;
            if is_deferred {
                incomplete.push((job, RecordLocation { segment, position }));
            } else if pending.needs_read() {
                let started_at = Instant::now();
                body = required_body(job, self.body(job)?)?;
                read_time += started_at.elapsed();
                self.copied_bytes
                    .fetch_add(body.len() as u64, Ordering::Relaxed);
            }
            let is_discarded = pending.needs_read() && !is_deferred && body.is_empty();
            history::encode(stored, body, |key, value| {
                let is_index_entry = value.is_empty();
                if is_deferred && !is_index_entry {
                    batch.put_cf(family, key, [INCOMPLETE, &value].concat());
                } else if is_discarded && !is_index_entry {
                    batch.put_cf(family, key, with_stored_body(&value, Bytes::new()));
                } else {
                    batch.put_cf(family, key, value);
                }
            });
            if batch.size_in_bytes() >= BATCH_BYTES {
                rocks::write_without_wal(&self.db, std::mem::take(&mut batch))?;
            }
        }
        rocks::write_without_wal(&self.db, batch)?;
        Ok(incomplete)
    }

    /// Copies failed jobs out of the segments that `window` deletes. Like records, the copies are
    /// written ahead of the window, and replaying the log writes the same ones again.
    pub(super) fn move_failed_jobs(&self, window: &WriteWindow) -> io::Result<()> {
        if window.moves.is_empty() {
            return Ok(());
        }
        let family = &rocks::family(&self.db, HISTORY_CF)?;
        let snapshot = self.db.snapshot();
        let mut batch = WriteBatch::default();
        for moved in &window.moves {
            history::move_failed_jobs(
                *moved,
                |keys, visit| self.scan_history(&snapshot, keys, visit),
                |record, body| {
                    self.copied_bytes
                        .fetch_add(body.len() as u64, Ordering::Relaxed);
                    history::encode(record, body, |key, value| batch.put_cf(family, key, value));
                    if batch.size_in_bytes() >= BATCH_BYTES {
                        rocks::write_without_wal(&self.db, std::mem::take(&mut batch))?;
                    }
                    Ok(())
                },
            )?;
        }
        rocks::write_without_wal(&self.db, batch)
    }

    /// Adds the deletion of the resolved jobs that leave their segments in `window` to `batch`.
    pub(super) fn remove_resolved_jobs(
        &self,
        window: &WriteWindow,
        batch: &mut WriteBatch,
    ) -> io::Result<()> {
        for removal in &window.removals {
            let Some(family) = self.db.cf_handle(HISTORY_CF) else {
                break;
            };
            let snapshot = self.db.snapshot();
            history::remove_resolved_jobs(
                *removal,
                |keys, visit| self.scan_history(&snapshot, keys, visit),
                |key| batch.delete_cf(&family, key),
            )?;
        }
        Ok(())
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
        rocks::write_without_wal(&self.db, batch)
    }

    pub(super) fn scan_history(
        &self,
        snapshot: &Snapshot<'_>,
        keys: Range<Vec<u8>>,
        visit: &mut dyn FnMut(&[u8], &[u8]) -> bool,
    ) -> io::Result<()> {
        let Some(family) = self.db.cf_handle(HISTORY_CF) else {
            return Ok(());
        };
        let mut options = ReadOptions::default();
        options.set_iterate_upper_bound(keys.end);
        // Some history records lack their job's body, which is then read from `BODIES_CF`. A
        // RocksDB snapshot keeps that body readable even if a background thread deletes it during
        // the scan.
        let complete = |key: &[u8], value: &[u8]| -> io::Result<Vec<u8>> {
            let id = RecordId::from_key(key)
                .ok_or_else(|| codec::invalid_data("invalid history key"))?;
            let body = snapshot
                .get_cf(&rocks::family(&self.db, BODIES_CF)?, id.job.0.to_be_bytes())
                .map_err(|error| body_error(id.job, error))?;
            Ok(with_stored_body(value, required_body(id.job, body)?))
        };
        let mut entries = snapshot.raw_iterator_cf_opt(&family, options);
        entries.seek(keys.start);
        while let Some((key, value)) = entries.item() {
            let wants_more = match value.strip_prefix(INCOMPLETE) {
                Some(incomplete) => visit(key, &complete(key, incomplete)?),
                None => visit(key, value),
            };
            if !wants_more {
                break;
            }
            entries.next();
        }
        entries.status().map_err(rocks::io_error)
    }
}

/// Reads the message history of one generation.
pub(super) struct StoredHistory {
    context: Arc<StateContext>,
    view: Arc<HistoryView>,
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
            .rfind(|(_, queued)| queued.changes_history());
        let index = last.map_or(0, |(_, window)| window.applied.index);
        Self {
            context: context.clone(),
            view: HistoryView::new(context.generation(), index),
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
        let result = self
            .view
            .generation()
            .scan_history(self.view.snapshot(), keys, visit);
        result.map_err(|error| {
            self.context
                .failure
                .stop_on_error("cannot read the state", &error)
        })
    }
}
