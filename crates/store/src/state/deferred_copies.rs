//! Copies bodies into history in the background, so that no window waits for disk reads (ADR 0033).
//!
//! If the writer has no time to read a body, it stores an *incomplete* history record, which lacks
//! the body. It also stores a *marker*, a row under the job's ID that lists the job's incomplete
//! records. Readers of such a record fetch the body from the bodies column family. The *copier*
//! thread later completes the records and deletes the marker in one atomic batch.
//!
//! Invariant: the body that an incomplete record needs is always stored. If the job is deleted, the
//! marker takes ownership of the body, and the body is deleted together with the marker.

use std::{
    collections::{BTreeMap, btree_map::Entry},
    io,
    ops::Range,
    sync::atomic::{AtomicBool, Ordering},
    time::{Duration, Instant},
};

use bytes::Bytes;
use parking_lot::Mutex;
use prost::Message;
use rocksdb::{DB, IteratorMode, ReadOptions, WriteBatch};
use trellis_rpc::{
    codec::history::{self, RecordId},
    pb::{DeferredCopy, HistoryRecord, RecordLocation},
};
use trellis_types::JobId;

use super::loading::read_body;
use super::schema::{BODIES_CF, COPY_PREFIX, HISTORY_CF, META_CF, copy_key, decode_job_key};
use crate::{codec, rocks};

/// The value prefix of a history record that still lacks its job's body. It is unambiguous, because
/// no protobuf message starts with a zero byte.
pub(super) const INCOMPLETE: &[u8] = &[0];

/// One step of copying job bodies into history ends when it reaches this size or `STEP_TIME_MAX`.
const STEP_BYTES_MAX: usize = 1024 * 1024;
const STEP_TIME_MAX: Duration = Duration::from_millis(20);

/// Tracks the job bodies that remain to be copied into the history records of one database.
pub(super) struct DeferredCopies {
    /// How far the background copying has got. The lock is also held while pending copies are added
    /// or removed and while history segments are deleted, but never while a job body is read.
    progress: Mutex<Progress>,
    /// Whether any job body may still have to be copied into a history record.
    is_pending: AtomicBool,
    /// Keeps the copier from running during a test.
    #[cfg(test)]
    pub(super) is_paused: AtomicBool,
}

/// The position of the thread that copies job bodies into history. The thread makes passes over the
/// pending jobs in ID order, which is also the order of the bodies on disk. Each pass ends at a
/// fixed ID, so that a stream of new jobs cannot keep the thread from returning to lower IDs.
struct Progress {
    /// The IDs that the current pass has not finished.
    pass: Range<u64>,
    /// The job IDs for the next pass. The range covers every job whose pending copy was added or
    /// changed during the current pass.
    next_pass: Option<Range<u64>>,
}

/// One job's history records with the body added, ready to be written.
struct PreparedCopy {
    job: JobId,
    records: Vec<(RecordLocation, Option<Vec<u8>>)>,
}

impl DeferredCopies {
    pub(super) fn open(db: &DB) -> io::Result<Self> {
        let last = markers(db, 0..u64::MAX, IteratorMode::End)?
            .next()
            .transpose()?
            .map(|(job, _)| job);
        Ok(Self {
            progress: Mutex::new(Progress {
                pass: 0..last.map_or(1, |job| job.0 + 1),
                next_pass: None,
            }),
            is_pending: last.is_some().into(),
            #[cfg(test)]
            is_paused: AtomicBool::default(),
        })
    }

    pub(super) fn is_pending(&self) -> bool {
        self.is_pending.load(Ordering::SeqCst)
    }

