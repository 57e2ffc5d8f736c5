use std::io;
use std::iter::Peekable;

use bytes::Bytes;
use rocksdb::{DB, DBIterator, IteratorMode, ReadOptions, Snapshot};
use trellis_consensus::Position;

use super::families::{APPLIED, BODIES, DIGEST, JOBS, MACHINE, META, ROW_FAMILIES};
use crate::codec;
use crate::rocks;

/// The state on disk as it was at one moment, and so of one applied index. What is written later
/// does not show; what is deleted later stays on disk until this is dropped.
pub(super) struct Moment<'a> {
    db: &'a DB,
    view: Snapshot<'a>,
}

impl<'a> Moment<'a> {
    pub(super) fn of(db: &'a DB) -> Self {
        let view = db.snapshot();
        Self { db, view }
    }

    fn meta(&self, name: &[u8]) -> io::Result<Option<Bytes>> {
        let meta = &rocks::family(self.db, META)?;
        let found = self.view.get_cf(meta, name).map_err(rocks::io_error)?;
        Ok(found.map(Bytes::from))
    }

    /// Which entry the state is at.
    pub(super) fn position(&self) -> io::Result<Position> {
        let position = self.meta(APPLIED)?;
        codec::decode_position(
            &position.ok_or_else(|| codec::invalid("the state has no log position"))?,
        )
    }

    /// Its digest; `None` of a state that an older version wrote.
    pub(super) fn digest(&self) -> io::Result<Option<u64>> {
        let digest = self.meta(DIGEST)?;
        let number = digest.map(|digest| digest[..].try_into().map(u64::from_be_bytes));
        number.transpose().map_err(codec::invalid)
    }

    /// The row of counters, as it lies there.
    pub(super) fn counters(&self) -> io::Result<Bytes> {
        let counters = self.meta(MACHINE)?;
        counters.ok_or_else(|| codec::invalid("the state has no counters"))
    }

    /// All other rows as they lie there, whether this version knows their kind or not; those of jobs
    /// with their bodies.
    pub(super) fn rows(
        &self,
    ) -> io::Result<impl Iterator<Item = io::Result<(Bytes, Option<Bytes>)>> + use<'_, 'a>> {
        let iterate = |name: &str| -> io::Result<DBIterator<'_>> {
            let family = &rocks::family(self.db, name)?;
            let mut how = ReadOptions::default();
            how.fill_cache(false);
            Ok(self.view.iterator_cf_opt(family, how, IteratorMode::Start))
        };
        let mut plain = Vec::new();
        for name in ROW_FAMILIES.into_iter().filter(|name| *name != JOBS) {
            plain.push(iterate(name)?);
        }
        let plain = plain.into_iter().flatten().map(|item| {
            let (_, row) = item.map_err(rocks::io_error)?;
            Ok((Bytes::from(row), None))
        });
        let jobs = WithBodies {
            jobs: iterate(JOBS)?,
            bodies: iterate(BODIES)?.peekable(),
        };
        Ok(plain.chain(jobs))
    }
}

/// Jobs and bodies, which lie in the same order under the same names.
struct WithBodies<'a> {
    jobs: DBIterator<'a>,
    bodies: Peekable<DBIterator<'a>>,
}

impl WithBodies<'_> {
    fn body_of(&mut self, job: &[u8]) -> io::Result<Bytes> {
        // Those of jobs that are gone may still be owed to somebody.
        let not_behind = |item: &Result<(Box<[u8]>, _), _>| match item {
            Ok((name, _)) => **name <= *job,
            Err(_) => true,
        };
        while let Some(item) = self.bodies.next_if(not_behind) {
            let (name, body) = item.map_err(rocks::io_error)?;
            if *name == *job {
                return Ok(body.into());
            }
        }
        Ok(Bytes::new())
    }
}

impl Iterator for WithBodies<'_> {
    type Item = io::Result<(Bytes, Option<Bytes>)>;

    fn next(&mut self) -> Option<Self::Item> {
        let item = self.jobs.next()?.map_err(rocks::io_error);
        Some(item.and_then(|(name, row)| Ok((row.into(), Some(self.body_of(&name)?)))))
    }
}
