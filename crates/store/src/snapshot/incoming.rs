use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use trellis_consensus::{Position, SnapshotFile, SnapshotReceiver};
use trellis_types::seeded::{Bug, planted};

use super::manifest::{Manifest, is_immutable, is_plain};
use super::stored::data;
use crate::codec;
use crate::folder;
use crate::state::{look_through, position_in};

/// More files than any state has; a peer that announces more is not believed.
const FILES_MAX: usize = 100_000;

/// A snapshot on its way in. Dropped before it is adopted, its folder goes.
pub(crate) struct Incoming {
    folder: Unfinished,
    files: Vec<SnapshotFile>,
    names: BTreeSet<String>,
    open: Option<Open>,
    finished: bool,
}

/// The file whose bytes come now.
struct Open {
    file: File,
    promised: SnapshotFile,
    len: u64,
    crc: u32,
}

/// A folder that is removed unless it becomes a snapshot.
pub(super) struct Unfinished(Option<PathBuf>);

impl Unfinished {
    /// Makes `path` with a `data` folder in it.
    pub(super) fn make(path: PathBuf) -> io::Result<Self> {
        fs::create_dir_all(&path)?;
        Ok(Self(Some(path)))
    }

    pub(super) fn path(&self) -> io::Result<&Path> {
        self.0
            .as_deref()
            .ok_or_else(|| io::Error::other("the snapshot's directory is no longer available"))
    }

    /// It is kept.
    pub(super) fn keep(mut self) -> io::Result<PathBuf> {
        self.0
            .take()
            .ok_or_else(|| io::Error::other("the snapshot's directory is no longer available"))
    }
}

impl Drop for Unfinished {
    fn drop(&mut self) {
        if let Some(path) = self.0.take()
            && let Err(error) = folder::remove_folder(&path)
        {
            // The next start removes it.
            tracing::warn!(path = %path.display(), %error, "cannot remove a partial snapshot");
        }
    }
}

/// All files of a snapshot with its manifest, not yet among the snapshots.
pub(crate) struct Complete {
    pub(super) folder: Unfinished,
    pub(super) manifest: Manifest,
}

impl Complete {
    pub(crate) fn position(&self) -> Position {
        self.manifest.position
    }

    /// Makes a state of it in the new folder `path`: files that never change are shared, the
    /// others copied. Durable but for the name of `path` itself.
    pub(crate) fn link_into(&self, path: &Path) -> io::Result<()> {
        fs::create_dir_all(path)?;
        let from = data(self.folder.path()?);
        for file in &self.manifest.files {
            let (from, to) = (from.join(&file.name), path.join(&file.name));
            if is_immutable(&file.name) {
                fs::hard_link(from, to)?;
            } else {
                fs::copy(from, &to)?;
                File::open(to)?.sync_all()?;
            }
        }
        folder::sync_dir(path)
    }
}

impl Incoming {
    pub(super) fn new(path: PathBuf) -> io::Result<Self> {
        fs::create_dir_all(data(&path))?;
        Ok(Self {
            folder: Unfinished::make(path)?,
            files: Vec::new(),
            names: BTreeSet::new(),
            open: None,
            finished: false,
        })
    }

    /// Reads position and membership from the files themselves and writes the manifest.
    pub(crate) fn complete(self) -> io::Result<Complete> {
        if !self.finished {
            return Err(io::Error::new(
                io::ErrorKind::InvalidInput,
                "the snapshot was not received completely",
            ));
        }
        let path = self.folder.path()?;
        let (position, membership) = position_in(&data(path))?;
        let manifest = Manifest {
            position,
            membership,
            files: self.files,
        };
        manifest.write(path)?;
        Ok(Complete {
            folder: self.folder,
            manifest,
        })
    }

    /// The file that was begun last is as it was promised, and durable.
    fn close(&mut self) -> io::Result<()> {
        let Some(open) = self.open.take() else {
            return Ok(());
        };
        let promised = open.promised;
        let damaged = open.len != promised.len || open.crc != promised.crc32c;
        if damaged && !planted(Bug::SnapshotNotChecked) {
            return Err(codec::invalid(format!(
                "snapshot file {} arrived damaged: {} bytes with checksum {:08x} instead of {} with {:08x}",
                promised.name, open.len, open.crc, promised.len, promised.crc32c
            )));
        }
        open.file.sync_all()?;
        self.files.push(promised);
        Ok(())
    }
}

impl SnapshotReceiver for Incoming {
    fn begin(&mut self, file: &SnapshotFile) -> io::Result<()> {
        self.close()?;
        if self.finished || self.files.len() >= FILES_MAX || !is_plain(&file.name) {
            return Err(codec::invalid(format!(
                "invalid file name {:?} in the snapshot",
                file.name
            )));
        }
        if !self.names.insert(file.name.clone()) {
            return Err(codec::invalid(format!(
                "the snapshot contains {} twice",
                file.name
            )));
        }
        self.open = Some(Open {
            file: File::create_new(data(self.folder.path()?).join(&file.name))?,
            promised: file.clone(),
            len: 0,
            crc: 0,
        });
        Ok(())
    }

    fn write(&mut self, chunk: &[u8]) -> io::Result<()> {
        let Some(open) = &mut self.open else {
            return Err(codec::invalid(
                "the snapshot has data that belongs to no file",
            ));
        };
        let len = open.len + chunk.len() as u64;
        if len > open.promised.len {
            return Err(codec::invalid(format!(
                "snapshot file {} is longer than the manifest states",
                open.promised.name
            )));
        }
        open.file.write_all(chunk)?;
        open.crc = crc32c::crc32c_append(open.crc, chunk);
        open.len = len;
        Ok(())
    }

    fn finish(&mut self) -> io::Result<()> {
        self.close()?;
        let path = self.folder.path()?;
        folder::sync_dir(&data(path))?;
        folder::sync_dir(path)?;
        // What was damaged on the sender's disk before it was summed up comes with good sums. Found
        // only when it is installed, it would end this node, and again after every restart.
        if !planted(Bug::SnapshotNotChecked) {
            look_through(&data(path))?;
        }
        self.finished = true;
        Ok(())
    }
}
