//! Writes backup files atomically, and deletes old ones.
//!
//! A backup is written to a locked `.part` file, which is synced and renamed when it is complete. A
//! `.part` file that is not locked was left by a killed process. Generated file names contain the
//! time, so they sort from oldest to newest.

use std::{
    fs::{self, File, OpenOptions},
    io::{self, Write as _},
    os::unix::fs::OpenOptionsExt as _,
    path::{Path, PathBuf},
};

use trellis_cli::{
    exit::{Exit, Failure},
    output::write_stdout,
    utc,
};
use trellis_store::BackupReader;

/// The prefix and suffix of a generated file name. The time is between them.
pub(super) const NAME_AFFIXES: (&str, &str) = ("trellis-", ".trellis");

/// The suffix of a backup file that is still being written.
pub(super) const PARTIAL_SUFFIX: &str = ".part";

/// The destination of a backup that is being written. Dropping it before [`Self::finish`] deletes
/// the partial file.
pub(crate) enum BackupTarget {
    Stdout,
    File {
        file: File,
        /// The temporary name of the file, in the same directory as `path`.
        partial_path: PathBuf,
        path: PathBuf,
        /// Whether the file has been renamed to `path` and synced.
        is_finished: bool,
    },
}

impl BackupTarget {
    /// Opens the destination: standard output for `-`, a file with a generated name if
    /// `destination` is a directory, and otherwise that file.
    ///
    /// An existing file is replaced only with `force`. If `keep` is given, the destination must be
    /// a directory.
    pub(crate) fn create(
        destination: &Path,
        force: bool,
        keep: Option<u32>,
    ) -> Result<Self, Failure> {
        if keep.is_some() && !destination.is_dir() {
            // The directory is not created, because that could hide a volume that is not mounted.
            let cause = if destination.exists() || destination.to_str() == Some("-") {
                "is not one"
            } else {
                "does not exist; create it first"
            };
            let reason = format!(
                "--keep requires a directory, but {} {cause}",
                destination.display()
            );
            return Err(Failure::new(Exit::Usage, reason));
        }
        if destination.to_str() == Some("-") {
            return Ok(Self::Stdout);
        }
        let path = if destination.is_dir() {
            destination.join(file_name_at(utc::now_ms()))
        } else {
            destination.to_owned()
        };
        if path.exists() && !force {
            let reason = format!(
                "{} already exists; pass --force to replace it",
                path.display()
            );
            return Err(Failure::new(Exit::Failed, reason));
        }
        let mut partial_path = path.clone().into_os_string();
        partial_path.push(PARTIAL_SUFFIX);
        let partial_path = PathBuf::from(partial_path);
        let to_failure = |reason: String| {
            let reason = format!("cannot write {}: {reason}", partial_path.display());
            Failure::new(Exit::Disk, reason)
        };
        let mut options = OpenOptions::new();
        let options = options.create(true).truncate(false).write(true).mode(0o600);
        let file = options.open(&partial_path);
        let file = file.map_err(|error| to_failure(error.to_string()))?;
        lock(&file)
            .map_err(|_| to_failure("another `trellis backup save` is writing it".to_owned()))?;
        file.set_len(0)
            .map_err(|error| to_failure(error.to_string()))?;
        Ok(Self::File {
            file,
            partial_path,
            path,
            is_finished: false,
        })
    }

    pub(crate) fn name(&self) -> String {
        match self {
            Self::Stdout => "standard output".to_owned(),
            Self::File { path, .. } => path.display().to_string(),
        }
    }

    pub(crate) fn write(&mut self, bytes: &[u8]) -> Result<(), Failure> {
        let written = match self {
            Self::Stdout => write_stdout(bytes),
            Self::File { file, .. } => file.write_all(bytes),
        };
        written.map_err(|error| self.write_failure(&error))
    }

    /// Syncs the complete backup, gives it its final name and syncs the directory. Returns the
    /// path, or `None` for standard output.
    pub(crate) fn finish(mut self) -> Result<Option<PathBuf>, Failure> {
        let renamed = match &self {
            Self::Stdout => return Ok(None),
            Self::File {
                file,
                partial_path,
                path,
                ..
            } => file
                .sync_all()
                .and_then(|()| fs::rename(partial_path, path))
                .and_then(|()| File::open(parent_dir(path))?.sync_all()),
        };
        renamed.map_err(|error| self.write_failure(&error))?;
        match &mut self {
            Self::Stdout => Ok(None),
            Self::File {
                path, is_finished, ..
            } => {
                *is_finished = true;
                Ok(Some(path.clone()))
            }
        }
    }

    fn write_failure(&self, error: &io::Error) -> Failure {
        let reason = format!(
            "cannot write the backup to {}, so it was discarded: {error}",
            self.name()
        );
        Failure::new(Exit::Disk, reason)
    }
}

