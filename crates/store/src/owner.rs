//! Keeps root out of another user's data directory. Root would leave files there that the node
//! cannot open. For all other users the file permissions decide, so access by group works.

use std::os::unix::fs::MetadataExt;
use std::path::Path;

use crate::OpenError;

/// The first of these that exists shows which user runs the node. Every start rewrites `members`.
const NODE_FILES: [&str; 4] = ["members", "FORMAT", "log", "LOCK"];

/// Fails if this process runs as root, and the node in `dir` runs as another user.
pub fn check_owner(dir: &Path) -> Result<(), OpenError> {
    match node_user(dir) {
        Some(owner) => reject_root(dir, owner),
        None => Ok(()),
    }
}

/// Fails if this process runs as root, and would create a node in `dir` below a directory of
/// another user.
pub fn check_new_owner(dir: &Path) -> Result<(), OpenError> {
    if let Some(owner) = node_user(dir) {
        return reject_root(dir, owner);
    }
    // The ancestors of a relative path such as `data` would not include the working directory.
    let dir = std::path::absolute(dir).unwrap_or_else(|_| dir.to_owned());
    for ancestor in dir.ancestors() {
        if let Ok(metadata) = ancestor.metadata() {
            return reject_root(ancestor, metadata.uid());
        }
    }
    Ok(())
}

fn node_user(dir: &Path) -> Option<u32> {
    for name in NODE_FILES {
        if let Ok(metadata) = dir.join(name).metadata() {
            return Some(metadata.uid());
        }
    }
    // A container that runs as root often gets a bind mount that belongs to a user of the host.
    // The owner of an empty directory therefore counts only if nobody else has access.
    let metadata = dir.metadata().ok()?;
    let is_private = metadata.mode() & 0o077 == 0;
    is_private.then_some(metadata.uid())
}

fn reject_root(dir: &Path, owner: u32) -> Result<(), OpenError> {
    if owner == 0 || !rustix::process::geteuid().is_root() {
        return Ok(());
    }
    // Some file systems give root's files to another user, as NFS does with `root_squash`. A file
    // without a name reveals that, and leaves nothing behind.
    let created = tempfile::tempfile_in(dir).and_then(|file| file.metadata());
    if created.is_ok_and(|metadata| metadata.uid() == owner) {
        return Ok(());
    }
    Err(OpenError::OtherUser {
        dir: dir.to_owned(),
        owner,
    })
}
