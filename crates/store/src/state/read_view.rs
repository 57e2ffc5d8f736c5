//! A consistent view of the stored state, from which a backup reads its rows.

use std::io;
use std::iter::Peekable;

use bytes::Bytes;
use rocksdb::{DB, DBIterator, Direction, IteratorMode, ReadOptions, Snapshot};
use trellis_consensus::Position;
use trellis_queue::Key;
use trellis_types::JobId;

use super::schema::{
    APPLIED_KEY, BODIES_CF, DIGEST_KEY, DbKey, JOBS_CF, META_CF, META_ROW_KEY, ROW_FAMILIES,
    locate_row,
};
use crate::codec;
use crate::rocks;

/// An encoded row, and its body if it is a job.
pub(super) type StoredRow = (Bytes, Option<Bytes>);

/// The stored state at one applied index, backed by a RocksDB snapshot. Later writes are not
/// visible, and data that is deleted later stays on disk until the view is dropped.
pub(super) struct ReadView<'a> {
    db: &'a DB,
    db_snapshot: Snapshot<'a>,
}

impl<'a> ReadView<'a> {
    pub(super) fn new(db: &'a DB) -> Self {
        let db_snapshot = db.snapshot();
        Self { db, db_snapshot }
    }

    fn get(&self, family: &str, key: &[u8]) -> io::Result<Option<Bytes>> {
        let family = &rocks::family(self.db, family)?;
        let value = self
            .db_snapshot
            .get_cf_opt(family, key, uncached_reads())
            .map_err(rocks::io_error)?;
        Ok(value.map(Bytes::from))
    }

    fn get_meta(&self, key: &[u8]) -> io::Result<Option<Bytes>> {
        self.get(META_CF, key)
    }

    fn iterate(&self, family: &str) -> io::Result<DBIterator<'_>> {
        let family = &rocks::family(self.db, family)?;
        Ok(self
            .db_snapshot
            .iterator_cf_opt(family, uncached_reads(), IteratorMode::Start))
    }

    /// Returns one encoded row, if it exists.
    pub(super) fn row(&self, key: Key) -> io::Result<Option<Bytes>> {
        let (family, key) = locate_row(key);
        self.get(family, key.as_ref())
    }

    /// Returns a job's body, which is empty if none is stored.
    pub(super) fn body(&self, job: JobId) -> io::Result<Bytes> {
        let body = self.get(BODIES_CF, DbKey::numbers(&[job.0]).as_ref())?;
        Ok(body.unwrap_or_default())
    }

    /// Returns the encoded rows of one column family.
    pub(super) fn family_rows(
        &self,
        family: &str,
    ) -> io::Result<impl Iterator<Item = io::Result<Bytes>> + use<'_, 'a>> {
        let items = self.iterate(family)?;
        Ok(items.map(|item| Ok(item.map_err(rocks::io_error)?.1.into())))
    }

    /// Returns the encoded rows of all history segments, oldest first.
    pub(super) fn segment_rows(&self) -> io::Result<Vec<Bytes>> {
        let (family, first) = locate_row(Key::HistorySegment(0));
        let (_, end) = locate_row(Key::HistorySegment(u64::MAX));
        let mut options = uncached_reads();
        options.set_iterate_upper_bound(end.as_ref());
        let family = &rocks::family(self.db, family)?;
        let mode = IteratorMode::From(first.as_ref(), Direction::Forward);
        let items = self.db_snapshot.iterator_cf_opt(family, options, mode);
        items
            .map(|item| Ok(item.map_err(rocks::io_error)?.1.into()))
            .collect()
    }

    pub(super) fn snapshot(&self) -> &Snapshot<'a> {
        &self.db_snapshot
    }

    /// Returns the applied position of the state in this view.
    pub(super) fn position(&self) -> io::Result<Position> {
        let position = self.get_meta(APPLIED_KEY)?;
        codec::decode_position(
            &position.ok_or_else(|| codec::invalid_data("the state has no log position"))?,
        )
    }

    /// Returns the state's digest, or `None` if an older version wrote the state.
    pub(super) fn digest(&self) -> io::Result<Option<u64>> {
        let digest = self.get_meta(DIGEST_KEY)?;
        let number = digest.map(|digest| digest[..].try_into().map(u64::from_be_bytes));
        number.transpose().map_err(codec::invalid_data)
    }

    /// Returns the encoded meta row.
    pub(super) fn meta_row(&self) -> io::Result<Bytes> {
        let row = self.get_meta(META_ROW_KEY)?;
        row.ok_or_else(|| codec::invalid_data("the state has no counters"))
    }

    /// Returns all encoded rows except the meta row, including kinds that this version does not
    /// know. The jobs come last, and only they have a body.
    pub(super) fn rows(
        &self,
    ) -> io::Result<impl Iterator<Item = io::Result<StoredRow>> + use<'_, 'a>> {
        let mut other_rows = Vec::new();
        for name in ROW_FAMILIES.into_iter().filter(|name| *name != JOBS_CF) {
            other_rows.push(self.family_rows(name)?);
        }
        let other_rows = other_rows.into_iter().flatten().map(|row| Ok((row?, None)));
        let jobs = JobsWithBodies {
            jobs: self.iterate(JOBS_CF)?,
            bodies: self.iterate(BODIES_CF)?.peekable(),
        };
        Ok(other_rows.chain(jobs))
    }
}

/// A backup must not evict the blocks that clients need.
fn uncached_reads() -> ReadOptions {
    let mut options = ReadOptions::default();
    options.fill_cache(false);
    options
}

/// Joins jobs with their bodies. Both column families use the job ID as the key, so one pass over
/// each is enough.
struct JobsWithBodies<'a> {
    jobs: DBIterator<'a>,
    bodies: Peekable<DBIterator<'a>>,
}

impl JobsWithBodies<'_> {
    fn body_of(&mut self, job: &[u8]) -> io::Result<Bytes> {
        // Skip orphaned bodies, whose jobs are deleted. A job with an empty body has no entry.
        let is_at_or_before = |item: &Result<(Box<[u8]>, _), _>| match item {
            Ok((key, _)) => **key <= *job,
            Err(_) => true,
        };
        while let Some(item) = self.bodies.next_if(is_at_or_before) {
            let (key, body) = item.map_err(rocks::io_error)?;
            if *key == *job {
                return Ok(body.into());
            }
        }
        Ok(Bytes::new())
    }
}

impl Iterator for JobsWithBodies<'_> {
    type Item = io::Result<StoredRow>;

    fn next(&mut self) -> Option<Self::Item> {
        let item = self.jobs.next()?.map_err(rocks::io_error);
        Some(item.and_then(|(key, row)| Ok((row.into(), Some(self.body_of(&key)?)))))
    }
}
