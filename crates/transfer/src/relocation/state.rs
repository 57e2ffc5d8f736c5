//! The directory of a move, and the file `state.json` in it, from which a later run continues.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs::{self, DirBuilder, File, TryLockError},
    io::{self, ErrorKind, Write as _},
    os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _},
    path::{Path, PathBuf},
};

use serde::{Deserialize, Serialize};
use trellis_api::{schedules::Schedule, sqs::SqsSettings};
use trellis_cli::exit::{Exit, Failure};
use trellis_types::{GroupId, TubeName};

use super::{mark::Mark, reassignment::Reassignment};

const STATE_FILE: &str = "state.json";
const PARTIAL_STATE_FILE: &str = "state.json.part";
const COPY_PREFIX: &str = "copy-";

/// The first step that is not known to be complete.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Stage {
    /// The old shards still own the tubes.
    Emptying,
    Creating,
    Importing,
    Finished,
}

/// What the move changes about a queue before it copies it, or cannot read from the copy.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Original {
    pub(super) closed: bool,
    /// What was left of its pause, or 0. It does not count down during the move, so that the result
    /// depends on no clock.
    pub(super) pause_left_s: u32,
    pub(super) sqs: Option<SqsSettings>,
    /// The retention that the move has lifted. Release 0.7.0 lifts none, so its copies have it.
    #[serde(default)]
    pub(super) retention_s: Option<u32>,
}

/// A verified copy, whose jobs in `queues` may have been deleted from the cluster.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct CopyRecord {
    pub(super) file: String,
    pub(super) queues: BTreeSet<TubeName>,
    /// The number of jobs in `queues`.
    pub(super) jobs: u64,
}

/// The tenant's schedules, which are recorded here before the first is deleted.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct SavedSchedules {
    /// In milliseconds since 1970.
    pub(super) read_at_ms: u64,
    /// Those that the new shard may still lack.
    pub(super) remaining: Vec<Schedule>,
    /// Whether all have been deleted from the old shard.
    pub(super) are_deleted: bool,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct State {
    pub(super) reassignment: Reassignment,
    /// The cluster ID of each shard that takes part.
    pub(super) clusters: BTreeMap<GroupId, String>,
    pub(super) stage: Stage,
    /// A queue is recorded here before it is first changed.
    pub(super) originals: BTreeMap<TubeName, Original>,
    /// Oldest first. A copy is recorded here before its first job is deleted.
    pub(super) copies: Vec<CopyRecord>,
    /// The copied jobs that were gone before the move deleted them. A client may have run them.
    pub(super) vanished_jobs: u64,
    /// It is recorded here before it is added to the cluster. Release 0.7.0 adds none.
    #[serde(default)]
    pub(super) mark: Option<Mark>,
    /// Whether the cluster has had the mark, and no other move's beside it.
    #[serde(default)]
    pub(super) is_marked: bool,
    /// Whether the move may have added its hold. Release 0.8.0 records neither this nor the rest.
    #[serde(default)]
    pub(super) has_hold: bool,
    /// How many of the copies' failed jobs the new shard has.
    #[serde(default)]
    pub(super) imported_failed_jobs: u64,
    /// The new IDs of the next failed jobs, until their failures have been reported.
    #[serde(default)]
    pub(super) failed_job_ids: Vec<String>,
    #[serde(default)]
    pub(super) schedules: Option<SavedSchedules>,
}

impl State {
    pub(super) fn new(reassignment: Reassignment, clusters: BTreeMap<GroupId, String>) -> Self {
        Self {
            reassignment,
            clusters,
            stage: Stage::Emptying,
            originals: BTreeMap::new(),
            copies: Vec::new(),
            vanished_jobs: 0,
            mark: None,
            is_marked: false,
            has_hold: false,
            imported_failed_jobs: 0,
            failed_job_ids: Vec::new(),
            schedules: None,
        }
    }

    /// Whether the move has certainly deleted nothing.
    pub(super) fn is_abortable(&self) -> bool {
        self.stage == Stage::Emptying && self.copies.is_empty()
    }

    /// Returns a clause that says how far the move has come.
    pub(super) fn describe(&self) -> &'static str {
        match self.stage {
            Stage::Emptying if self.is_abortable() => "nothing has been deleted",
            Stage::Emptying => "the deletion of the copied jobs has begun",
            Stage::Creating | Stage::Importing => "the new shard already owns the tubes",
            Stage::Finished => "all jobs have been imported",
        }
    }
}

/// A locked directory and its state.
pub(super) struct Directory {
    path: PathBuf,
    /// The directory itself, which holds the lock.
    handle: File,
    pub(super) state: State,
}

