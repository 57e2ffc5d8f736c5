//! Receives a snapshot into a temporary directory, and verifies it before it can be installed.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use trellis_consensus::{Position, SnapshotFile, SnapshotReceiver};

use super::manifest::{Manifest, is_immutable, is_safe_file_name};
use super::stored::data_path_of;
use crate::codec;
use crate::data_dir;
use crate::state::{read_position_at, verify_state};

/// The maximum number of files that a peer may send for one snapshot. It is far above what any real
/// state has.
const FILES_MAX: usize = 100_000;

/// A snapshot that is being received. Dropping it deletes its files.
pub(crate) struct IncomingSnapshot {
    dir: TempSnapshotDir,
    files: Vec<SnapshotFile>,
    names: BTreeSet<String>,
    current_file: Option<IncomingFile>,
    finished: bool,
}

/// The file that is currently being received, with the length and checksum of its bytes so far.
struct IncomingFile {
    file: File,
    expected: SnapshotFile,
    len: u64,
    crc: u32,
}

/// A temporary directory that is deleted on drop, unless [`Self::keep`] was called.
pub(super) struct TempSnapshotDir(Option<PathBuf>);

impl TempSnapshotDir {
    pub(super) fn create(path: PathBuf) -> io::Result<Self> {
        fs::create_dir_all(&path)?;
        Ok(Self(Some(path)))
    }

    pub(super) fn path(&self) -> io::Result<&Path> {
        self.0
            .as_deref()
            .ok_or_else(|| io::Error::other("the snapshot's directory is no longer available"))
    }

    /// Cancels the deletion, and returns the path.
    pub(super) fn keep(mut self) -> io::Result<PathBuf> {
        self.0
            .take()
            .ok_or_else(|| io::Error::other("the snapshot's directory is no longer available"))
    }
}

impl Drop for TempSnapshotDir {
    fn drop(&mut self) {
        if let Some(path) = self.0.take()
            && let Err(error) = data_dir::remove_dir_if_exists(&path)
        {
            // The next start removes the directory.
            tracing::warn!(path = %path.display(), %error, "cannot remove a partial snapshot");
        }
    }
}

/// A complete snapshot, including its manifest, that is still in its temporary directory.
pub(crate) struct StagedSnapshot {
    pub(super) dir: TempSnapshotDir,
    pub(super) manifest: Manifest,
}

impl StagedSnapshot {
    pub(crate) fn position(&self) -> Position {
        self.manifest.position
    }

    /// Creates a RocksDB database from this snapshot in the new directory `path`. Immutable files
    /// are hard-linked, and the others are copied. The caller must sync the parent of `path`.
    pub(crate) fn link_into(&self, path: &Path) -> io::Result<()> {
        fs::create_dir_all(path)?;
        let from = data_path_of(self.dir.path()?);
        for file in &self.manifest.files {
            let (from, to) = (from.join(&file.name), path.join(&file.name));
            if is_immutable(&file.name) {
                fs::hard_link(from, to)?;
            } else {
                fs::copy(from, &to)?;
                File::open(to)?.sync_all()?;
            }
        }
        data_dir::sync_dir(path)
    }
}

impl IncomingSnapshot {
    pub(super) fn new(path: PathBuf) -> io::Result<Self> {
        fs::create_dir_all(data_path_of(&path))?;
        Ok(Self {
            dir: TempSnapshotDir::create(path)?,
            files: Vec::new(),
            names: BTreeSet::new(),
            current_file: None,
            finished: false,
        })
    }

    /// Reads the position and membership from the received files, and writes the manifest.
    pub(crate) fn into_staged(self) -> io::Result<StagedSnapshot> {
        if !self.finished {
            return Err(io::Error::new(
                io::ErrorKind::InvalidInput,
                "the snapshot was not received completely",
            ));
        }
        let path = self.dir.path()?;
        let (position, membership) = read_position_at(&data_path_of(path))?;
        let manifest = Manifest {
            position,
            membership,
            files: self.files,
        };
        manifest.write(path)?;
        Ok(StagedSnapshot {
            dir: self.dir,
            manifest,
        })
    }

    /// Verifies the length and checksum of the current file, if there is one, and syncs it.
    fn finish_file(&mut self) -> io::Result<()> {
        let Some(current_file) = self.current_file.take() else {
            return Ok(());
        };
        let expected = current_file.expected;
        let damaged = current_file.len != expected.len || current_file.crc != expected.crc32c;
        if damaged {
            return Err(codec::invalid_data(format!(
                "snapshot file {} arrived damaged: {} bytes with checksum {:08x} instead of {} with {:08x}",
                expected.name, current_file.len, current_file.crc, expected.len, expected.crc32c
            )));
        }
        current_file.file.sync_all()?;
        self.files.push(expected);
        Ok(())
    }
}

impl SnapshotReceiver for IncomingSnapshot {
    fn begin_file(&mut self, file: &SnapshotFile) -> io::Result<()> {
        self.finish_file()?;
        if self.finished || self.files.len() >= FILES_MAX || !is_safe_file_name(&file.name) {
            return Err(codec::invalid_data(format!(
                "invalid file name {:?} in the snapshot",
                file.name
            )));
        }
        if !self.names.insert(file.name.clone()) {
            return Err(codec::invalid_data(format!(
                "the snapshot contains {} twice",
                file.name
            )));
        }
        self.current_file = Some(IncomingFile {
            file: File::create_new(data_path_of(self.dir.path()?).join(&file.name))?,
            expected: file.clone(),
            len: 0,
            crc: 0,
        });
        Ok(())
    }

    fn write(&mut self, chunk: &[u8]) -> io::Result<()> {
        let Some(current_file) = &mut self.current_file else {
            return Err(codec::invalid_data(
                "the snapshot has data that belongs to no file",
            ));
        };
        let len = current_file.len + chunk.len() as u64;
        if len > current_file.expected.len {
            return Err(codec::invalid_data(format!(
                "snapshot file {} is longer than the manifest states",
                current_file.expected.name
            )));
        }
        current_file.file.write_all(chunk)?;
        current_file.crc = crc32c::crc32c_append(current_file.crc, chunk);
        current_file.len = len;
        Ok(())
    }

    fn finish(&mut self) -> io::Result<()> {
        self.finish_file()?;
        let path = self.dir.path()?;
        data_dir::sync_dir(&data_path_of(path))?;
        data_dir::sync_dir(path)?;
        // A file that was damaged before the sender computed its checksum passes the checks above,
        // so read the state once. If the damage were found only during the install, it would stop
        // this node, and do so again after every restart.
        verify_state(&data_path_of(path))?;
        self.finished = true;
        Ok(())
    }
}
