//! A consistent view of the stored state, from which a backup reads its rows.

use std::io;
use std::iter::Peekable;

use bytes::Bytes;
use rocksdb::{DB, DBIterator, IteratorMode, ReadOptions, Snapshot};
use trellis_consensus::Position;

use super::schema::{
    APPLIED_KEY, BODIES_CF, DIGEST_KEY, JOBS_CF, META_CF, META_ROW_KEY, ROW_FAMILIES,
};
use crate::codec;
use crate::rocks;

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

    fn get_meta(&self, key: &[u8]) -> io::Result<Option<Bytes>> {
        let meta = &rocks::family(self.db, META_CF)?;
        let value = self
            .db_snapshot
            .get_cf(meta, key)
            .map_err(rocks::io_error)?;
        Ok(value.map(Bytes::from))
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
    ) -> io::Result<impl Iterator<Item = io::Result<(Bytes, Option<Bytes>)>> + use<'_, 'a>> {
        let iterate = |name: &str| -> io::Result<DBIterator<'_>> {
            let family = &rocks::family(self.db, name)?;
            let mut read_options = ReadOptions::default();
            read_options.fill_cache(false);
            Ok(self
                .db_snapshot
                .iterator_cf_opt(family, read_options, IteratorMode::Start))
        };
        let mut other_rows = Vec::new();
        for name in ROW_FAMILIES.into_iter().filter(|name| *name != JOBS_CF) {
            other_rows.push(iterate(name)?);
        }
        let other_rows = other_rows.into_iter().flatten().map(|item| {
            let (_, row) = item.map_err(rocks::io_error)?;
            Ok((Bytes::from(row), None))
        });
        let jobs = JobsWithBodies {
            jobs: iterate(JOBS_CF)?,
            bodies: iterate(BODIES_CF)?.peekable(),
        };
        Ok(other_rows.chain(jobs))
    }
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
    type Item = io::Result<(Bytes, Option<Bytes>)>;

    fn next(&mut self) -> Option<Self::Item> {
        let item = self.jobs.next()?.map_err(rocks::io_error);
        Some(item.and_then(|(key, row)| Ok((row.into(), Some(self.body_of(&key)?)))))
    }
}
