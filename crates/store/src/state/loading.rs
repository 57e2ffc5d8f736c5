//! Loads the state machine from a RocksDB database, and verifies its digest.

use std::io;
use std::path::Path;

use rocksdb::{DB, IteratorMode, Options, ReadOptions};
use trellis_consensus::{LoadedState, Membership, Position, UnsupportedLevelError};
use trellis_queue::{JobRow, Machine, Row};
use trellis_rpc::codec::decode_row;
use trellis_types::JobId;

use super::schema::{
    APPLIED_KEY, BODIES_CF, DIGEST_KEY, FAMILIES, JOBS_CF, MEMBERSHIP_KEY, META_CF, META_ROW_KEY,
    ROW_FAMILIES,
};
use crate::codec;
use crate::rocks;
use crate::rocksdb_manifest::repaired_copy;

/// The maximum number of open files for a database that is only inspected, such as a snapshot.
const READ_ONLY_OPEN_FILES_MAX: i32 = 64;

/// Checks that the rows of the state in the directory `path` match its digest, without modifying it
/// or keeping them in memory. Bodies and history are not read.
///
/// # Errors
///
/// `InvalidData` if the state is damaged.
pub(crate) fn verify_state(path: &Path) -> io::Result<()> {
    verify_rows(&open_read_only(path)?)
}

fn verify_rows(db: &DB) -> io::Result<()> {
    read_position(db)?;
    check_digest(db, with_rows(db, |rows| Machine::digest_of(rows))?)
}

/// Reads every value of the state in the directory `path`, including bodies and history, so that
/// RocksDB verifies their checksums. `on_read` receives the size of each entry.
///
/// # Errors
///
/// `InvalidData` if a file is damaged.
pub(crate) fn verify_checksums(path: &Path, on_read: &mut dyn FnMut(usize)) -> io::Result<()> {
    let (db, names) = open_all_read_only(path)?;
    for name in &names {
        let mut read_options = ReadOptions::default();
        read_options.fill_cache(false);
        let mut values = db.raw_iterator_cf_opt(&rocks::family(&db, name)?, read_options);
        values.seek_to_first();
        while let Some((key, value)) = values.item() {
            on_read(key.len() + value.len());
            values.next();
        }
        if name == BODIES_CF && values.status().is_err() {
            // An iterator does not say at which key it failed, but a single read names its job.
            for_each_job(&db, |job| {
                on_read(job.body_bytes as usize);
                read_body(&db, job.id).map(drop)
            })?;
        }
        values.status().map_err(rocks::open_error)?;
    }
    Ok(())
}

/// Opens the state in `path` including its history, and also returns the names of its families.
pub(super) fn open_all_read_only(path: &Path) -> io::Result<(DB, Vec<String>)> {
    let options = read_only_options();
    let names = DB::list_cf(&options, path).map_err(rocks::open_error)?;
    let db = DB::open_cf_for_read_only(&options, path, &names, false).map_err(rocks::open_error)?;
    Ok((db, names))
}

pub(super) fn for_each_job(
    db: &DB,
    mut visit: impl FnMut(&JobRow) -> io::Result<()>,
) -> io::Result<()> {
    for item in db.iterator_cf(&rocks::family(db, JOBS_CF)?, IteratorMode::Start) {
        let (_, row) = item.map_err(rocks::io_error)?;
        if let Row::Job(job) = decode_row(&row).map_err(codec::invalid_data)? {
            visit(&job)?;
        }
    }
    Ok(())
}

/// Reads the stored body of `job`. An error names the job.
pub(super) fn read_body(db: &DB, job: JobId) -> io::Result<Option<Vec<u8>>> {
    let found = db.get_cf(&rocks::family(db, BODIES_CF)?, job.0.to_be_bytes());
    found.map_err(|error| body_error(job, error))
}

pub(super) fn body_error(job: JobId, error: rocksdb::Error) -> io::Error {
    let error = rocks::io_error(error);
    io::Error::new(
        error.kind(),
        format!("the body of job {job} is unreadable: {error}"),
    )
}

/// Like [`verify_state`], but calls `inspect` while the database is still open.
#[cfg(test)]
pub(crate) fn verify_state_and_inspect<T>(
    path: &Path,
    inspect: impl FnOnce() -> T,
) -> io::Result<T> {
    let db = open_read_only(path)?;
    verify_rows(&db)?;
    Ok(inspect())
}

