//! Modifies the data directory of a stopped node in ways that flipping bits cannot. Only tests
//! enable this feature.

use std::io;
use std::path::Path;

use rocksdb::{DB, IteratorMode, Options};
use trellis_queue::{Machine, Row};
use trellis_rpc::codec::{decode_row, encode_row};

use crate::codec;
use crate::data_dir;
use crate::rocks;
use crate::state::CurrentFile;

const FAMILIES: [&str; 7] = [
    "default", "meta", "tubes", "jobs", "bodies", "origins", "waits",
];
const ROW_FAMILIES: [&str; 5] = ["tubes", "origins", "jobs", "waits", "default"];

/// Adds a torn write, as a power failure leaves it, to the log of the stopped node in `dir`.
/// `written` says for each sector of the write whether it reached the disk.
///
/// # Errors
///
/// The directory is in use, no segment has space for that many sectors, or an I/O error occurred.
pub fn inject_torn_write(dir: &Path, written: &[bool]) -> io::Result<()> {
    let _lock = data_dir::lock(dir).map_err(io::Error::other)?;
    crate::log::inject_torn_write(&dir.join("log"), written)
}

/// Changes the priority of the first job in the stored state of the stopped node in `dir`, and
/// returns the job's ID. The log is unchanged.
///
/// Checksums and the stored digest remain valid, so only a comparison with other replicas can
/// detect the change.
///
/// # Errors
///
/// The directory is in use, its state has no job, or an I/O error occurred.
pub fn corrupt_job_priority(dir: &Path) -> io::Result<u64> {
    let _lock = data_dir::lock(dir).map_err(io::Error::other)?;
    let state = dir.join("state");
    let current = CurrentFile::read(&state)?.ok_or_else(|| codec::invalid_data("no state"))?;
    let (options, path) = (Options::default(), current.generation_path(&state));
    let families = DB::list_cf(&options, &path).map_err(rocks::open_error)?;
    let db = DB::open_cf(&options, &path, families).map_err(rocks::open_error)?;
    let meta = &rocks::family(&db, "meta")?;
    let jobs = &rocks::family(&db, "jobs")?;
    let mut rows = Vec::new();
    let machine = db.get_cf(meta, "machine").map_err(rocks::io_error)?;
    let machine = machine.ok_or_else(|| codec::invalid_data("no machine"))?;
    rows.push(decode_row(&machine).map_err(codec::invalid_data)?);
    for name in ROW_FAMILIES {
        for item in db.iterator_cf(&rocks::family(&db, name)?, IteratorMode::Start) {
            let (_, row) = item.map_err(rocks::io_error)?;
            rows.push(decode_row(&row).map_err(codec::invalid_data)?);
        }
    }
    let job = rows.iter_mut().find_map(|row| match row {
        Row::Job(job) => Some(job),
        _ => None,
    });
    let job = job.ok_or_else(|| io::Error::other("no job in the state on disk yet"))?;
    job.priority.0 ^= 1;
    let changed = job.clone();
    let machine = Machine::load(rows).map_err(|error| codec::invalid_data(error.0))?;
    db.put_cf(
        jobs,
        changed.id.0.to_be_bytes(),
        encode_row(&Row::Job(changed.clone())),
    )
    .map_err(rocks::io_error)?;
    db.put_cf(meta, "digest", machine.digest().to_be_bytes())
        .map_err(rocks::io_error)?;
    // The node uses no write-ahead log, so the change must be in the table files.
    for name in FAMILIES {
        db.flush_cf(&rocks::family(&db, name)?)
            .map_err(rocks::io_error)?;
    }
    Ok(changed.id.0)
}
