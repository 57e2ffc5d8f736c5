//! A *scrub* reads all of a running node's data, to find damage before a start or a repair does.
//!
//! It only reads, holds no lock that clients wait for, and never stops the store.

use std::{fs, io, path::Path};

use crate::log::{LogStore, verify_sectors};
use crate::snapshot::RateLimiter;
use crate::state::{CurrentFile, RocksStateStore};
use crate::{codec, data_dir, page_cache};

const LOG_READ_BYTES: usize = 256 * 1024;

/// Verifies the state, the snapshot and the log of the open data directory `dir`, at the rate of a
/// backup. Returns the first damage that it finds.
///
/// # Errors
///
/// The scrub could not complete, so the data may or may not be intact.
pub fn scrub(dir: &Path, log: &LogStore, state: &RocksStateStore) -> io::Result<Option<String>> {
    let mut limiter = RateLimiter::new(false);
    if let Err(error) = verify_start_files(dir) {
        return describe_damage("the data directory", error).map(Some);
    }
    if let Err(error) = state.scrub(&mut limiter) {
        return describe_damage("the state", error).map(Some);
    }
    let verified = log
        .engine()
        .check_files()
        .and_then(|()| verify_sectors(&dir.join("log"), &mut |bytes| limiter.throttle(bytes)));
    match verified.and_then(|()| read_entries(log, &mut limiter)) {
        Ok(()) => Ok(None),
        Err(error) => describe_damage("the raft log", error).map(Some),
    }
}

/// Verifies the small files that only a start reads.
fn verify_start_files(dir: &Path) -> io::Result<()> {
    for name in ["FORMAT", "state/CURRENT"] {
        if !dir.join(name).try_exists()? {
            return Err(codec::invalid_data(format!("{name} is missing")));
        }
        page_cache::evict(&dir.join(name));
    }
    let format = fs::read(dir.join("FORMAT"))?;
    data_dir::check_format(dir, &String::from_utf8_lossy(&format))
        .map_err(|_| codec::invalid_data("FORMAT has invalid content"))?;
    CurrentFile::read(&dir.join("state")).map(drop)
}

/// Finds what the checksums of single sectors cannot, such as a sector that was zeroed.
fn read_entries(log: &LogStore, limiter: &mut RateLimiter) -> io::Result<()> {
    let end = log.synced_index().map_or(0, |index| index + 1);
    let mut next = 0;
    while next < end {
        let frames = log.engine().read(next..end, LOG_READ_BYTES)?;
        limiter.throttle(frames.iter().map(|(_, frame)| frame.len()).sum());
        next = frames.last().map_or(end, |(index, _)| index + 1);
    }
    Ok(())
}

fn describe_damage(part: &str, error: io::Error) -> io::Result<String> {
    if crate::rocks::is_damage(&error) {
        Ok(format!("{part} is damaged: {error}"))
    } else {
        Err(error)
    }
}
