use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};

use crate::OpenError;
use crate::data_dir::{self, replace_file, sync_dir};
use crate::member_list::MEMBERS_FILE;

/// The note in a data folder that its node is out: it stays so over restarts until a person says
/// otherwise. While it is there, nothing in the folder is deleted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Quarantine {
    /// What is wrong, in kind.
    pub kind: QuarantineKind,
    /// What was found; one sentence.
    pub reason: String,
}

/// How much of a quarantined folder can be relied upon.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum QuarantineKind {
    /// Files are damaged: nothing of it is opened, so the node takes no part in anything.
    Damaged,
    /// The state is whole but not that of the other replicas: log and vote are good.
    Diverged,
    /// The files are intact, and hold committed entries that the cluster has lost. Only a recovery opens them.
    Ahead,
    /// Its content is on the way to the folder of evidence of that name.
    Rebuilding(String),
}

/// Where the content of folders goes that were rebuilt.
const EVIDENCE_DIR: &str = "evidence";
/// All that makes up a node, beside the note.
const NODE_FILES: [&str; 5] = ["FORMAT", "log", "state", "snapshots", MEMBERS_FILE];

impl Quarantine {
    /// The note's file.
    pub(crate) const FILE_NAME: &str = "quarantine";

    /// Files of the folder are damaged.
    pub fn damaged(reason: impl Into<String>) -> Self {
        Self {
            kind: QuarantineKind::Damaged,
            reason: reason.into(),
        }
    }

    /// The state is not that of the other replicas.
    pub fn diverged(reason: impl Into<String>) -> Self {
        Self {
            kind: QuarantineKind::Diverged,
            reason: reason.into(),
        }
    }

    /// The log holds committed entries that the leader lacks.
    pub(crate) fn ahead(reason: impl Into<String>) -> Self {
        Self {
            kind: QuarantineKind::Ahead,
            reason: reason.into(),
        }
    }

    /// What was found, and what an operator should do about it.
    pub fn advice(&self) -> String {
        let remedy = match self.kind {
            QuarantineKind::Ahead => {
                "do not rebuild this node, which has the only copy; `trellis recover` restores the cluster from it"
            }
            _ => "`trellis rebuild` moves the data aside and copies it from the other nodes",
        };
        format!("{}; {remedy} (docs/errors/quarantined.md)", self.reason)
    }

    /// Whether the node in `dir` holds committed entries that its cluster has lost.
    pub fn is_ahead(dir: &Path) -> bool {
        matches!(Self::read(dir), Ok(Some(quarantine)) if quarantine.kind == QuarantineKind::Ahead)
    }

