//! Jobs are nobody's business but the node's: its folders and files are for its own user.
//!
//! What is made from now on is so by the process' umask, also what RocksDB makes. This looks after
//! what is there already.

use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use crate::folder::KNOWN;

/// What group and others may do with a file.
const OTHERS: u32 = 0o077;

/// Takes the data folder `dir` and all of Trellis' in it away from group and others. What can't be
/// changed stays as it is, with a warning: a volume's folder may belong to somebody else.
pub(crate) fn make_private(dir: &Path) {
    let mut refused = Refused::default();
    refused.note(dir, close(dir));
    for name in KNOWN.into_iter().filter(|name| *name != "lost+found") {
        close_all(&dir.join(name), &mut refused);
    }
    if let Some(first) = refused.first {
        tracing::warn!(
            count = refused.count,
            first,
            "cannot change the permissions of the data directory; other users of this machine may be able to read jobs"
        );
    }
}

#[derive(Default)]
struct Refused {
    count: usize,
    first: Option<String>,
}

impl Refused {
    fn note(&mut self, path: &Path, done: io::Result<()>) {
        match done {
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
fn close_all(path: &Path, refused: &mut Refused) {
    refused.note(path, close(path));
    let Ok(items) = fs::read_dir(path) else {
        return;
    };
    for item in items.flatten() {
        match item.file_type() {
            Ok(kind) if kind.is_dir() => close_all(&item.path(), refused),
            Ok(kind) if kind.is_file() => refused.note(&item.path(), close(&item.path())),
            _ => {}
        }
    }
}

fn close(path: &Path) -> io::Result<()> {
    let mode = fs::metadata(path)?.permissions().mode();
    if mode & OTHERS == 0 {
        return Ok(());
    }
    fs::set_permissions(path, Permissions::from_mode(mode & !OTHERS))
}
