//! Restricts the data directory to the node's own user, because job bodies may be confidential.
//!
//! The process's umask protects new files, including RocksDB's. This module corrects the
//! permissions of existing files.

use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use crate::data_dir::EXPECTED_NAMES;

const GROUP_AND_OTHER_BITS: u32 = 0o077;

/// Removes the group's and others' permissions from `dir` and from Trellis's files in it. A failure
/// only logs a warning, because the root of a volume may belong to another user.
pub(crate) fn make_private(dir: &Path) {
    let mut failures = ChmodFailures::default();
    failures.record(dir, restrict(dir));
    for name in EXPECTED_NAMES
        .into_iter()
        .filter(|name| *name != "lost+found")
    {
        restrict_recursively(&dir.join(name), &mut failures);
        // An interrupted `replace_file` leaves this file, and the next one would inherit its
        // permissions.
        restrict_recursively(&dir.join(name).with_extension("new"), &mut failures);
    }
    if let Some(first) = failures.first {
        tracing::warn!(
            count = failures.count,
            first,
            "cannot change the permissions of the data directory; other users of this machine may be able to read jobs"
        );
    }
}

/// Counts the files whose permissions could not be changed, and keeps the first error for the
/// warning.
#[derive(Default)]
struct ChmodFailures {
    count: usize,
    first: Option<String>,
}

impl ChmodFailures {
    fn record(&mut self, path: &Path, result: io::Result<()>) {
        match result {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                self.count += 1;
                self.first
                    .get_or_insert_with(|| format!("{}: {error}", path.display()));
            }
            _ => {}
        }
    }
}

/// Restricts `path` and its contents. `path` itself may be a symbolic link, because an operator may
/// have moved a directory such as `log` elsewhere. Links inside it are skipped.
fn restrict_recursively(path: &Path, failures: &mut ChmodFailures) {
    failures.record(path, restrict(path));
    let Ok(entries) = fs::read_dir(path) else {
        return;
    };
    for entry in entries.flatten() {
        match entry.file_type() {
            Ok(kind) if kind.is_dir() => restrict_recursively(&entry.path(), failures),
            Ok(kind) if kind.is_file() => failures.record(&entry.path(), restrict(&entry.path())),
            _ => {}
        }
    }
}

fn restrict(path: &Path) -> io::Result<()> {
    let mode = fs::metadata(path)?.permissions().mode();
    if mode & GROUP_AND_OTHER_BITS == 0 {
        return Ok(());
    }
    fs::set_permissions(path, Permissions::from_mode(mode & !GROUP_AND_OTHER_BITS))
}
