//! Copies an open database with hard links. Unlike a RocksDB checkpoint, this causes no flush,
//! whose failure on a full disk would stop the node.

use std::{fs, io, path::Path};

use super::manifest::is_immutable;
use crate::{codec, page_cache};

/// An attempt takes milliseconds, and fails only if a flush or compaction ends during it.
const ATTEMPTS: u32 = 20;

/// Fills the directory `copy` with what a start would find in `state` after a crash.
pub(super) fn link_flushed_state(state: &Path, copy: &Path) -> io::Result<()> {
    let read = |name: &str| {
        page_cache::evict(&state.join(name));
        match fs::read(state.join(name)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            result => result.map(Some),
        }
    };
    for _ in 0..ATTEMPTS {
        let current = read("CURRENT")?.ok_or_else(|| codec::invalid_data("CURRENT is missing"))?;
        let name = String::from_utf8_lossy(&current).trim_end().to_owned();
        if !name.starts_with("MANIFEST-") {
            return Err(codec::invalid_data("CURRENT names no MANIFEST"));
        }
        let manifest = read(&name)?;
        link_tables(state, copy)?;
        // RocksDB deletes a file only after recording that in the MANIFEST. If that is unchanged,
        // all files that it names were linked.
        if read(&name)? == manifest && read("CURRENT")?.as_ref() == Some(&current) {
            let manifest =
                manifest.ok_or_else(|| codec::invalid_data(format!("{name} is missing")))?;
            fs::write(copy.join(&name), manifest)?;
            return fs::write(copy.join("CURRENT"), current);
        }
    }
    Err(io::Error::other("the state's files keep changing"))
}

fn link_tables(state: &Path, copy: &Path) -> io::Result<()> {
    for entry in fs::read_dir(state)? {
        let name = entry?.file_name();
        if is_immutable(&name.to_string_lossy())
            && let Err(error) = fs::hard_link(state.join(&name), copy.join(&name))
            && !matches!(
                error.kind(),
                io::ErrorKind::NotFound | io::ErrorKind::AlreadyExists
            )
        {
            return Err(error);
        }
    }
    Ok(())
}
