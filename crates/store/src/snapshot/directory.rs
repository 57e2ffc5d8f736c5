//! Builds snapshots, keeps track of the current one, and removes obsolete ones at startup.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use trellis_consensus::{Snapshot, SnapshotFile};

use super::incoming::{IncomingSnapshot, StagedSnapshot, TempSnapshotDir};
use super::linked_copy::link_flushed_state;
use super::manifest::{Manifest, checksum_file, is_immutable, is_scratch};
use super::rate_limiter::RateLimiter;
use super::stored::{StoredSnapshot, data_path_of};
use crate::data_dir;
use crate::failure::FailureLatch;
use crate::free_space::free_space;
use crate::state::{Generation, read_position_at, verify_checksums};

/// The `snapshots` directory. One snapshot is current, and older ones remain only while they are
/// being read.
pub(crate) struct SnapshotDir {
    dir: PathBuf,
    failure: FailureLatch,
    current: Mutex<Option<Arc<StoredSnapshot>>>,
    build_lock: Mutex<()>,
}

impl SnapshotDir {
    /// Opens the directory and keeps only the newest complete snapshot whose index is at least
    /// `min_index`. Damaged snapshots are removed too, because a new one can be built from the
    /// state.
    pub(crate) fn open(
        dir: &Path,
        min_index: Option<u64>,
        failure: FailureLatch,
    ) -> io::Result<Self> {
        fs::create_dir_all(dir)?;
        let mut newest: Option<StoredSnapshot> = None;
        for entry in fs::read_dir(dir)? {
            let path = entry?.path();
            let snapshot = match StoredSnapshot::open(path.clone(), &failure) {
                Ok(snapshot) => snapshot,
                Err(error) if error.kind() == io::ErrorKind::InvalidData => {
                    tracing::warn!(path = %path.display(), %error, "removing a damaged snapshot");
                    None
                }
                Err(error) => return Err(error),
            };
            // A directory that still has its temporary name is left over from an earlier process.
            let has_final_name = path.file_name().is_some_and(|name| !is_temp_name(name));
            // A crash during an install can leave a snapshot that is older than the start of the
            // log. A follower that received it would need entries that no longer exist. Removing it
            // causes a new one to be built.
            let is_usable = |snapshot: &StoredSnapshot| {
                has_final_name && Some(snapshot.position().index) >= min_index
            };
            match snapshot.filter(is_usable) {
                Some(snapshot)
                    if newest
                        .as_ref()
                        .is_none_or(|best| best.position() < snapshot.position()) =>
                {
                    if let Some(older) = newest.replace(snapshot) {
                        older.retire();
                    }
                }
                Some(older) => older.retire(),
                None => data_dir::remove_dir_if_exists(&path)?,
            }
        }
        Ok(Self {
            dir: dir.to_owned(),
            failure,
            current: Mutex::new(newest.map(Arc::new)),
            build_lock: Mutex::new(()),
        })
    }

    pub(crate) fn current(&self) -> Option<Arc<StoredSnapshot>> {
        self.current.lock().clone()
    }

