//! Locks the data directory, checks its `FORMAT` file, and replaces small files atomically.
//!
//! The format number follows the feature level of the stored state. An older binary therefore
//! rejects a directory whose rows it would misread, but can still open one whose level has not
//! risen (design 13.3).

use std::fs::{self, File, OpenOptions, TryLockError};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU32, Ordering};

use trellis_queue::FEATURE_LEVEL;

use crate::OpenError;
use crate::owner::check_owner;

/// The format of a new directory, and the oldest that this binary reads. Format 1 stored the log in
/// RocksDB.
const FORMAT_MIN: u32 = 2;

/// The newest format that this binary reads.
const FORMAT_MAX: u32 = format_for_level(FEATURE_LEVEL);

/// Returns the format that a state of this feature level requires: the level plus one, but at least
/// [`FORMAT_MIN`].
const fn format_for_level(level: u32) -> u32 {
    let format = level + 1;
    if format > FORMAT_MIN {
        format
    } else {
        FORMAT_MIN
    }
}

/// The `FORMAT` file of an open data directory.
#[derive(Debug)]
pub(crate) struct FormatFile {
    dir: PathBuf,
    number: AtomicU32,
}

impl FormatFile {
    /// Raises and syncs the format number if `level` requires a higher one; otherwise it does no
    /// I/O. Call this before storing any state of that level.
    pub(crate) fn raise_for_level(&self, level: u32) -> io::Result<()> {
        let required = format_for_level(level);
        if required > self.number.load(Ordering::Relaxed) {
            write_format(&self.dir, required)?;
            self.number.store(required, Ordering::Relaxed);
        }
        Ok(())
    }
}

/// Writes `FORMAT` as the last step of a restore, which makes the directory a valid node at feature
/// level `level`.
pub(crate) fn mark_complete(dir: &Path, level: u32) -> io::Result<()> {
    write_format(dir, format_for_level(level))
}

fn write_format(dir: &Path, number: u32) -> io::Result<()> {
    replace_file(
        &dir.join("FORMAT"),
        format!("trellis {number}\n").as_bytes(),
    )
}

/// The names that may appear in a data directory: Trellis's own, and the file system's
/// `lost+found`.
pub(crate) const EXPECTED_NAMES: [&str; 13] = [
    "FORMAT",
    RESTORE_MARKER,
    "LOCK",
    "log",
    "state",
    "snapshots",
    "members",
    "clock",
    "name",
    "pid",
    "quarantine",
    "evidence",
    "lost+found",
];

/// A file that exists while a backup is being restored. If `FORMAT` exists too, the restore has
/// completed and only the marker is left over.
pub(crate) const RESTORE_MARKER: &str = "restoring";

/// Rejects a directory with a partly restored backup, because the node would start without some of
/// its jobs. Removes the marker of a restore that did complete.
fn reject_incomplete_restore(dir: &Path) -> Result<(), OpenError> {
    let dir = dir.to_owned();
    if !dir.join(RESTORE_MARKER).exists() {
        return Ok(());
    }
    if !dir.join("FORMAT").exists() {
        return Err(OpenError::IncompleteRestore { dir });
    }
    fs::remove_file(dir.join(RESTORE_MARKER)).map_err(|source| OpenError::Io {
        action: "cannot clear the data directory",
        dir,
        source,
    })
}

/// An exclusive `flock` on the directory's `LOCK` file. The kernel releases it when this is dropped
/// or the process ends.
pub(crate) struct DirLock {
    _file: File,
}

/// Creates the data directory if necessary, and locks it.
pub(crate) fn create_and_lock(dir: &Path) -> Result<DirLock, OpenError> {
    fs::create_dir_all(dir).map_err(|source| OpenError::Io {
        action: "cannot create the data directory",
        dir: dir.to_owned(),
        source,
    })?;
    reject_foreign_dir(dir)?;
    lock(dir)
}

