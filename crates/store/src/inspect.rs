//! Reads a data directory without changing any file, for reports and for the checks that precede a
//! change. Damage that is found here quarantines nothing.

use std::io;
use std::path::Path;

use trellis_consensus::{LoadedState, Membership};
use trellis_queue::Machine;

use crate::identity::{IdentityStore, StoredIdentity};
use crate::log::{ReadOnlyLog, verified_bounds};
use crate::state::{CurrentFile, Generation, load_read_only, read_applied_index};
use crate::store::check_log_matches_state;
use crate::{StoreOptions, codec};

/// Returns the identity of the node in `dir`, or `None` if its log cannot be read.
pub fn read_identity(dir: &Path) -> Option<StoredIdentity> {
    let log = open_log(dir, &StoreOptions::default()).ok()?;
    IdentityStore::read(&log).ok()?
}

/// Whether the node in `dir` has certainly never stored a log entry or a snapshot.
pub fn has_no_entries(dir: &Path) -> bool {
    let options = StoreOptions::default();
    let bounds = open_log(dir, &options).and_then(|log| verified_bounds(&log, &options.log));
    matches!(bounds, Ok((None, None)))
        && read_state(dir).is_ok_and(|(loaded, _)| loaded.applied.is_none())
}

pub(crate) fn open_log(dir: &Path, options: &StoreOptions) -> io::Result<ReadOnlyLog> {
    ReadOnlyLog::open(&dir.join("log"), &options.log)
}

/// Loads the stored state, which is empty if the node has not created it yet.
pub(crate) fn read_state(dir: &Path) -> io::Result<(LoadedState, Option<CurrentFile>)> {
    let state_dir = dir.join("state");
    let current = CurrentFile::read_unless_new(&state_dir)?;
    if let Some(file) = current {
        let path = file.generation_path(&state_dir);
        if Generation::exists(&path, file.generation)? {
            return Ok((load_read_only(&path)?, current));
        }
        if file.installed_index.is_some() {
            return Err(codec::invalid_data(format!(
                "generation {} or its CURRENT file is missing",
                file.generation
            )));
        }
    }
    let empty = LoadedState {
        machine: Machine::new(),
        applied: None,
        membership: Membership::default(),
    };
    Ok((empty, current))
}

/// Validates `log` against a state as a start does, and returns the node's identity.
pub(crate) fn check_log(
    log: &ReadOnlyLog,
    options: &StoreOptions,
    applied: Option<u64>,
    current: Option<CurrentFile>,
) -> io::Result<Option<StoredIdentity>> {
    let identity = IdentityStore::read(log)?;
    if identity.is_none() && current.is_some() {
        return Err(codec::invalid_data("it is empty although a state exists"));
    }
    let (purged, last) = verified_bounds(log, &options.log)?;
    check_log_matches_state(purged, last, applied, current).map_err(codec::invalid_data)?;
    Ok(identity)
}

/// Like [`check_log`], for the locked directory `dir`.
pub(crate) fn verify_log(
    dir: &Path,
    options: StoreOptions,
    current: CurrentFile,
) -> io::Result<()> {
    let applied = read_applied_index(&current.generation_path(&dir.join("state")))?;
    open_log(dir, &options)
        .and_then(|log| check_log(&log, &options, applied, Some(current)))
        .map(drop)
        .map_err(|error| io::Error::new(error.kind(), format!("the raft log is unusable: {error}")))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn a_state_that_has_lost_a_current_file_is_not_empty() {
        let dir = tempfile::tempdir().unwrap();
        let error_kind = || read_state(dir.path()).err().map(|error| error.kind());
        assert_eq!(error_kind(), None);

        let state = dir.path().join("state");
        fs::create_dir_all(state.join("1")).unwrap();
        assert_eq!(error_kind(), Some(io::ErrorKind::InvalidData));

        // A first start that was interrupted leaves this.
        fs::write(state.join("CURRENT"), "generation 1\n").unwrap();
        assert_eq!(error_kind(), None);

        fs::write(state.join("1/000009.sst"), "jobs").unwrap();
        assert_eq!(error_kind(), Some(io::ErrorKind::InvalidData));
    }
}
