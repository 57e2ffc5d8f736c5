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
pub(super) const NAMED: (&str, &str) = ("trellis-", ".trellis");

/// Ends the name of a backup that is not whole yet.
pub(super) const PART: &str = ".part";

/// Where the bytes of a backup go.
pub(crate) enum Target {
    Stdout,
    File {
        file: File,
        /// Beside the file that it is to become.
        part: PathBuf,
        path: PathBuf,
        /// A half one is removed.
        done: bool,
    },
}

impl Target {
    /// Where the command line says.
    ///
    /// # Errors
    ///
    /// The file exists, or can't be made.
    pub(crate) fn choose(said: &Path, force: bool, keep: Option<u32>) -> Result<Self, Failure> {
        if keep.is_some() && !said.is_dir() {
            // Creating it could hide a volume that is not mounted.
            let cause = match said.exists() || said.to_str() == Some("-") {
                true => "is not one",
                false => "does not exist; create it first",
            };
            let why = format!(
                "--keep requires a directory, but {} {cause}",
                said.display()
            );
            return Err(Failure::new(Exit::Usage, why));
        }
        if said.to_str() == Some("-") {
            return Ok(Self::Stdout);
        }
        let path = match said.is_dir() {
            true => said.join(name_at(utc::now_ms())),
            false => said.to_owned(),
        };
        if path.exists() && !force {
            let why = format!(
                "{} already exists; pass --force to replace it",
                path.display()
            );
            return Err(Failure::new(Exit::Failed, why));
        }
        let mut part = path.clone().into_os_string();
        part.push(PART);
        let part = PathBuf::from(part);
        let failed = |why: String| {
            let why = format!("cannot write {}: {why}", part.display());
            Failure::new(Exit::Disk, why)
        };
        let mut options = OpenOptions::new();
        let options = options.create(true).truncate(false).write(true).mode(0o600);
        let file = options.open(&part);
        let file = file.map_err(|error| failed(error.to_string()))?;
        lock(&file)
            .map_err(|_| failed("another `trellis backup save` is writing it".to_owned()))?;
        file.set_len(0).map_err(|error| failed(error.to_string()))?;
        Ok(Self::File {
            file,
            part,
            path,
            done: false,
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
            Self::Stdout => super::to_stdout(bytes),
            Self::File { file, .. } => file.write_all(bytes),
        };
        written.map_err(|error| self.failed(&error))
    }

    /// The backup is whole: it gets its name, and is on the disk when this returns.
    pub(crate) fn finish(mut self) -> Result<Option<PathBuf>, Failure> {
        let named = match &self {
            Self::Stdout => return Ok(None),
            Self::File {
                file, part, path, ..
            } => file
                .sync_all()
                .and_then(|()| fs::rename(part, path))
                .and_then(|()| File::open(folder_of(path))?.sync_all()),
        };
        named.map_err(|error| self.failed(&error))?;
        match &mut self {
            Self::Stdout => Ok(None),
            Self::File { path, done, .. } => {
                *done = true;
                Ok(Some(path.clone()))
            }
        }
    }

    fn failed(&self, error: &io::Error) -> Failure {
        let why = format!(
            "cannot write the backup to {}, so it was discarded: {error}",
            self.name()
        );
        Failure::new(Exit::Disk, why)
    }
}

impl Drop for Target {
    fn drop(&mut self) {
        if let Self::File {
            part, done: false, ..
        } = self
        {
            // Nobody takes it for a backup: its name says that it is none.
            let _ = fs::remove_file(part);
        }
    }
}

/// Whoever writes a file holds it, so that nobody takes it for a left-over.
fn lock(file: &File) -> io::Result<()> {
    Ok(flock(file, FlockOperation::NonBlockingLockExclusive)?)
}

fn folder_of(path: &Path) -> &Path {
    match path.parent() {
        Some(folder) if !folder.as_os_str().is_empty() => folder,
        _ => Path::new("."),
    }
}

/// The name of a backup that is made at `ms`: the order of names is that of time.
pub(super) fn name_at(ms: u64) -> String {
    let time: String = utc::shown(ms)
        .chars()
        .filter(|letter| !matches!(letter, '-' | ':'))
        .collect();
    format!("{}{time}{}", NAMED.0, NAMED.1)
}

/// Whether `save` gives such names.
fn is_ours(name: &str) -> bool {
    let time = name.strip_prefix(NAMED.0);
    let time = time.and_then(|rest| rest.strip_suffix(NAMED.1));
    time.is_some_and(|time| {
        let mut both = time.bytes().zip(b"00000000T000000Z");
        time.len() == 16
            && both.all(|(found, like)| match like {
                b'0' => found.is_ascii_digit(),
                like => found == *like,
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
    let folder = folder_of(newest);
    let failed = |error: io::Error| {
        let why = format!(
            "{} is complete, but older backups cannot be deleted: {error}",
            newest.display()
        );
        Failure::new(Exit::Disk, why)
    };
    let mut names = Vec::new();
    for item in fs::read_dir(folder).map_err(failed)? {
        let item = item.map_err(failed)?;
        let is_file = item.file_type().map_err(failed)?.is_file();
        if let Ok(name) = item.file_name().into_string()
            && is_file
        {
            names.push(name);
        }
    }
    names.sort();
    let mut removed: Vec<String> = names
        .iter()
        .filter(|name| is_left_over(folder, name))
        .cloned()
        .collect();
    let mut backups: Vec<String> = names
        .into_iter()
        .filter(|name| is_ours(name) && is_of(&folder.join(name), cluster))
        .collect();
    backups.truncate(backups.len().saturating_sub(keep));
    // A clock that was set back must not cost the newest one.
    let newest_name = newest.file_name().and_then(|name| name.to_str());
    backups.retain(|name| Some(name.as_str()) != newest_name);
    removed.extend(backups);
    for name in &removed {
        fs::remove_file(folder.join(name)).map_err(failed)?;
    }
    Ok(removed)
}

/// Whether that is half a backup that nobody writes any more.
fn is_left_over(folder: &Path, name: &str) -> bool {
    name.strip_suffix(PART).is_some_and(is_ours)
        && File::open(folder.join(name)).is_ok_and(|file| lock(&file).is_ok())
}

/// Whether that is a backup of `cluster`.
fn is_of(path: &Path, cluster: &[u8]) -> bool {
    let head = File::open(path).ok().map(BackupReader::open);
    head.is_some_and(|reader| reader.is_ok_and(|reader| reader.head().cluster == cluster))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_in_the_order_of_time_and_no_others_are_ours() {
        let name = name_at(1_798_675_200_000);
        assert_eq!(name, "trellis-20261231T000000Z.trellis");
        assert!(is_ours(&name));
        assert!(name < name_at(1_798_675_201_000));
        for other in [
            "trellis-20261231T000000Z.trellis.part",
            "trellis-20261231T00000Z.trellis",
            "trellis-2026-12-31.trellis",
            "trellis-20261231T000000Z-before-upgrade.trellis",
            "jobs.trellis",
            "",
        ] {
            assert!(!is_ours(other), "{other}");
        }
    }

    #[test]
    fn keep_says_that_its_directory_is_missing() {
        let refused = Target::choose(Path::new("no-such-directory"), false, Some(7));
        let failure = refused.err().expect("a failure");
        assert!(failure.message.contains("does not exist"), "{failure:?}");
    }
}