/// Rejects a directory that contains unrelated files, before anything is written to it. The
/// operator has probably given the wrong path, such as the parent of several data directories.
fn reject_foreign_dir(dir: &Path) -> Result<(), OpenError> {
    // Any of these identifies a data directory, whatever else it contains. From a rebuild until the
    // next start, `FORMAT` is absent.
    let markers = ["FORMAT", "quarantine", "evidence"];
    if markers.iter().any(|name| dir.join(name).exists()) {
        return Ok(());
    }
    let io_error = |source| OpenError::Io {
        action: "cannot read the data directory",
        dir: dir.to_owned(),
        source,
    };
    let mut foreign = Vec::new();
    for entry in fs::read_dir(dir).map_err(io_error)? {
        let name = entry.map_err(io_error)?.file_name();
        let name = name.to_string_lossy().into_owned();
        // Mount points and home directories have hidden files, and an interrupted `replace_file`
        // leaves a `.new` file.
        let is_expected =
            EXPECTED_NAMES.contains(&name.trim_end_matches(".new")) || name.starts_with('.');
        if !is_expected {
            foreign.push(name);
        }
    }
    foreign.sort();
    let node_dir = foreign
        .iter()
        .find(|name| dir.join(name).join("FORMAT").exists());
    match node_dir.or(foreign.first()) {
        None => Ok(()),
        Some(found) => Err(OpenError::ForeignFiles {
            dir: dir.to_owned(),
            found: found.clone(),
            is_node: node_dir.is_some(),
        }),
    }
}

/// Checks the `FORMAT` file of a locked directory, or creates it in a new one.
pub(crate) fn open_format(dir: &Path) -> Result<FormatFile, OpenError> {
    reject_incomplete_restore(dir)?;
    let io_error = |action: &'static str| {
        let dir = dir.to_owned();
        move |source| OpenError::Io {
            action,
            dir,
            source,
        }
    };
    let number = match fs::read_to_string(dir.join("FORMAT")) {
        Ok(text) => check_format(dir, &text)?,
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            // `FORMAT` is written before the log and the state, so data without it is damaged or
            // foreign.
            if dir.join("log").exists() || dir.join("state").exists() {
                return Err(OpenError::NoFormat {
                    dir: dir.to_owned(),
                });
            }
            write_format(dir, FORMAT_MIN)
                .map_err(io_error("cannot write FORMAT in the data directory"))?;
            if let Some(parent) = dir.parent().filter(|p| !p.as_os_str().is_empty()) {
                sync_dir(parent)
                    .map_err(io_error("cannot sync the parent of the data directory"))?;
            }
            FORMAT_MIN
        }
        Err(error) if error.kind() == io::ErrorKind::InvalidData => {
            return Err(OpenError::NoFormat {
                dir: dir.to_owned(),
            });
        }
        Err(error) => return Err(io_error("cannot read FORMAT in the data directory")(error)),
    };
    Ok(FormatFile {
        dir: dir.to_owned(),
        number: AtomicU32::new(number),
    })
}

/// Returns the error for a directory in which no node was found. The files of a directory that this
/// user cannot read only seem to be missing.
pub(crate) fn no_node(dir: &Path) -> OpenError {
    let dir = dir.to_owned();
    match dir.join("FORMAT").try_exists() {
        Err(source) => OpenError::Io {
            action: "cannot read the data directory",
            dir,
            source,
        },
        Ok(_) => OpenError::NoNode { dir },
    }
}

/// Like [`lock`], but creates no file. No process is using a directory that has no `LOCK`.
pub(crate) fn lock_existing(dir: &Path) -> Result<Option<DirLock>, OpenError> {
    if dir.join("LOCK").exists() {
        lock(dir).map(Some)
    } else {
        check_owner(dir).map(|()| None)
    }
}