/// Returns the applied position and the membership of the state in the directory `path`, without
/// modifying it.
///
/// # Errors
///
/// `InvalidData` if the state is damaged or has no applied position.
pub(crate) fn read_position_at(path: &Path) -> io::Result<(Position, Membership)> {
    let (applied, membership) = read_position(&open_read_only(path)?)?;
    let applied = applied.ok_or_else(|| codec::invalid_data("the state has no log position"))?;
    Ok((applied, membership))
}

/// Returns the index of the last entry that the state in the directory `path` has applied.
pub(crate) fn read_applied_index(path: &Path) -> io::Result<Option<u64>> {
    let (applied, _) = read_position(&open_read_only(path)?)?;
    Ok(applied.map(|position| position.index))
}

/// Loads the state in the directory `path` as a start would, but without modifying it.
pub(crate) fn load_read_only(path: &Path) -> io::Result<LoadedState> {
    let repaired = repaired_copy(path)?;
    let db = open_read_only(repaired.as_ref().map_or(path, |copy| copy.path()))?;
    load_state(&db)
}

fn open_read_only(path: &Path) -> io::Result<DB> {
    DB::open_cf_for_read_only(&read_only_options(), path, FAMILIES, false)
        .map_err(rocks::open_error)
}

fn read_only_options() -> Options {
    let (mut db_options, _) = rocks::instance_options();
    // By default RocksDB opens all tables at once, and a large state would exceed the process's
    // limit of open files.
    db_options.set_max_open_files(READ_ONLY_OPEN_FILES_MAX);
    db_options
}

pub(super) fn load_state(db: &DB) -> io::Result<LoadedState> {
    let (applied, membership) = read_position(db)?;
    if applied.is_none() {
        return Ok(LoadedState {
            machine: Machine::new(),
            applied,
            membership,
        });
    }
    let machine = with_rows(db, |rows| Machine::load(rows))?;
    let machine = machine.map_err(|load_error| codec::invalid_data(load_error.0))?;
    check_digest(db, machine.digest())?;
    Ok(LoadedState {
        machine,
        applied,
        membership,
    })
}

/// Passes all rows of the state machine to `consume`.
fn with_rows<T>(
    db: &DB,
    consume: impl FnOnce(&mut dyn Iterator<Item = Row>) -> T,
) -> io::Result<T> {
    let mut rows: Vec<io::Result<Row>> = Vec::new();
    let meta = &rocks::family(db, META_CF)?;
    if let Some(row) = db.get_cf(meta, META_ROW_KEY).map_err(rocks::io_error)? {
        let row = decode_row(&row).map_err(codec::invalid_data)?;
        // Check the level first, because the digest of a newer level would differ and look like
        // damage.
        if let Row::Meta(meta) = &row {
            UnsupportedLevelError::check(meta.feature_level)?;
        }
        rows.push(Ok(row));
    }
    let mut families = Vec::new();
    for name in ROW_FAMILIES {
        let family = &rocks::family(db, name)?;
        let mut read_options = ReadOptions::default();
        read_options.fill_cache(false);
        families.push(db.iterator_cf_opt(family, read_options, IteratorMode::Start));
    }
    let rows = rows
        .into_iter()
        .chain(families.into_iter().flatten().map(|item| {
            let (_, row) = item.map_err(rocks::io_error)?;
            decode_row(&row).map_err(codec::invalid_data)
        }));
    // The first error ends the iteration, and is checked afterwards.
    let mut first_error = None;
    let result =
        consume(&mut rows.map_while(|row| row.map_err(|error| first_error = Some(error)).ok()));
    first_error.map_or(Ok(result), Err)
}

fn check_digest(db: &DB, digest: u64) -> io::Result<()> {
    let stored = db.get_cf(&rocks::family(db, META_CF)?, DIGEST_KEY);
    // A state that an older version wrote has no digest.
    match stored.map_err(rocks::io_error)? {
        Some(stored) if stored != digest.to_be_bytes() => Err(codec::invalid_data(format!(
            "the state's digest is {digest:016x}, which differs from the stored digest"
        ))),
        _ => Ok(()),
    }
}

pub(super) fn read_position(db: &DB) -> io::Result<(Option<Position>, Membership)> {
    let meta = &rocks::family(db, META_CF)?;
    let get = |name: &[u8]| db.get_cf(meta, name).map_err(rocks::io_error);
    let applied = match get(APPLIED_KEY)? {
        Some(value) => Some(codec::decode_position(&value)?),
        None => None,
    };
    let membership = match get(MEMBERSHIP_KEY)? {
        Some(value) => codec::decode_membership(&value)?,
        None => Membership::default(),
    };
    Ok((applied, membership))
}