    /// Returns the lock that is held while a snapshot is built or installed, so that only one of
    /// these runs at a time.
    pub(crate) fn lock_builds(&self) -> MutexGuard<'_, ()> {
        self.build_lock.lock()
    }

    #[cfg(test)]
    pub(crate) fn is_building(&self) -> bool {
        self.build_lock.is_locked()
    }

    /// Creates a temporary directory for a snapshot that another node sends.
    pub(crate) fn receive(&self) -> io::Result<IncomingSnapshot> {
        IncomingSnapshot::new(self.new_temp_path())
    }

    /// Builds a snapshot of all windows that have been written to `generation`.
    ///
    /// Its position is read from the checkpoint (design 10.4), because more windows may have been
    /// written since the snapshot was requested.
    pub(crate) fn build(&self, generation: &Generation) -> io::Result<StagedSnapshot> {
        let temp_dir = TempSnapshotDir::create(self.new_temp_path())?;
        let path = temp_dir.path()?;
        let data_path = data_path_of(path);
        generation.checkpoint(&data_path)?;
        let previous = self.current();
        let mut files = Vec::new();
        let is_urgent = free_space(&data_path).is_ok_and(|space| space.free < space.total / 4);
        // Read at full speed if the disk is filling up, because a snapshot allows the log to be
        // purged. Do the same for the first snapshot, because a restored node waits for it before
        // it serves clients.
        let mut limiter = RateLimiter::new(is_urgent || previous.is_none());
        for entry in fs::read_dir(&data_path)? {
            let entry = entry?;
            let Ok(name) = entry.file_name().into_string() else {
                return Err(io::Error::other(
                    "RocksDB created a file with an invalid name",
                ));
            };
            if is_scratch(&name) {
                continue;
            }
            let cached_checksum = match &previous {
                Some(previous) if is_immutable(&name) => {
                    previous.checksum_if_same_file(&entry.path(), &name)?
                }
                _ => None,
            };
            let (len, crc32c) = match cached_checksum {
                Some(checksum) => checksum,
                None => checksum_file(&entry.path(), is_immutable(&name), &mut limiter)?,
            };
            files.push(SnapshotFile { name, len, crc32c });
        }
        files.sort_by(|a, b| a.name.cmp(&b.name));
        data_dir::sync_dir(&data_path)?;
        let (position, membership) = read_position_at(&data_path)?;
        let manifest = Manifest {
            position,
            membership,
            files,
        };
        manifest.write(path)?;
        Ok(StagedSnapshot {
            dir: temp_dir,
            manifest,
        })
    }

    /// Durably makes `staged` the current snapshot, unless the current one is newer or identical.
    /// Returns the snapshot that is current afterwards.
    ///
    /// A snapshot at the same position but with other files does replace the current one. That
    /// releases the files from before a compaction.
    pub(crate) fn make_current(&self, staged: StagedSnapshot) -> io::Result<Arc<StoredSnapshot>> {
        let mut current = self.current.lock();
        if let Some(current) = &*current
            && current.is_newer_or_identical(&staged.manifest)
        {
            return Ok(current.clone());
        }
        let position = staged.manifest.position;
        let suffix: u32 = rand::random();
        let path = self.dir.join(format!("{}-{suffix:08x}", position.index));
        fs::rename(staged.dir.path()?, &path)?;
        staged.dir.keep()?;
        data_dir::sync_dir(&self.dir)?;
        let stored = Arc::new(StoredSnapshot::new(path, staged.manifest, &self.failure));
        if let Some(older) = current.replace(stored.clone()) {
            older.retire();
        }
        Ok(stored)
    }

    /// Verifies the files of the open database in `state`, and then those of the current snapshot.
    /// It opens a linked copy of the database, so that none of RocksDB's caches hides damage.
    pub(crate) fn scrub(&self, state: &Path, limiter: &mut RateLimiter) -> io::Result<()> {
        let copy = TempSnapshotDir::create(self.new_temp_path())?;
        link_flushed_state(state, copy.path()?)?;
        for entry in fs::read_dir(copy.path()?)? {
            crate::page_cache::evict(&entry?.path());
        }
        verify_checksums(copy.path()?, &mut |bytes| limiter.throttle(bytes)).map_err(|error| {
            // Name the file that the operator can find, instead of its temporary link.
            let linked = copy.path().unwrap_or(state).to_string_lossy();
            let message = error
                .to_string()
                .replace(&*linked, &state.to_string_lossy());
            io::Error::new(error.kind(), message)
        })?;
        drop(copy);
        self.current()
            .map_or(Ok(()), |snapshot| snapshot.scrub(limiter))
    }

    fn new_temp_path(&self) -> PathBuf {
        let suffix: u64 = rand::random();
        self.dir.join(format!("{TEMP_PREFIX}{suffix:016x}"))
    }
}

/// The name prefix of a snapshot that is still being built or received.
const TEMP_PREFIX: &str = "new-";

fn is_temp_name(name: &std::ffi::OsStr) -> bool {
    name.to_string_lossy().starts_with(TEMP_PREFIX)
}