pub(crate) fn lock(dir: &Path) -> Result<DirLock, OpenError> {
    check_owner(dir)?;
    let io_error = |source| OpenError::Io {
        action: "cannot open LOCK in the data directory",
        dir: dir.to_owned(),
        source,
    };
    let file = OpenOptions::new()
        .create(true)
        .truncate(false)
        .write(true)
        .open(dir.join("LOCK"))
        .map_err(io_error)?;
    match file.try_lock() {
        Ok(()) => Ok(DirLock { _file: file }),
        Err(TryLockError::WouldBlock) => Err(OpenError::InUse {
            dir: dir.to_owned(),
            pid: fs::read_to_string(dir.join("pid"))
                .ok()
                .map(|text| text.trim().to_owned())
                .filter(|text| !text.is_empty()),
        }),
        Err(TryLockError::Error(error)) => Err(io_error(error)),
    }
}

pub(crate) fn check_format(dir: &Path, text: &str) -> Result<u32, OpenError> {
    let found = text
        .trim()
        .strip_prefix("trellis ")
        .and_then(|number| number.parse::<u32>().ok());
    match found {
        None => Err(OpenError::NoFormat {
            dir: dir.to_owned(),
        }),
        Some(found) if found > FORMAT_MAX => Err(OpenError::NewerFormat {
            dir: dir.to_owned(),
            found,
            supported: FORMAT_MAX,
        }),
        Some(found) if found < FORMAT_MIN => Err(OpenError::OlderFormat {
            dir: dir.to_owned(),
            found,
            supported: FORMAT_MIN,
        }),
        Some(found) => Ok(found),
    }
}

/// Makes the creation, renaming and removal of the files in `dir` durable.
pub(crate) fn sync_dir(dir: &Path) -> io::Result<()> {
    File::open(dir)?.sync_all()
}

/// Replaces `path` atomically and durably, so that a power failure leaves either the old or the new
/// content.
pub(crate) fn replace_file(path: &Path, content: &[u8]) -> io::Result<()> {
    let temp_path = path.with_extension("new");
    let mut file = File::create(&temp_path)?;
    file.write_all(content)?;
    file.sync_all()?;
    drop(file);
    fs::rename(&temp_path, path)?;
    match path.parent() {
        Some(dir) => sync_dir(dir),
        None => Ok(()),
    }
}

/// Removes a directory with all its contents. A missing directory is not an error.
pub(crate) fn remove_dir_if_exists(path: &Path) -> io::Result<()> {
    match fs::remove_dir_all(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        other => other,
    }
}

#[cfg(test)]
mod tests {
    use rustix::fs::{FlockOperation, flock};

    use super::*;

    /// Earlier releases call `flock` directly, and `File::try_lock` does not promise to keep using
    /// it.
    #[test]
    fn the_lock_excludes_earlier_releases() {
        let dir = tempfile::tempdir().unwrap();
        let _lock = lock(dir.path()).unwrap();
        let file = File::open(dir.path().join("LOCK")).unwrap();
        let result = flock(&file, FlockOperation::NonBlockingLockExclusive);
        assert_eq!(result, Err(rustix::io::Errno::WOULDBLOCK));
    }

    #[test]
    fn a_foreign_directory_is_rejected_before_anything_is_written() {
        let dir = tempfile::tempdir().unwrap();
        for expected in ["lost+found", ".snapshot", "LOCK", "FORMAT.new", "pid"] {
            fs::write(dir.path().join(expected), "").unwrap();
        }
        create_and_lock(dir.path()).unwrap();

        let parent = tempfile::tempdir().unwrap();
        fs::create_dir(parent.path().join("node-0")).unwrap();
        fs::write(parent.path().join("a.txt"), "").unwrap();
        let rejection = |dir: &Path| create_and_lock(dir).err().unwrap().to_string();
        assert!(rejection(parent.path()).contains("contains a.txt"));
        fs::write(parent.path().join("node-0/FORMAT"), "").unwrap();
        let message = rejection(parent.path());
        assert!(message.contains("did you mean"), "{message}");
        assert!(message.contains("node-0"), "{message}");
        assert!(!parent.path().join("LOCK").exists());

        // A directory with `evidence` is accepted even if an operator has left other files in it.
        fs::create_dir(parent.path().join("evidence")).unwrap();
        create_and_lock(parent.path()).unwrap();
    }
}
