//! Copies what is readable of a damaged state into a new database.
//!
//! Invariant: every row is copied unchanged, including that of a job whose body is discarded. So
//! the digest stays the same, and so does everything that `apply` decides.

use std::io;
use std::path::{Path, PathBuf};

use rocksdb::{DB, Direction, IteratorMode, WriteBatch};
use trellis_types::JobId;

use super::deferred_copies::{awaited_body, markers};
use super::generation::Generation;
use super::loading::{for_each_job, open_all_read_only, read_body, verify_checksums, verify_state};
use super::schema::{BODIES_CF, HISTORY_CF};
use crate::{StoreOptions, rocks};

/// What a salvage did about the damage that it found.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct SalvageSummary {
    /// The number of bodies that were taken from a snapshot or another node.
    pub repaired: u64,
    /// The jobs that have lost their bodies, and that the operator must delete.
    pub discarded: Vec<JobId>,
    /// The number of places at which unreadable history was left out.
    pub history_gaps: u64,
}

/// Copies the database in `from` to the new directory `to`, and verifies the copy. `donors` are
/// the databases of other nodes, and `snapshots` those of this node's snapshots.
pub(crate) fn copy_readable(
    from: &Path,
    to: &Path,
    snapshots: &[PathBuf],
    donors: &[PathBuf],
    discard: &[JobId],
) -> io::Result<SalvageSummary> {
    let (source, families) = open_all_read_only(from)?;
    let mut snapshot_dbs = Vec::new();
    for path in snapshots {
        snapshot_dbs.extend(unless_damaged(open_all_read_only(path))?.map(|(db, _)| db));
    }
    let mut donor_dbs = Vec::new();
    for path in donors {
        donor_dbs.push(open_all_read_only(path)?.0);
    }
    // Only generation 1 is created if it is missing. The number is not stored.
    let target = Generation::open(to, 1, &StoreOptions::default().state)?;
    let mut summary = copy_bodies(&source, &target.db, &snapshot_dbs, &donor_dbs, discard)?;
    for name in &families {
        if name == HISTORY_CF {
            let created = target.db.create_cf(HISTORY_CF, &target.history_options);
            created.map_err(rocks::io_error)?;
            summary.history_gaps += copy_history(&source, &target.db)?;
        } else if name != BODIES_CF {
            for item in source.iterator_cf(&rocks::family(&source, name)?, IteratorMode::Start) {
                let (key, value) = item.map_err(rocks::io_error)?;
                put(&target.db, name, &key, &value)?;
            }
        }
    }
    target.flush()?;
    drop(target);
    verify_state(to)?;
    verify_checksums(to, &mut |_| {})?;
    Ok(summary)
}

fn copy_bodies(
    source: &DB,
    target: &DB,
    snapshots: &[DB],
    donors: &[DB],
    discard: &[JobId],
) -> io::Result<SalvageSummary> {
    let mut summary = SalvageSummary::default();
    let mut lost = Vec::new();
    for_each_job(source, |job| {
        if job.body_bytes == 0 {
            return Ok(());
        }
        let key = job.id.0.to_be_bytes();
        for (index, db) in [source]
            .into_iter()
            .chain(snapshots)
            .chain(donors)
            .enumerate()
        {
            // The checksum also rejects a donor from another cluster.
            if let Some(body) = unless_damaged(read_body(db, job.id))?.flatten()
                && body.len() == job.body_bytes as usize
                && crc32c::crc32c(&body) == job.body_crc
            {
                summary.repaired += u64::from(index > 0);
                return put(target, BODIES_CF, &key, &body);
            }
        }
        if discard.contains(&job.id) {
            summary.discarded.push(job.id);
        } else {
            lost.push(job.id.to_string());
        }
        put(target, BODIES_CF, &key, &[])
    })?;
    if !lost.is_empty() {
        let jobs = lost.join(",");
        return Err(io::Error::other(format!(
            "found no intact body of job {jobs}; pass --bodies-from with a copy of another node's data directory, or \
             give up with --discard {jobs}"
        )));
    }
    // The bodies of deleted jobs that history has yet to copy.
    for item in markers(source, 0..u64::MAX, IteratorMode::Start)? {
        let (job, marker) = item?;
        if read_body(target, job)?.is_none() {
            let mut body = unless_damaged(read_body(source, job))?.flatten();
            if body.is_none() {
                let own = snapshots.iter().map(|db| read_body(db, job));
                let others = donors.iter().flat_map(|donor| {
                    let records = marker.records.iter();
                    records.map(move |location| awaited_body(source, donor, job, *location))
                });
                body = first_intact(own.chain(others))?;
                summary.repaired += u64::from(body.is_some());
            }
            summary.history_gaps += u64::from(body.is_none());
            put(
                target,
                BODIES_CF,
                &job.0.to_be_bytes(),
                &body.unwrap_or_default(),
            )?;
        }
    }
    Ok(summary)
}

