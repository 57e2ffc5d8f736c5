//! Where a backup is put, and which older ones make room for it.

use std::{
    fs::{self, File, OpenOptions},
    io::{self, Write as _},
    os::unix::fs::OpenOptionsExt as _,
    path::{Path, PathBuf},
};

use rustix::fs::{FlockOperation, flock};
use trellis_store::BackupReader;

use crate::{
    exit::{Exit, Failure},
    utc,
};

/// Begins and ends the names that `save` gives.
pub(super) const NAME_AFFIXES: (&str, &str) = ("trellis-", ".trellis");

/// Ends the name of a backup that is not whole yet.
pub(super) const PARTIAL_SUFFIX: &str = ".part";

/// Where the bytes of a backup go.
pub(crate) enum BackupTarget {
    Stdout,
    File {
        file: File,
        /// Beside the file that it is to become.
        partial_path: PathBuf,
        path: PathBuf,
        /// A half one is removed.
        is_finished: bool,
    },
}

impl BackupTarget {
    /// Where the command line says.
    ///
    /// # Errors
    ///
    /// The file exists, or can't be made.
    pub(crate) fn create(
        destination: &Path,
        force: bool,
        keep: Option<u32>,
    ) -> Result<Self, Failure> {
        if keep.is_some() && !destination.is_dir() {
            // Creating it could hide a volume that is not mounted.
            let cause = match destination.exists() || destination.to_str() == Some("-") {
                true => "is not one",
                false => "does not exist; create it first",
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
        let path = match destination.is_dir() {
            true => destination.join(file_name_at(utc::now_ms())),
            false => destination.to_owned(),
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
            Self::Stdout => super::write_stdout(bytes),
            Self::File { file, .. } => file.write_all(bytes),
        };
        written.map_err(|error| self.write_failure(&error))
    }

    /// The backup is whole: it gets its name, and is on the disk when this returns.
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
            // Nobody takes it for a backup: its name says that it is none.
            let _ = fs::remove_file(partial_path);
        }
    }
}

/// Whoever writes a file holds it, so that nobody takes it for a left-over.
fn lock(file: &File) -> io::Result<()> {
    Ok(flock(file, FlockOperation::NonBlockingLockExclusive)?)
}

fn parent_dir(path: &Path) -> &Path {
    match path.parent() {
        Some(dir) if !dir.as_os_str().is_empty() => dir,
        _ => Path::new("."),
    }
}

/// The name of a backup that is made at `ms`: the order of names is that of time.
pub(super) fn file_name_at(ms: u64) -> String {
    let time: String = utc::format_time(ms)
        .chars()
        .filter(|letter| !matches!(letter, '-' | ':'))
        .collect();
    format!("{}{time}{}", NAME_AFFIXES.0, NAME_AFFIXES.1)
}

/// Whether `save` gives such names.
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

/// Deletes the oldest backups of `cluster` beside `newest` until `keep` are left, and halves that a killed
/// process has left; their names. Whatever is not surely such a file stays: the name must be one that
/// `save` gives, and what is in it a backup of that cluster.
///
/// # Errors
///
/// The folder can't be read, or a file not be deleted. The newest backup is there all the same.
pub(super) fn remove_oldest(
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
    // A clock that was set back must not cost the newest one.
    let newest_name = newest.file_name().and_then(|name| name.to_str());
    backups.retain(|name| Some(name.as_str()) != newest_name);
    removed.extend(backups);
    for name in &removed {
        fs::remove_file(dir.join(name)).map_err(to_failure)?;
    }
    Ok(removed)
}

/// Whether that is half a backup that nobody writes any more.
fn is_abandoned(dir: &Path, name: &str) -> bool {
    name.strip_suffix(PARTIAL_SUFFIX)
        .is_some_and(is_generated_name)
        && File::open(dir.join(name)).is_ok_and(|file| lock(&file).is_ok())
}

/// Whether that is a backup of `cluster`.
fn belongs_to(path: &Path, cluster: &[u8]) -> bool {
    let opened = File::open(path).ok().map(BackupReader::open);
    opened.is_some_and(|reader| reader.is_ok_and(|reader| reader.header().cluster == cluster))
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
