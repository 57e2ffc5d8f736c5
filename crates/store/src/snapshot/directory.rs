use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use trellis_consensus::{Snapshot, SnapshotFile};

use super::incoming::{IncomingSnapshot, StagedSnapshot, TempSnapshotDir};
use super::manifest::{Manifest, checksum_file, is_immutable, is_scratch};
use super::rate_limiter::RateLimiter;
use super::stored::{StoredSnapshot, data_path_of};
use crate::data_dir;
use crate::failure::FailureLatch;
use crate::free_space::free_space;
use crate::state::{Generation, read_position_at};

/// The folder of snapshots. One is current; older ones stay while they are being read.
pub(crate) struct SnapshotDir {
    dir: PathBuf,
    failure: FailureLatch,
    current: Mutex<Option<Arc<StoredSnapshot>>>,
    build_lock: Mutex<()>,
}

impl SnapshotDir {
    /// Keeps the newest whole snapshot in `folder` and removes everything else: half ones, older
    /// ones, those of an entry before `oldest`, and damaged ones, whose place a new one can take.
    ///
    /// # Errors
    ///
    /// What the disk said.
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
            // A name that is only given to whole ones; others are of an earlier run's halves.
            let has_final_name = path.file_name().is_some_and(|name| !is_temp_name(name));
            // A kill left an installed state without its snapshot. A new one is made only if there
            // is none; from this one a follower would be told to go on with entries that are gone.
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

    /// Held while a snapshot is made or installed: one at a time.
    pub(crate) fn lock_builds(&self) -> MutexGuard<'_, ()> {
        self.build_lock.lock()
    }

    #[cfg(test)]
    pub(crate) fn is_building(&self) -> bool {
        self.build_lock.is_locked()
    }

    /// A place for a snapshot from elsewhere.
    pub(crate) fn receive(&self) -> io::Result<IncomingSnapshot> {
        IncomingSnapshot::new(self.new_temp_path())
    }

    /// Makes a snapshot of everything that is written to `generation`. What the snapshot is of is
    /// read from the snapshot (design 10.4): more may be in it than was there when it was asked
    /// for.
    pub(crate) fn build(&self, generation: &Generation) -> io::Result<StagedSnapshot> {
        let temp_dir = TempSnapshotDir::create(self.new_temp_path())?;
        let path = temp_dir.path()?;
        let data_path = data_path_of(path);
        generation.checkpoint(&data_path)?;
        let previous = self.current();
        let mut files = Vec::new();
        let is_urgent = free_space(&data_path).is_ok_and(|space| space.free < space.total / 4);
        // Without an earlier one a node that was restored waits for this before it serves.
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

    /// Makes `complete` the current snapshot, durably, unless the current one is newer or the same. One
    /// of the same state may hold on to other files: those from before a compaction.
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

    fn new_temp_path(&self) -> PathBuf {
        let suffix: u64 = rand::random();
        self.dir.join(format!("{TEMP_PREFIX}{suffix:016x}"))
    }
}

/// Begins the name of what is not whole yet.
const TEMP_PREFIX: &str = "new-";

fn is_temp_name(name: &std::ffi::OsStr) -> bool {
    name.to_string_lossy().starts_with(TEMP_PREFIX)
}
