//! Message history on disk (docs/adr/0019).

use std::io;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use rocksdb::{ReadOptions, WriteBatch};
use trellis_consensus::Archive;
use trellis_queue::{Machine, managed::FiledRecord};
use trellis_rpc::queue::archive;

use super::families::ARCHIVE;
use super::generation::{Generation, unlogged};
use super::shared::Shared;
use crate::{codec, rocks};

/// Records are written in batches of this size, so that the bodies of a window are never all in memory.
const BATCH_BYTES: usize = 1024 * 1024;

/// The most windows that reads add to those that wait for the writer. Otherwise they would defeat its backpressure.
const READ_WINDOWS_MAX: usize = 8;

/// A record that is not written yet.
pub(crate) struct PendingRecord {
    pub(super) filed: Box<FiledRecord>,
    /// The body to keep, if it was in memory. Otherwise it is on disk until this record's window is written.
    pub(super) body: Option<Bytes>,
}

impl PendingRecord {
    /// The length of the body that the record keeps; 0 if it keeps none.
    pub(super) fn body_bytes(&self) -> usize {
        let exit = self.filed.record.exit.as_ref();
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
        if self.db.cf_handle(ARCHIVE).is_none() {
            let _list = self.family_list.write();
            let created = self.db.create_cf(ARCHIVE, &self.archive_options);
            created.map_err(rocks::io_error)?;
        }
        let family = &rocks::family(&self.db, ARCHIVE)?;
        let write = |batch| {
            let written = self.db.write_opt(batch, &unlogged());
            written.map_err(rocks::io_error)
        };
        let mut batch = WriteBatch::default();
        for record in records {
            archive::encode(&record.filed, self.body_to_keep(record)?, |key, value| {
                batch.put_cf(family, key, value);
            });
            if batch.size_in_bytes() >= BATCH_BYTES {
                write(std::mem::take(&mut batch))?;
            }
        }
        write(batch)
    }

    fn body_to_keep(&self, record: &PendingRecord) -> io::Result<Bytes> {
        let job = record.filed.record.job;
        match &record.body {
            Some(body) => Ok(body.clone()),
            None if record.body_bytes() == 0 => Ok(Bytes::new()),
            None => self
                .body(job)?
                .ok_or_else(|| codec::invalid(format!("the body of job {job} is missing"))),
        }
    }

    pub(super) fn delete_segment(&self, number: u64, batch: &mut WriteBatch) {
        if let Some(family) = self.db.cf_handle(ARCHIVE) {
            let keys = archive::keys_of(number);
            batch.delete_range_cf(&family, keys.start, keys.end);
        }
    }

    /// Deletes segments whose records were flushed ahead of the state. Replay writes those again that are still wanted.
    pub(super) fn drop_early_segments(&self) -> io::Result<()> {
        let Some(family) = self.db.cf_handle(ARCHIVE) else {
            return Ok(());
        };
        let first = archive::keys_of(self.known()?.next_sequence).start;
        let mut batch = WriteBatch::default();
        batch.delete_range_cf(&family, first, u64::MAX.to_be_bytes().to_vec());
        let written = self.db.write_opt(batch, &unlogged());
        written.map_err(rocks::io_error)
    }

    fn scan_archive(
        &self,
        keys: Range<Vec<u8>>,
        visit: &mut dyn FnMut(&[u8], &[u8]) -> bool,
    ) -> io::Result<()> {
        let Some(family) = self.db.cf_handle(ARCHIVE) else {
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
pub(super) struct StoredArchive {
    shared: Arc<Shared>,
    generation: Arc<Generation>,
    /// The last window with records and its epoch, if that was not written yet.
    pending: Option<(u64, u64)>,
    /// Some records are in a window that could not be closed.
    is_behind: bool,
}

impl StoredArchive {
    pub(super) fn of(shared: &Arc<Shared>, machine: &Machine) -> Self {
        let mut front = shared.front.lock();
        let has_room =
            shared.line.lock().windows.len() < shared.options.windows_waiting + READ_WINDOWS_MAX;
        // An idle cluster would never close this window.
        if front.has_records() && has_room {
            shared.close(&mut front, machine, &[]);
        }
        let line = shared.line.lock();
        let last = line.windows.iter().rfind(|(_, it)| !it.records.is_empty());
        Self {
            shared: shared.clone(),
            generation: shared.generation(),
            pending: last.map(|(_, window)| (window.applied.index, line.epoch)),
            is_behind: front.has_records(),
        }
    }
}

impl Archive for StoredArchive {
    fn scan(
        &self,
        keys: Range<Vec<u8>>,
        visit: &mut dyn FnMut(&[u8], &[u8]) -> bool,
    ) -> io::Result<()> {
        if self.is_behind {
            return Err(io::Error::other("this node's disk is too slow"));
        }
        if let Some((index, epoch)) = self.pending
            && !self.shared.wait_written(index, epoch)?
        {
            return Err(io::Error::other(
                "this node has just received its state from the leader",
            ));
        }
        let scanned = self.generation.scan_archive(keys, visit);
        scanned.map_err(|error| self.shared.failure.because("cannot read the state", &error))
    }
}
