//! Quarantines a node whose data cannot be trusted, and rebuilds it.
//!
//! A quarantine is the file `quarantine` in the data directory, so it survives restarts. Its first
//! line is the kind, and the rest is the reason. While it exists, old generations of the state are
//! kept for diagnosis.
//!
//! A *rebuild* moves the node's files to `evidence/<time>/`, so that the node starts empty, gets a
//! new ID and copies the data from its peers. It deletes nothing. The rebuild is recorded in the
//! quarantine file first, and that file is moved last, so the next start completes an interrupted
//! rebuild. See design 10.12 and ADR 0005.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};

use trellis_types::manual_link;

use crate::OpenError;
use crate::clock_file::CLOCK_FILE;
use crate::data_dir::{self, replace_file, sync_dir};
use crate::member_list::MEMBERS_FILE;
use crate::owner::check_owner;

/// The content of a quarantine file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Quarantine {
    pub kind: QuarantineKind,
    /// One sentence that describes the problem.
    pub reason: String,
}

/// The kind of a quarantine, which determines whether the directory can still be opened.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum QuarantineKind {
    /// Files are damaged. The directory cannot be opened, so the node does not participate in the
    /// cluster.
    Damaged,
    /// The state is readable but differs from that of the other replicas. The log and the vote are
    /// still valid, so the directory can be opened.
    Diverged,
    /// The files are intact, and contain committed entries that the cluster has lost. Only a
    /// recovery opens them.
    Ahead,
    /// A rebuild is pending or in progress. The value names its subdirectory of `evidence`.
    Rebuilding(String),
}

/// The subdirectory to which a rebuild moves the node's files.
pub(crate) const EVIDENCE_DIR: &str = "evidence";
/// The files and directories that a rebuild moves, apart from the quarantine file.
const NODE_FILES: [&str; 6] = [
    "FORMAT",
    "log",
    "state",
    "snapshots",
    MEMBERS_FILE,
    CLOCK_FILE,
];

impl Quarantine {
    pub(crate) const FILE_NAME: &str = "quarantine";

    pub fn damaged(reason: impl Into<String>) -> Self {
        Self {
            kind: QuarantineKind::Damaged,
            reason: reason.into(),
        }
    }

    pub fn diverged(reason: impl Into<String>) -> Self {
        Self {
            kind: QuarantineKind::Diverged,
            reason: reason.into(),
        }
    }

    /// Returns the quarantine for a log that has committed entries that the leader lacks.
    pub(crate) fn ahead(reason: impl Into<String>) -> Self {
        Self {
            kind: QuarantineKind::Ahead,
            reason: reason.into(),
        }
    }

    /// Returns the reason, followed by what the operator should do.
    pub fn advice(&self) -> String {
        let remedy = match self.kind {
            QuarantineKind::Ahead => {
                "do not rebuild this node, which has the only copy; `trellis recover` restores the cluster from it"
            }
            _ => {
                "`trellis rebuild` moves the data aside and copies it from the other nodes; without an intact one, use `--salvage`"
            }
        };
        format!(
            "{}; {remedy} ({})",
            self.reason,
            manual_link("docs/operations/troubleshooting.md#a-node-is-quarantined")
        )
    }

    /// Whether the node in `dir` is quarantined because it has committed entries that its cluster
    /// has lost.
    pub fn is_ahead(dir: &Path) -> bool {
        matches!(Self::read(dir), Ok(Some(quarantine)) if quarantine.kind == QuarantineKind::Ahead)
    }

