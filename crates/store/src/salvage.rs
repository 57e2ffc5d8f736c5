//! A *salvage* rewrites the state of a stopped node whose bodies or history are damaged, for when
//! no intact node is left to copy from.
//!
//! Deleting a job does not repair a table file: the next compaction would still read its damaged
//! block. The salvage therefore writes a new generation, and keeps the old one as evidence.

use std::path::{Path, PathBuf};
use std::{fs, io};

use trellis_types::JobId;

use crate::inspect::verify_log;
use crate::quarantine::{EVIDENCE_DIR, Quarantine, QuarantineKind, is_being_rebuilt};
use crate::scrub_file::ScrubFile;
use crate::snapshot::data_path_of;
use crate::state::{CurrentFile, SalvageSummary, copy_readable};
use crate::{OpenError, StoreOptions, data_dir};

/// Salvages the node in `dir`. A damaged body is taken from its snapshots or from one of the data
/// directories `donors`, or else dropped if `discard` names its job. An interrupted salvage can be
/// repeated.
///
/// # Errors
///
/// Among others, the log or a row is damaged, or a body has no intact copy and is not in `discard`.
/// The node is then unchanged.
pub fn salvage(
    dir: &Path,
    options: StoreOptions,
    donors: &[PathBuf],
    discard: &[JobId],
) -> Result<SalvageSummary, OpenError> {
    if !dir.join("FORMAT").exists() || is_being_rebuilt(dir) {
        return Err(data_dir::no_node(dir));
    }
    let _lock = data_dir::lock(dir)?;
    data_dir::open_format(dir)?;
    replace_state(dir, options, donors, discard).map_err(|source| OpenError::Io {
        action: "cannot salvage the node in",
        dir: dir.to_owned(),
        source,
    })
}

fn replace_state(
    dir: &Path,
    options: StoreOptions,
    donors: &[PathBuf],
    discard: &[JobId],
) -> io::Result<SalvageSummary> {
    let snapshots = dir.join("snapshots");
    fs::create_dir_all(&snapshots)?;
    let mut snapshot_paths = Vec::new();
    for entry in fs::read_dir(&snapshots)? {
        snapshot_paths.push(data_path_of(&entry?.path()));
    }
    let mut donor_paths = Vec::new();
    for donor in donors {
        let state = donor.join("state");
        donor_paths.push(read_current(&state)?.generation_path(&state));
    }
    let state = dir.join("state");
    let old = read_current(&state)?;
    verify_log(dir, options, old)?;
    let new = CurrentFile {
        generation: old.generation + 1,
        ..old
    };
    let old_path = old.generation_path(&state);
    let new_path = new.generation_path(&state);
    data_dir::remove_dir_if_exists(&new_path)?;
    let summary = copy_readable(&old_path, &new_path, &snapshot_paths, &donor_paths, discard)
        .inspect_err(|_| {
            // If this fails, the next salvage removes the directory.
            let _ = data_dir::remove_dir_if_exists(&new_path);
        })?;
    data_dir::sync_dir(&state)?;

    let evidence = dir.join(EVIDENCE_DIR);
    fs::create_dir_all(&evidence)?;
    data_dir::sync_dir(dir)?;
    new.write(&state)?;
    let suffix: u32 = rand::random();
    fs::rename(old_path, evidence.join(format!("state-{suffix:08x}")))?;
    // The snapshots may share the damaged files. They move only now, because a salvage that is
    // interrupted earlier needs them again. The node builds a new one when it needs it.
    fs::rename(snapshots, evidence.join(format!("snapshots-{suffix:08x}")))?;
    data_dir::sync_dir(&evidence)?;
    data_dir::sync_dir(dir)?;

    ScrubFile::open(Some(dir)).update(|record| record.damage = None);
    if Quarantine::read(dir)?.is_some_and(|found| found.kind == QuarantineKind::Damaged) {
        fs::remove_file(dir.join(Quarantine::FILE_NAME))?;
        data_dir::sync_dir(dir)?;
    }
    Ok(summary)
}

fn read_current(state: &Path) -> io::Result<CurrentFile> {
    CurrentFile::read(state)?
        .ok_or_else(|| io::Error::other(format!("{} contains no state", state.display())))
}
