//! Jobs are nobody's business but the node's: its folders and files are for its own user.
//!
//! What is made from now on is so by the process' umask, also what RocksDB makes. This looks after
//! what is there already.

use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use crate::data_dir::EXPECTED_NAMES;

/// What group and others may do with a file.
const GROUP_AND_OTHER_BITS: u32 = 0o077;

/// Takes the data folder `dir` and all of Trellis' in it away from group and others. What can't be
/// changed stays as it is, with a warning: a volume's folder may belong to somebody else.
pub(crate) fn make_private(dir: &Path) {
    let mut failures = ChmodFailures::default();
    failures.record(dir, restrict(dir));
    for name in EXPECTED_NAMES
        .into_iter()
        .filter(|name| *name != "lost+found")
    {
        restrict_recursively(&dir.join(name), &mut failures);
    }
    if let Some(first) = failures.first {
        tracing::warn!(
            count = failures.count,
            first,
            "cannot change the permissions of the data directory; other users of this machine may be able to read jobs"
        );
    }
}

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

/// `path` and all that is in it. A link is followed where an operator may have put one: in place of
/// the folder itself, or of one right in it.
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
