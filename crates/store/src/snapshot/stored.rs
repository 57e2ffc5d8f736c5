//! A complete snapshot on disk, from which the leader reads the chunks that it sends.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::{Bytes, BytesMut};
use parking_lot::Mutex;
use trellis_consensus::{Membership, Position, Snapshot, SnapshotFile};

use super::manifest::{Manifest, checksum_file};
use super::rate_limiter::RateLimiter;
use crate::failure::FailureLatch;
use crate::state::verify_checksums;
use crate::{codec, page_cache, rocks};

/// A complete snapshot on disk. After [`Self::retire`], dropping the last reference deletes its
/// directory.
pub(crate) struct StoredSnapshot {
    dir: PathBuf,
    manifest: Manifest,
    obsolete: AtomicBool,
    failure: FailureLatch,
    /// The progress of the latest sequential read of a file, for [`Self::verify_chunk`].
    progress: Mutex<ReadProgress>,
    /// Whether [`Snapshot::verify`] has succeeded. It is locked while that runs.
    are_values_verified: Mutex<bool>,
    /// The damage that a transfer has found. Later transfers fail without reading the files again.
    damage: OnceLock<String>,
}

/// The position in a file that is read from start to end, and the checksum up to there.
#[derive(Default)]
struct ReadProgress {
    name: String,
    offset: u64,
    crc: u32,
}

impl StoredSnapshot {
    pub(super) fn new(dir: PathBuf, manifest: Manifest, failure: &FailureLatch) -> Self {
        Self {
            dir,
            manifest,
            obsolete: AtomicBool::new(false),
            failure: failure.clone(),
            progress: Mutex::default(),
            are_values_verified: Mutex::new(false),
            damage: OnceLock::new(),
        }
    }

    /// Records damage without stopping the store. A snapshot is sent when another node is missing,
    /// so the majority may need this one.
    fn on_damage(&self, reason: String) -> io::Error {
        if self.damage.set(reason.clone()).is_ok() {
            tracing::error!(why = reason, "this node cannot send its damaged snapshot");
            self.failure
                .scrub_file
                .update(|record| record.damage = Some(reason.clone()));
        }
        codec::invalid_data(reason)
    }

    fn check_known_damage(&self) -> io::Result<()> {
        self.damage
            .get()
            .map_or(Ok(()), |reason| Err(codec::invalid_data(reason)))
    }

    /// Compares the files with the checksums in the manifest, as a transfer would.
    pub(super) fn scrub(&self, limiter: &mut RateLimiter) -> io::Result<()> {
        for file in &self.manifest.files {
            let path = data_path_of(&self.dir).join(&file.name);
            page_cache::evict(&path);
            if !path.try_exists()?
                || checksum_file(&path, true, limiter)? != (file.len, file.crc32c)
            {
                return Err(codec::invalid_data(format!(
                    "{} does not match the snapshot's manifest",
                    path.display()
                )));
            }
        }
        self.check_known_damage()
    }

    /// Verifies the checksum of a file while it is sent from start to end. Chunks that are out of
    /// sequence are ignored.
    ///
    /// The receiver would reject a damaged file on every attempt (fault 35). The snapshot shares
    /// its tables with this node's state, so a mismatch marks this node as damaged.
    fn verify_chunk(&self, file: &SnapshotFile, offset: u64, chunk: &[u8]) -> io::Result<()> {
        let mut progress = self.progress.lock();
        if offset == 0 {
            *progress = ReadProgress {
                name: file.name.clone(),
                ..ReadProgress::default()
            };
        }
        if progress.name != file.name || progress.offset != offset {
            return Ok(());
        }
        progress.offset += chunk.len() as u64;
        progress.crc = crc32c::crc32c_append(progress.crc, chunk);
        if progress.offset == file.len && progress.crc != file.crc32c {
            let (name, crc) = (&file.name, file.crc32c);
            return Err(self.on_damage(format!(
                "{name} of the snapshot in {} has checksum {:08x} instead of {crc:08x}",
                self.dir.display(),
                progress.crc,
            )));
        }
        Ok(())
    }