    /// Reads the quarantine file in `dir`, if there is one. An unrecognized kind is treated as
    /// [`QuarantineKind::Damaged`], because the file was written for a reason.
    pub fn read(dir: &Path) -> io::Result<Option<Self>> {
        match fs::read(dir.join(Quarantine::FILE_NAME)) {
            Ok(raw) => Ok(Some(Self::parse(&String::from_utf8_lossy(&raw)))),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Durably writes the quarantine file in `dir`. [`QuarantineKind::Diverged`] is the mildest
    /// kind and does not replace an existing file. [`QuarantineKind::Damaged`] does not replace
    /// [`QuarantineKind::Ahead`], which protects the only copy of some jobs from a rebuild.
    pub fn write(&self, dir: &Path) -> io::Result<()> {
        if self.kind == QuarantineKind::Diverged && Self::read(dir)?.is_some() {
            return Ok(());
        }
        if self.kind == QuarantineKind::Damaged && Self::is_ahead(dir) {
            return Ok(());
        }
        replace_file(
            &dir.join(Quarantine::FILE_NAME),
            self.to_string().as_bytes(),
        )
    }

    /// Whether `dir` has a quarantine file. Also returns true if that cannot be determined.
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

/// Moves the node's files to a new subdirectory of `evidence` and returns its path. The node then
/// starts as a new one. If the process ends midway, the next start completes the move.
///
/// # Errors
///
/// The directory is in use or contains no node, or a file system operation failed.
pub fn rebuild(dir: &Path) -> Result<PathBuf, OpenError> {
    let io_error = |source| OpenError::Io {
        action: "cannot clear the data directory",
        dir: dir.to_owned(),
        source,
    };
    check_rebuildable(dir)?;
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

/// Fails unless `dir` contains a node that this user may move aside.
pub fn check_rebuildable(dir: &Path) -> Result<(), OpenError> {
    let exists = |name: &str| dir.join(name).exists();
    if !exists(Quarantine::FILE_NAME) && !NODE_FILES.iter().any(|name| exists(name)) {
        return Err(data_dir::no_node(dir));
    }
    check_owner(dir)
}

/// Returns the subdirectories of `evidence` to which rebuilds have moved a node, oldest first.
pub fn moved_nodes(dir: &Path) -> Vec<PathBuf> {
    let Ok(entries) = fs::read_dir(dir.join(EVIDENCE_DIR)) else {
        return Vec::new();
    };
    let paths = entries.flatten().map(|entry| entry.path());
    let mut nodes: Vec<PathBuf> = paths.filter(|path| path.join("log").exists()).collect();
    nodes.sort();
    nodes
}

/// Schedules a [`rebuild`] for the next time that the directory is opened, for a process that
/// currently has it open. Returns the path to which the files will be moved.
pub fn rebuild_at_next_start(dir: &Path, reason: &str) -> io::Result<PathBuf> {
    let quarantine = new_rebuild(dir, reason.to_owned());
    quarantine.write(dir)?;
    Ok(match &quarantine.kind {
        QuarantineKind::Rebuilding(evidence_name) => dir.join(EVIDENCE_DIR).join(evidence_name),
        _ => dir.join(EVIDENCE_DIR),
    })
}

/// Returns the quarantine that records a new rebuild, with an unused directory name based on the
/// current time.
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

/// Whether `dir` contains the evidence of an earlier rebuild, or a rebuild is pending.
pub fn has_evidence(dir: &Path) -> bool {
    dir.join(EVIDENCE_DIR).exists() || is_being_rebuilt(dir)
}

/// Whether a rebuild was scheduled or interrupted, so that the next start moves the node's files
/// aside.
pub fn is_being_rebuilt(dir: &Path) -> bool {
    let quarantine = Quarantine::read(dir).ok().flatten();
    quarantine.is_some_and(|quarantine| matches!(quarantine.kind, QuarantineKind::Rebuilding(_)))
}

/// Performs the rebuild that `quarantine` records. The quarantine file is moved last, so this can
/// be repeated after a crash.
pub(crate) fn finish_rebuild(dir: &Path, quarantine: &Quarantine) -> io::Result<PathBuf> {
    let QuarantineKind::Rebuilding(evidence_name) = &quarantine.kind else {
        return Err(io::Error::other("no rebuild is in progress"));
    };
    let evidence = dir.join(EVIDENCE_DIR).join(evidence_name);
    if dir.join("log").exists() && evidence.join("log").exists() {
        return Err(io::Error::other(format!(
            "a rebuild would overwrite {}; if you copied the data back from there, delete {}",
            evidence.display(),
            dir.join(Quarantine::FILE_NAME).display()
        )));
    }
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

/// Whether `name` consists of digits and hyphens, like the names that [`new_rebuild`] generates.
/// This excludes paths such as `../..`.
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

        // Simulate a rebuild that crashed after moving the first file.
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

    #[test]
    fn a_rebuild_does_not_overwrite_earlier_evidence() {
        let dir = tempfile::tempdir().unwrap();
        let create_node = |format: &str| {
            fs::create_dir(dir.path().join("log")).unwrap();
            fs::write(dir.path().join("FORMAT"), format).unwrap();
        };
        create_node("first");
        let first = rebuild(dir.path()).unwrap();
        create_node("second");
        let marker = dir.path().join(Quarantine::FILE_NAME);
        fs::copy(first.join(Quarantine::FILE_NAME), &marker).unwrap();
        assert!(rebuild(dir.path()).is_err());
        fs::remove_file(marker).unwrap();
        let second = rebuild(dir.path()).unwrap();
        assert_eq!(fs::read_to_string(first.join("FORMAT")).unwrap(), "first");
        assert_eq!(moved_nodes(dir.path()), [first, second]);
    }

    #[test]
    fn damage_does_not_hide_that_a_node_has_the_only_copy() {
        let dir = tempfile::tempdir().unwrap();
        let ahead = Quarantine::ahead("the leader lacks entry 7");
        ahead.write(dir.path()).unwrap();
        Quarantine::damaged("a block is bad")
            .write(dir.path())
            .unwrap();
        assert_eq!(Quarantine::read(dir.path()).unwrap(), Some(ahead));
        rebuild_at_next_start(dir.path(), "forced").unwrap();
        assert!(is_being_rebuilt(dir.path()));
    }
}