impl Directory {
    /// Returns `None` if the directory is missing or empty, so that a new move can use it.
    pub(super) fn open(path: &Path) -> Result<Option<Self>, Failure> {
        if !path.try_exists().map_err(|error| failure(path, &error))? {
            let parent = path.parent().filter(|parent| *parent != Path::new(""));
            // A missing parent is not created, because that could hide a volume that is not
            // mounted.
            fs::metadata(parent.unwrap_or(Path::new("."))).map_err(|error| {
                let reason = format!("{}: its parent directory: {error}", path.display());
                Failure::new(Exit::Disk, reason)
            })?;
            return Ok(None);
        }
        let handle = lock(path)?;
        let file = path.join(STATE_FILE);
        let bytes = match fs::read(&file) {
            Err(error) if error.kind() == ErrorKind::NotFound => {
                return check_empty(path).map(|()| None);
            }
            result => result.map_err(|error| failure(&file, &error))?,
        };
        let state = serde_json::from_slice(&bytes).map_err(|error| {
            let reason = format!("{} is not the state of a move: {error}", file.display());
            Failure::new(Exit::Damaged, reason)
        })?;
        Ok(Some(Self {
            path: path.to_owned(),
            handle,
            state,
        }))
    }

    pub(super) fn create(path: &Path, state: State) -> Result<Self, Failure> {
        let created = match DirBuilder::new().mode(0o700).create(path) {
            Err(error) if error.kind() == ErrorKind::AlreadyExists => Ok(()),
            result => result.and_then(|()| File::open(path.join(".."))?.sync_all()),
        };
        created.map_err(|error| failure(path, &error))?;
        let directory = Self {
            path: path.to_owned(),
            handle: lock(path)?,
            state,
        };
        // Another move may have taken the directory while the user read the plan.
        check_empty(path)?;
        directory.save()?;
        Ok(directory)
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    /// Returns the name of the `number`th copy, which is taken from `group`.
    pub(super) fn copy_name(number: usize, group: GroupId) -> String {
        format!("{COPY_PREFIX}{number}-of-shard-{group}.trellis")
    }

    /// Returns how many jobs of a copy have been deleted from the cluster, or fewer.
    pub(super) fn deleted_jobs(&self, copy: &str) -> usize {
        let text = fs::read_to_string(self.deletion_file(copy)).unwrap_or_default();
        text.trim().parse().unwrap_or(0)
    }

    /// The file is small and not synced, because it changes with every request. If it is lost, the
    /// next run repeats the deletion, and overestimates how many jobs may run twice.
    pub(super) fn record_deleted_jobs(&self, copy: &str, count: usize) -> Result<(), Failure> {
        let path = self.deletion_file(copy);
        // The number only grows, so the file needs no truncation, which a kill could interrupt.
        let file = File::options()
            .create(true)
            .truncate(false)
            .write(true)
            .open(&path);
        file.and_then(|mut file| file.write_all(format!("{count}\n").as_bytes()))
            .map_err(|error| failure(&path, &error))
    }

    fn deletion_file(&self, copy: &str) -> PathBuf {
        self.path.join(copy).with_extension("deleted")
    }

    /// Replaces the state file atomically, and syncs it.
    pub(super) fn save(&self) -> Result<(), Failure> {
        let partial = self.path.join(PARTIAL_STATE_FILE);
        let write = || {
            // It can hold the bodies of schedules.
            let mut file = File::options()
                .create(true)
                .truncate(true)
                .write(true)
                .mode(0o600)
                .open(&partial)?;
            file.write_all(&serde_json::to_vec_pretty(&self.state)?)?;
            file.sync_all()?;
            fs::rename(&partial, self.path.join(STATE_FILE))?;
            self.handle.sync_all()
        };
        write().map_err(|error| failure(&partial, &error))
    }

    pub(super) fn advance(&mut self, stage: Stage) -> Result<(), Failure> {
        self.state.stage = stage;
        self.save()
    }

    /// Deletes the files of an aborted move, so that the directory can be used again. The state
    /// goes last, because a later run refuses files without one.
    pub(super) fn clear(self) -> Result<(), Failure> {
        let remove = || {
            for entry in fs::read_dir(&self.path)? {
                let entry = entry?;
                if entry.file_name().to_string_lossy().starts_with(COPY_PREFIX) {
                    fs::remove_file(entry.path())?;
                }
            }
            fs::remove_file(self.path.join(STATE_FILE))?;
            self.handle.sync_all()
        };
        remove().map_err(|error| failure(&self.path, &error))
    }
}

fn lock(path: &Path) -> Result<File, Failure> {
    let handle = File::open(path).map_err(|error| failure(path, &error))?;
    match handle.try_lock() {
        Ok(()) => Ok(handle),
        Err(TryLockError::Error(error)) => Err(failure(path, &error)),
        Err(TryLockError::WouldBlock) => {
            let reason = format!("{} is in use by another move", path.display());
            Err(Failure::new(Exit::DataDir, reason))
        }
    }
}

/// Refuses a directory with files, which a new move could overwrite or mistake for its own.
fn check_empty(path: &Path) -> Result<(), Failure> {
    for entry in fs::read_dir(path).map_err(|error| failure(path, &error))? {
        let name = entry.map_err(|error| failure(path, &error))?.file_name();
        if name != PARTIAL_STATE_FILE && name != "lost+found" {
            let reason = format!(
                "{} already contains {}: give a new move a new directory",
                path.display(),
                name.display()
            );
            return Err(Failure::new(Exit::Usage, reason));
        }
    }
    Ok(())
}

fn failure(path: &Path, error: &io::Error) -> Failure {
    Failure::new(Exit::Disk, format!("{}: {error}", path.display()))
}