impl Drop for BackupTarget {
    fn drop(&mut self) {
        if let Self::File {
            partial_path,
            is_finished: false,
            ..
        } = self
        {
            // If this fails, the suffix still marks the file as incomplete.
            let _ = fs::remove_file(partial_path);
        }
    }
}

/// Takes an exclusive lock without blocking. A writer holds it, so that its partial file does not
/// look abandoned.
fn lock(file: &File) -> io::Result<()> {
    Ok(file.try_lock()?)
}

fn parent_dir(path: &Path) -> &Path {
    match path.parent() {
        Some(dir) if !dir.as_os_str().is_empty() => dir,
        _ => Path::new("."),
    }
}

/// Returns the file name of a backup that was written at the Unix time `ms`. These names sort by
/// time.
pub(crate) fn file_name_at(ms: u64) -> String {
    let time: String = utc::format_time(ms)
        .chars()
        .filter(|letter| !matches!(letter, '-' | ':'))
        .collect();
    format!("{}{time}{}", NAME_AFFIXES.0, NAME_AFFIXES.1)
}

/// Returns whether `name` has the form that [`file_name_at`] produces.
fn is_generated_name(name: &str) -> bool {
    let time = name.strip_prefix(NAME_AFFIXES.0);
    let time = time.and_then(|rest| rest.strip_suffix(NAME_AFFIXES.1));
    time.is_some_and(|time| {
        let mut pairs = time.bytes().zip(b"00000000T000000Z");
        time.len() == 16
            && pairs.all(|(actual, pattern)| match pattern {
                b'0' => actual.is_ascii_digit(),
                pattern => actual == *pattern,
            })
    })
}

/// Deletes all but the `keep` latest backups of `cluster` in the directory of `newest`, as well as
/// abandoned partial files. Returns the names of the deleted files.
///
/// It deletes only files with a generated name, and never `newest`. A backup's header must also
/// name `cluster`.
pub(crate) fn remove_oldest(
    newest: &Path,
    cluster: &[u8],
    keep: usize,
) -> Result<Vec<String>, Failure> {
    let dir = parent_dir(newest);
    let to_failure = |error: io::Error| {
        let reason = format!(
            "{} is complete, but older backups cannot be deleted: {error}",
            newest.display()
        );
        Failure::new(Exit::Disk, reason)
    };
    let mut names = Vec::new();
    for item in fs::read_dir(dir).map_err(to_failure)? {
        let item = item.map_err(to_failure)?;
        let is_file = item.file_type().map_err(to_failure)?.is_file();
        if let Ok(name) = item.file_name().into_string()
            && is_file
        {
            names.push(name);
        }
    }
    names.sort();
    let mut removed: Vec<String> = names
        .iter()
        .filter(|name| is_abandoned(dir, name))
        .cloned()
        .collect();
    let mut backups: Vec<String> = names
        .into_iter()
        .filter(|name| is_generated_name(name) && belongs_to(&dir.join(name), cluster))
        .collect();
    backups.truncate(backups.len().saturating_sub(keep));
    // If the clock was set back, the new backup may sort among the oldest.
    let newest_name = newest.file_name().and_then(|name| name.to_str());
    backups.retain(|name| Some(name.as_str()) != newest_name);
    removed.extend(backups);
    for name in &removed {
        fs::remove_file(dir.join(name)).map_err(to_failure)?;
    }
    Ok(removed)
}

/// Returns whether `name` is a partial backup with a generated name that no process is writing.
fn is_abandoned(dir: &Path, name: &str) -> bool {
    name.strip_suffix(PARTIAL_SUFFIX)
        .is_some_and(is_generated_name)
        && File::open(dir.join(name)).is_ok_and(|file| lock(&file).is_ok())
}

/// Returns whether the file at `path` has the header of a whole backup of `cluster`.
fn belongs_to(path: &Path, cluster: &[u8]) -> bool {
    let opened = File::open(path).ok().map(BackupReader::open);
    let Some(Ok(reader)) = opened else {
        return false;
    };
    reader.header().cluster == cluster && reader.header().only_tubes.is_empty()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn generated_names_sort_by_time_and_only_they_are_recognized() {
        let name = file_name_at(1_798_675_200_000);
        assert_eq!(name, "trellis-20261231T000000Z.trellis");
        assert!(is_generated_name(&name));
        assert!(name < file_name_at(1_798_675_201_000));
        for other in [
            "trellis-20261231T000000Z.trellis.part",
            "trellis-20261231T00000Z.trellis",
            "trellis-2026-12-31.trellis",
            "trellis-20261231T000000Z-before-upgrade.trellis",
            "jobs.trellis",
            "",
        ] {
            assert!(!is_generated_name(other), "{other}");
        }
    }

    #[test]
    fn keep_reports_a_missing_directory() {
        let result = BackupTarget::create(Path::new("no-such-directory"), false, Some(7));
        let failure = result.err().expect("a failure");
        assert!(failure.message.contains("does not exist"), "{failure:?}");
    }
}