    /// The note in `dir`, if there is one. One that can't be understood counts as
    /// [`QuarantineKind::Damaged`]: it was not written for nothing.
    ///
    /// # Errors
    ///
    /// What the disk said.
    pub fn read(dir: &Path) -> io::Result<Option<Self>> {
        match fs::read(dir.join(Quarantine::FILE_NAME)) {
            Ok(raw) => Ok(Some(Self::parse(&String::from_utf8_lossy(&raw)))),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Notes it in `dir`, durably. A note that says that files are damaged is not replaced by one
    /// that says less.
    ///
    /// # Errors
    ///
    /// What the disk said.
    pub fn write(&self, dir: &Path) -> io::Result<()> {
        if self.kind == QuarantineKind::Diverged && Self::read(dir)?.is_some() {
            return Ok(());
        }
        replace_file(
            &dir.join(Quarantine::FILE_NAME),
            self.to_string().as_bytes(),
        )
    }

    /// Whether there is a note in `dir`, or it can't be told.
    pub(crate) fn exists(dir: &Path) -> bool {
        !matches!(dir.join(Quarantine::FILE_NAME).try_exists(), Ok(false))
    }

    fn parse(text: &str) -> Self {
        let (first, rest) = text.split_once('\n').unwrap_or((text, ""));
        let kind = match first.split_once(' ') {
            None if first == "differs" => QuarantineKind::Diverged,
            None if first == "ahead" => QuarantineKind::Ahead,
            Some(("rebuilding", evidence_name)) if is_evidence_name(evidence_name) => {
                QuarantineKind::Rebuilding(evidence_name.to_owned())
            }
            _ => QuarantineKind::Damaged,
        };
        Self {
            kind,
            reason: rest.trim().to_owned(),
        }
    }
}

impl std::fmt::Display for Quarantine {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match &self.kind {
            QuarantineKind::Damaged => writeln!(f, "damaged")?,
            QuarantineKind::Diverged => writeln!(f, "differs")?,
            QuarantineKind::Ahead => writeln!(f, "ahead")?,
            QuarantineKind::Rebuilding(evidence_name) => writeln!(f, "rebuilding {evidence_name}")?,
        }
        writeln!(f, "{}", self.reason)
    }
}

/// Takes everything that makes up a node out of the data folder `dir`, so that it starts as a new
/// one: moved to a folder of evidence in `dir`, never deleted. Nobody may have the folder open.
/// Returns that folder. A process that ends half-way has lost nothing: the next start goes on.
///
/// # Errors
///
/// [`OpenError`]: it is in use, it holds no node, or the file system refused something.
pub fn rebuild(dir: &Path) -> Result<PathBuf, OpenError> {
    let io_error = |source| OpenError::Io {
        action: "cannot clear the data directory",
        dir: dir.to_owned(),
        source,
    };
    let exists = |name: &str| dir.join(name).exists();
    if !exists(Quarantine::FILE_NAME) && !NODE_FILES.iter().any(|name| exists(name)) {
        return Err(OpenError::NoNode {
            dir: dir.to_owned(),
        });
    }
    let _lock = data_dir::lock(dir)?;
    let previous = Quarantine::read(dir).map_err(io_error)?;
    let quarantine = match previous {
        Some(
            quarantine @ Quarantine {
                kind: QuarantineKind::Rebuilding(_),
                ..
            },
        ) => quarantine,
        Some(previous) => new_rebuild(dir, previous.reason),
        None => new_rebuild(dir, "rebuild requested by an operator".to_owned()),
    };
    quarantine.write(dir).map_err(io_error)?;
    finish_rebuild(dir, &quarantine).map_err(io_error)
}

/// Notes that the folder is to be rebuilt as [`rebuild`] does it, before it is opened again: for a
/// process that has it open. Returns where its content will be.
///
/// # Errors
///
/// What the disk said.
pub fn rebuild_at_next_start(dir: &Path, reason: &str) -> io::Result<PathBuf> {
    let quarantine = new_rebuild(dir, reason.to_owned());
    quarantine.write(dir)?;
    Ok(match &quarantine.kind {
        QuarantineKind::Rebuilding(evidence_name) => dir.join(EVIDENCE_DIR).join(evidence_name),
        _ => dir.join(EVIDENCE_DIR),
    })
}

/// The note of a rebuilding that begins now, into a folder that is not there yet.
fn new_rebuild(dir: &Path, reason: String) -> Quarantine {
    let now = SystemTime::now().duration_since(UNIX_EPOCH);
    let seconds = now.map_or(0, |elapsed| elapsed.as_secs());
    let is_unused = |name: &String| !dir.join(EVIDENCE_DIR).join(name).exists();
    let evidence_name = (0..)
        .map(|count| match count {
            0 => seconds.to_string(),
            count => format!("{seconds}-{count}"),
        })
        .find(is_unused)
        .unwrap_or_default();
    Quarantine {
        kind: QuarantineKind::Rebuilding(evidence_name),
        reason,
    }
}

/// Whether a node was ever taken out of this folder and its evidence is still there, or one is to
/// be.
pub fn has_evidence(dir: &Path) -> bool {
    dir.join(EVIDENCE_DIR).exists() || is_being_rebuilt(dir)
}

/// Whether the next start clears the folder: a rebuilding was noted, or was interrupted.
pub fn is_being_rebuilt(dir: &Path) -> bool {
    let quarantine = Quarantine::read(dir).ok().flatten();
    quarantine.is_some_and(|quarantine| matches!(quarantine.kind, QuarantineKind::Rebuilding(_)))
}

/// Goes on with a rebuilding that was noted. The note goes last.
pub(crate) fn finish_rebuild(dir: &Path, quarantine: &Quarantine) -> io::Result<PathBuf> {
    let QuarantineKind::Rebuilding(evidence_name) = &quarantine.kind else {
        return Err(io::Error::other("no rebuild is in progress"));
    };
    let evidence = dir.join(EVIDENCE_DIR).join(evidence_name);
    fs::create_dir_all(&evidence)?;
    for name in NODE_FILES {
        match fs::rename(dir.join(name), evidence.join(name)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
    }
    sync_dir(&evidence)?;
    sync_dir(&dir.join(EVIDENCE_DIR))?;
    fs::rename(
        dir.join(Quarantine::FILE_NAME),
        evidence.join(Quarantine::FILE_NAME),
    )?;
    sync_dir(&evidence)?;
    sync_dir(dir)?;
    Ok(evidence)
}

/// A folder's name as [`rebuild`] draws it: digits, and a count.
fn is_evidence_name(name: &str) -> bool {
    !name.is_empty()
        && name
            .bytes()
            .all(|byte| byte.is_ascii_digit() || byte == b'-')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_quarantine_file_round_trips_and_an_invalid_one_means_damaged() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(Quarantine::read(dir.path()).unwrap(), None);
        let diverged = Quarantine::diverged("the state differs at 7");
        diverged.write(dir.path()).unwrap();
        assert_eq!(
            Quarantine::read(dir.path()).unwrap(),
            Some(diverged.clone())
        );
        let damaged = Quarantine::damaged("a block is bad");
        damaged.write(dir.path()).unwrap();
        diverged.write(dir.path()).unwrap();
        assert_eq!(
            Quarantine::read(dir.path()).unwrap(),
            Some(damaged),
            "a milder quarantine does not replace it"
        );
        for invalid in ["", "differt\nx\n", "rebuilding ../..\n", "rebuilding \n"] {
            fs::write(dir.path().join(Quarantine::FILE_NAME), invalid).unwrap();
            let read = Quarantine::read(dir.path()).unwrap().unwrap();
            assert_eq!(read.kind, QuarantineKind::Damaged, "{invalid:?}");
        }
    }

    #[test]
    fn an_interrupted_rebuild_is_completed() {
        let dir = tempfile::tempdir().unwrap();
        let path = |name: &str| dir.path().join(name);
        assert!(matches!(rebuild(dir.path()), Err(OpenError::NoNode { .. })));
        fs::write(path("FORMAT"), "trellis 1\n").unwrap();
        for name in ["log", "state"] {
            fs::create_dir(path(name)).unwrap();
            fs::write(path(name).join("x"), name).unwrap();
        }
        Quarantine::damaged("a block is bad")
            .write(dir.path())
            .unwrap();

        // It ended behind the first step.
        let quarantine = Quarantine {
            kind: QuarantineKind::Rebuilding("17".into()),
            reason: "a block is bad".into(),
        };
        quarantine.write(dir.path()).unwrap();
        fs::create_dir_all(path("evidence/17")).unwrap();
        fs::rename(path("FORMAT"), path("evidence/17/FORMAT")).unwrap();

        assert_eq!(rebuild(dir.path()).unwrap(), path("evidence/17"));
        assert!(!path("log").exists() && !path(Quarantine::FILE_NAME).exists());
        assert_eq!(
            fs::read_to_string(path("evidence/17/state/x")).unwrap(),
            "state"
        );
        assert!(path("evidence/17/quarantine").exists());
        assert!(has_evidence(dir.path()));
        assert!(matches!(rebuild(dir.path()), Err(OpenError::NoNode { .. })));
    }
}