    /// Writes `batch`, and in the same write notes that the `incomplete` history records still lack
    /// their job's body. It also deletes `unused_bodies`, except those that must first be copied
    /// into such a record.
    pub(super) fn commit(
        &self,
        db: &DB,
        mut batch: WriteBatch,
        incomplete: Vec<(JobId, RecordLocation)>,
        unused_bodies: &[JobId],
    ) -> io::Result<()> {
        let (meta, bodies) = (&rocks::family(db, META_CF)?, &rocks::family(db, BODIES_CF)?);
        let mut progress = self.progress.lock();
        let mut markers = BTreeMap::new();
        for (job, location) in incomplete {
            let marker = match markers.entry(job) {
                Entry::Occupied(entry) => entry.into_mut(),
                Entry::Vacant(entry) => entry.insert(self.marker(db, job)?.unwrap_or_default()),
            };
            marker.records.push(location);
        }
        for &job in unused_bodies {
            if let Some(marker) = markers.get_mut(&job) {
                marker.owns_body = true;
            } else if let Some(marker) = self.marker(db, job)? {
                markers.insert(
                    job,
                    DeferredCopy {
                        owns_body: true,
                        ..marker
                    },
                );
            } else {
                batch.delete_cf(bodies, job.0.to_be_bytes());
            }
        }
        for (job, marker) in &markers {
            batch.put_cf(meta, copy_key(*job), marker.encode_to_vec());
        }
        rocks::write_without_wal(db, batch)?;
        for &JobId(id) in markers.keys() {
            let next = progress.next_pass.get_or_insert(id..id);
            *next = next.start.min(id)..next.end.max(id + 1);
            self.is_pending.store(true, Ordering::SeqCst);
        }
        Ok(())
    }

    /// Copies the next few job bodies into the history records that lack them. Returns the number
    /// of bytes written.
    pub(super) fn copy_some(&self, db: &DB) -> io::Result<usize> {
        #[cfg(test)]
        if self.is_paused.load(Ordering::SeqCst) {
            return Ok(0);
        }
        let (pass, started_at) = (self.progress.lock().pass.clone(), Instant::now());
        let (mut copies, mut bytes) = (Vec::new(), 0);
        for item in markers(db, pass, IteratorMode::Start)? {
            let (job, marker) = item?;
            let mut records = Vec::new();
            for location in marker.records {
                let value = completed_record(db, job, location)?;
                bytes += value.as_ref().map_or(0, Vec::len);
                records.push((location, value));
                if bytes >= STEP_BYTES_MAX {
                    break;
                }
            }
            copies.push(PreparedCopy { job, records });
            if bytes >= STEP_BYTES_MAX || started_at.elapsed() >= STEP_TIME_MAX {
                break;
            }
        }

        let mut progress = self.progress.lock();
        match copies.last() {
            // The next step starts at the same job, which may have more history records that lack
            // the body.
            Some(last) => progress.pass.start = last.job.0,
            None => match progress.next_pass.take() {
                Some(pass) => progress.pass = pass,
                None => self.is_pending.store(false, Ordering::SeqCst),
            },
        }
        let mut batch = WriteBatch::default();
        for copy in copies {
            self.finish(db, copy, &mut batch)?;
        }
        rocks::write_without_wal(db, batch)?;
        Ok(bytes)
    }

    /// Adds the history records of `copy`, which now include the body, to `batch`. After `copy` was
    /// prepared, the writer may have changed the job's marker (its list of records that lack the
    /// body) or deleted the records, so both are checked again.
    fn finish(&self, db: &DB, copy: PreparedCopy, batch: &mut WriteBatch) -> io::Result<()> {
        let PreparedCopy { job, records } = copy;
        let mut marker = self.marker(db, job)?.unwrap_or_default();
        for (location, value) in records {
            marker.records.retain(|other| *other != location);
            if let Some(value) = value
                && get(db, HISTORY_CF, record_key(job, location))?.is_some()
            {
                batch.put_cf(
                    &rocks::family(db, HISTORY_CF)?,
                    record_key(job, location),
                    value,
                );
            }
        }
        let meta = &rocks::family(db, META_CF)?;
        if marker.records.is_empty() {
            batch.delete_cf(meta, copy_key(job));
            if marker.owns_body {
                batch.delete_cf(&rocks::family(db, BODIES_CF)?, job.0.to_be_bytes());
            }
        } else {
            batch.put_cf(meta, copy_key(job), marker.encode_to_vec());
        }
        Ok(())
    }