fn first_intact(
    copies: impl Iterator<Item = io::Result<Option<Vec<u8>>>>,
) -> io::Result<Option<Vec<u8>>> {
    for copy in copies {
        // An empty body is one that a salvage has discarded.
        if let Some(body) = unless_damaged(copy)?.flatten()
            && !body.is_empty()
        {
            return Ok(Some(body));
        }
    }
    Ok(None)
}

/// Copies the history around its damaged places, and returns their number.
fn copy_history(source: &DB, target: &DB) -> io::Result<u64> {
    let family = rocks::family(source, HISTORY_CF)?;
    let read = |from: &[u8], direction: Direction| {
        let items = source.iterator_cf(&family, IteratorMode::From(from, direction));
        items.map(|item| unless_damaged(item.map_err(rocks::io_error)))
    };
    // Every key starts with an 8-byte segment number.
    let mut position = vec![0_u8; 8];
    let mut gaps = 0;
    loop {
        let mut is_complete = true;
        let start = position.clone();
        for item in read(&start, Direction::Forward) {
            let Some((key, value)) = item? else {
                is_complete = false;
                break;
            };
            put(target, HISTORY_CF, &key, &value)?;
            position = key.into_vec();
        }
        if is_complete {
            return Ok(gaps);
        }
        gaps += 1;
        // An iterator cannot step over damage. Seek past it, and copy backward from there.
        let is_readable =
            |key: &Vec<u8>| !matches!(read(key, Direction::Forward).next(), Some(Ok(None)));
        let Some(resume) = later_keys(&position).find(is_readable) else {
            return Ok(gaps);
        };
        for item in read(&resume, Direction::Reverse) {
            match item? {
                Some((key, value)) if key[..] > position[..] => {
                    put(target, HISTORY_CF, &key, &value)?
                }
                _ => break,
            }
        }
        position = resume;
    }
}

/// Returns keys at growing distances after `key`. After `[7, 253]`, they are `[7, 254]`,
/// `[7, 255]`, `[8]`, `[9]` and so on.
fn later_keys(key: &[u8]) -> impl Iterator<Item = Vec<u8>> {
    (0..key.len()).rev().flat_map(move |len| {
        (key[len]..u8::MAX).map(move |byte| {
            let mut later = key[..len].to_vec();
            later.push(byte + 1);
            later
        })
    })
}

fn unless_damaged<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if rocks::is_damage(&error) => Ok(None),
        // RocksDB opens a blob file only when it is read, and reports a missing one only as text.
        Err(error) if error.to_string().contains("No such file or directory") => Ok(None),
        result => result.map(Some),
    }
}

fn put(db: &DB, family: &str, key: &[u8], value: &[u8]) -> io::Result<()> {
    let mut batch = WriteBatch::default();
    batch.put_cf(&rocks::family(db, family)?, key, value);
    rocks::write_without_wal(db, batch)
}