    /// Opens the snapshot in `dir`. Returns `None` if it has no manifest, or a file is missing or
    /// has the wrong length. The contents of the files are verified only when they are sent.
    pub(super) fn open(dir: PathBuf, failure: &FailureLatch) -> io::Result<Option<Self>> {
        let Some(manifest) = Manifest::read(&dir)? else {
            return Ok(None);
        };
        for file in &manifest.files {
            match fs::metadata(data_path_of(&dir).join(&file.name)) {
                Ok(metadata) if metadata.len() == file.len => {}
                _ => return Ok(None),
            }
        }
        Ok(Some(Self::new(dir, manifest, failure)))
    }

    pub(super) fn is_newer_or_identical(&self, other: &Manifest) -> bool {
        let ours = &self.manifest;
        ours.position > other.position || ours == other
    }

    /// Marks the snapshot as replaced, so that it is deleted when its last reader drops it.
    pub(super) fn retire(&self) {
        self.obsolete.store(true, Ordering::Relaxed);
    }

    /// Returns the known length and checksum of `path` if it is a hard link to this snapshot's file
    /// `name`. The caller then need not read the file again.
    pub(super) fn checksum_if_same_file(
        &self,
        path: &Path,
        name: &str,
    ) -> io::Result<Option<(u64, u32)>> {
        let Some(file) = self.manifest.files.iter().find(|file| file.name == name) else {
            return Ok(None);
        };
        let (ours, theirs) = (
            fs::metadata(data_path_of(&self.dir).join(name))?,
            fs::metadata(path)?,
        );
        let same =
            ours.ino() == theirs.ino() && ours.dev() == theirs.dev() && theirs.len() == file.len;
        Ok(same.then_some((file.len, file.crc32c)))
    }
}

/// Returns the subdirectory with the RocksDB files of the snapshot in `dir`.
pub(crate) fn data_path_of(dir: &Path) -> PathBuf {
    dir.join("data")
}

impl Drop for StoredSnapshot {
    fn drop(&mut self) {
        if self.obsolete.load(Ordering::Relaxed)
            && let Err(error) = fs::remove_dir_all(&self.dir)
        {
            // The next start removes the directory.
            tracing::warn!(path = %self.dir.display(), %error, "cannot remove an old snapshot");
        }
    }
}

impl Snapshot for StoredSnapshot {
    fn position(&self) -> Position {
        self.manifest.position
    }

    fn membership(&self) -> Membership {
        self.manifest.membership.clone()
    }

    fn files(&self) -> Vec<SnapshotFile> {
        self.manifest.files.clone()
    }

    /// Verifies RocksDB's own checksums, once for all transfers.
    fn verify(&self) -> io::Result<()> {
        let mut is_verified = self.are_values_verified.lock();
        self.check_known_damage()?;
        if !*is_verified {
            verify_checksums(&data_path_of(&self.dir), &mut |_| {}).map_err(|error| {
                let action = format!("cannot read the snapshot in {}", self.dir.display());
                if rocks::is_damage(&error) {
                    self.on_damage(format!("{action}: {error}"))
                } else {
                    self.failure.stop_on_error(action, &error)
                }
            })?;
            *is_verified = true;
        }
        Ok(())
    }

    fn read(&self, name: &str, offset: u64, len: usize) -> io::Result<Bytes> {
        let Some(file) = self.manifest.files.iter().find(|file| file.name == name) else {
            return Err(io::Error::new(
                io::ErrorKind::NotFound,
                format!("the snapshot has no file {name:?}"),
            ));
        };
        let remaining = file.len.saturating_sub(offset);
        let len = len.min(usize::try_from(remaining).unwrap_or(usize::MAX));
        let mut buffer = BytesMut::zeroed(len);
        File::open(data_path_of(&self.dir).join(name))?.read_exact_at(&mut buffer, offset)?;
        self.verify_chunk(file, offset, &buffer)?;
        Ok(buffer.freeze())
    }
}