    fn marker(&self, db: &DB, job: JobId) -> io::Result<Option<DeferredCopy>> {
        if !self.is_pending() {
            return Ok(None);
        }
        get(db, META_CF, copy_key(job))?
            .as_deref()
            .map(decode_marker)
            .transpose()
    }
}

/// Returns the body that was read for a history record of `job`. Fails if the body is missing,
/// which means that the store is damaged.
pub(super) fn required_body(job: JobId, body: Option<impl Into<Bytes>>) -> io::Result<Bytes> {
    body.map(Into::into)
        .ok_or_else(|| codec::invalid_data(format!("the body of job {job} is missing")))
}

/// Returns the value of an incomplete record with the body added, or `None` if the record is
/// already complete or has been deleted.
fn completed_record(db: &DB, job: JobId, location: RecordLocation) -> io::Result<Option<Vec<u8>>> {
    let stored = get(db, HISTORY_CF, record_key(job, location))?.unwrap_or_default();
    let Some(value) = stored.strip_prefix(INCOMPLETE) else {
        return Ok(None);
    };
    let body = required_body(job, read_body(db, job)?)?;
    Ok(Some(with_stored_body(value, body)))
}

/// Adds a stored body to the history record `value`. If a salvage has discarded the body, the
/// record says that it keeps none, so that the message cannot be resent as an empty one.
pub(super) fn with_stored_body(value: &[u8], body: Bytes) -> Vec<u8> {
    if body.is_empty()
        && let Ok(mut record) = HistoryRecord::decode(value)
    {
        if let Some(exit) = &mut record.exit {
            exit.keeps_body = false;
        }
        return record.encode_to_vec();
    }
    history::with_body(value, body)
}

/// Returns the body that an incomplete record of `db` awaits, if `donor` has the same record.
/// Comparing the records rejects a donor from another cluster, as a deleted job has no checksum.
pub(super) fn awaited_body(
    db: &DB,
    donor: &DB,
    job: JobId,
    location: RecordLocation,
) -> io::Result<Option<Vec<u8>>> {
    let read = |from: &DB| -> io::Result<Option<HistoryRecord>> {
        if from.cf_handle(HISTORY_CF).is_none() {
            return Ok(None);
        }
        let stored = get(from, HISTORY_CF, record_key(job, location))?;
        Ok(stored.and_then(|value| {
            HistoryRecord::decode(value.strip_prefix(INCOMPLETE).unwrap_or(&value[..])).ok()
        }))
    };
    let Some(mut record) = read(donor)? else {
        return Ok(None);
    };
    let body = std::mem::take(&mut record.body);
    // A prefix cannot replace the body, because another record of the job may need all of it.
    let is_whole = record.exit.as_ref().is_some_and(|exit| exit.keeps_body);
    if read(db)? != Some(record) {
        Ok(None)
    } else if body.is_empty() || !is_whole {
        read_body(donor, job)
    } else {
        Ok(Some(body.to_vec()))
    }
}

fn record_key(job: JobId, RecordLocation { segment, position }: RecordLocation) -> Vec<u8> {
    history::key(segment, None, RecordId { job, position })
}

pub(super) fn markers(
    db: &DB,
    ids: Range<u64>,
    mode: IteratorMode<'static>,
) -> io::Result<impl Iterator<Item = io::Result<(JobId, DeferredCopy)>>> {
    let mut options = ReadOptions::default();
    options.set_iterate_range(copy_key(JobId(ids.start))..copy_key(JobId(ids.end)));
    let rows = db.iterator_cf_opt(&rocks::family(db, META_CF)?, options, mode);
    Ok(rows.map(|row| {
        let (key, value) = row.map_err(rocks::io_error)?;
        Ok((
            decode_job_key(&key[COPY_PREFIX.len()..])?,
            decode_marker(&value)?,
        ))
    }))
}

fn decode_marker(value: &[u8]) -> io::Result<DeferredCopy> {
    DeferredCopy::decode(value).map_err(codec::invalid_data)
}

fn get(db: &DB, family: &str, key: impl AsRef<[u8]>) -> io::Result<Option<Vec<u8>>> {
    db.get_cf(&rocks::family(db, family)?, key)
        .map_err(rocks::io_error)
}
