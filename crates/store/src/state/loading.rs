//! Reads a whole state from its files.

use std::io;
use std::path::Path;

use rocksdb::{DB, IteratorMode, ReadOptions};
use trellis_consensus::{Loaded, Membership, Position, TooNew};
use trellis_queue::{Machine, Row};
use trellis_rpc::queue::decode_row;

use super::families::{APPLIED, DIGEST, FAMILIES, MACHINE, MEMBERSHIP, META, ROW_FAMILIES};
use crate::codec;
use crate::rocks;

/// And those of one that is only looked through.
const OPEN_FILES_TO_READ: i32 = 64;

/// Reads the state in the folder `path` as a node that starts with it would, without changing
/// anything there. Bodies are not read.
///
/// # Errors
///
/// `InvalidData` if that is no state; else what the disk said.
pub(crate) fn look_through(path: &Path) -> io::Result<()> {
    load_of(&open_to_read(path)?).map(drop)
}

/// As [`look_through`], with a look at the process at its end.
#[cfg(test)]
pub(crate) fn look_through_and<T>(path: &Path, look: impl FnOnce() -> T) -> io::Result<T> {
    let db = open_to_read(path)?;
    load_of(&db)?;
    Ok(look())
}

/// Which entry the state in the folder `path` is at, without changing anything there.
///
/// # Errors
///
/// `InvalidData` if that is no state or it has no position; else what the disk said.
pub(crate) fn position_in(path: &Path) -> io::Result<(Position, Membership)> {
    let (applied, membership) = position_of(&open_to_read(path)?)?;
    let applied = applied.ok_or_else(|| codec::invalid("the state has no log position"))?;
    Ok((applied, membership))
}

fn open_to_read(path: &Path) -> io::Result<DB> {
    let (mut instance, _) = rocks::instance_options();
    // Else all tables are opened at once, and a large state has more than a process may open.
    instance.set_max_open_files(OPEN_FILES_TO_READ);
    DB::open_cf_for_read_only(&instance, path, FAMILIES, false).map_err(rocks::open_error)
}

pub(super) fn load_of(db: &DB) -> io::Result<Loaded> {
    let (applied, membership) = position_of(db)?;
    if applied.is_none() {
        return Ok(Loaded {
            machine: Machine::new(),
            applied,
            membership,
        });
    }
    let mut rows: Vec<io::Result<Row>> = Vec::new();
    let meta = &rocks::family(db, META)?;
    if let Some(row) = db.get_cf(meta, MACHINE).map_err(rocks::io_error)? {
        let row = decode_row(&row).map_err(codec::invalid)?;
        // Of a newer level the digest would be another one, and look like damage.
        if let Row::Meta(meta) = &row {
            TooNew::check(meta.feature_level)?;
        }
        rows.push(Ok(row));
    }
    let mut families = Vec::new();
    for name in ROW_FAMILIES {
        let family = &rocks::family(db, name)?;
        let mut how = ReadOptions::default();
        how.fill_cache(false);
        families.push(db.iterator_cf_opt(family, how, IteratorMode::Start));
    }
    let rows = rows
        .into_iter()
        .chain(families.into_iter().flatten().map(|item| {
            let (_, row) = item.map_err(rocks::io_error)?;
            decode_row(&row).map_err(codec::invalid)
        }));
    // The machine takes rows, not errors: the first error ends them and is looked at after.
    let mut failed = None;
    let machine =
        Machine::load(rows.map_while(|row| row.map_err(|error| failed = Some(error)).ok()));
    if let Some(error) = failed {
        return Err(error);
    }
    let machine = machine.map_err(|bad| codec::invalid(bad.0))?;
    // One that an older version wrote has none.
    if let Some(digest) = db.get_cf(meta, DIGEST).map_err(rocks::io_error)?
        && digest != machine.digest().to_be_bytes()
    {
        return Err(codec::invalid(format!(
            "the state's digest is {:016x}, which differs from the stored digest",
            machine.digest()
        )));
    }
    Ok(Loaded {
        machine,
        applied,
        membership,
    })
}

pub(super) fn position_of(db: &DB) -> io::Result<(Option<Position>, Membership)> {
    let meta = &rocks::family(db, META)?;
    let get = |name: &[u8]| db.get_cf(meta, name).map_err(rocks::io_error);
    let applied = match get(APPLIED)? {
        Some(value) => Some(codec::decode_position(&value)?),
        None => None,
    };
    let membership = match get(MEMBERSHIP)? {
        Some(value) => codec::decode_membership(&value)?,
        None => Membership::default(),
    };
    Ok((applied, membership))
}
