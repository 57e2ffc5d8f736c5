//! The contents of one directory: its visible entries, its durable ones, and the unsynced changes
//! between them.

use std::{collections::BTreeMap, ffi::OsString};

/// The entries of one directory, as maps from name to inode number.
#[derive(Default)]
pub(super) struct DirEntries {
    /// The entries that lookups see.
    pub(super) visible: BTreeMap<OsString, u64>,
    /// The entries that are durable.
    pub(super) synced: BTreeMap<OsString, u64>,
}

impl DirEntries {
    /// Returns the inode number of every visible and every durable entry, including duplicates,
    /// because each holds a reference.
    pub(super) fn inodes(&self) -> Vec<u64> {
        let inodes = self.visible.values().chain(self.synced.values());
        inodes.copied().collect()
    }
}

/// The addition, replacement or removal of one directory entry, which is not yet durable.
pub(super) struct EntryChange {
    /// A power cut keeps or loses pending changes with the same number together, such as the two
    /// halves of a rename.
    pub(super) seq: u64,
    pub(super) dir: u64,
    pub(super) name: OsString,
    /// The inode to which the entry now refers, or `None` if the entry was removed.
    pub(super) target: Option<u64>,
}
