//! The operations that read, change and sync directory entries.

use std::{
    ffi::{OsStr, OsString},
    time::SystemTime,
};

use fuser::{Errno, FileType};

use super::{
    Disk, Inode, InodeData, ROOT,
    content::FileContent,
    directory::{DirEntries, EntryChange},
};

impl Disk {
    fn entries(&self, dir: u64) -> Result<&DirEntries, Errno> {
        match &self.inode(dir)?.data {
            InodeData::Dir(entries) => Ok(entries),
            InodeData::File(_) => Err(Errno::ENOTDIR),
        }
    }

    pub(super) fn entries_mut(&mut self, dir: u64) -> Result<&mut DirEntries, Errno> {
        match &mut self.inode_mut(dir)?.data {
            InodeData::Dir(entries) => Ok(entries),
            InodeData::File(_) => Err(Errno::ENOTDIR),
        }
    }

    /// Returns the inode number of the visible entry `name` in `dir`.
    pub fn lookup(&self, dir: u64, name: &OsStr) -> Result<u64, Errno> {
        let found = self.entries(dir)?.visible.get(name);
        found.copied().ok_or(Errno::ENOENT)
    }

    /// Returns the inode number, type and name of each entry in `dir`, starting with `.` and `..`.
    pub fn list(&self, dir: u64) -> Result<Vec<(u64, FileType, OsString)>, Errno> {
        let parent = self.inode(dir)?.location.0;
        let mut listing = vec![
            (dir, FileType::Directory, ".".into()),
            (parent, FileType::Directory, "..".into()),
        ];
        for (name, ino) in &self.entries(dir)?.visible {
            listing.push((*ino, Self::file_type(self.inode(*ino)?), name.clone()));
        }
        Ok(listing)
    }

    /// Creates an empty file or directory and returns its inode number. A power cut can lose its
    /// entry until that is synced.
    pub fn create(
        &mut self,
        dir: u64,
        name: &OsStr,
        kind: FileType,
        mode: u32,
        owner: (u32, u32),
    ) -> Result<u64, Errno> {
        if self.entries(dir)?.visible.contains_key(name) {
            return Err(Errno::EEXIST);
        }
        if self
            .capacity_and_free()
            .is_some_and(|(_, free)| free < 4096)
        {
            return Err(Errno::ENOSPC);
        }
        let ino = self.next_inode;
        self.next_inode += 1;
        let data = match kind {
            FileType::Directory => InodeData::Dir(DirEntries::default()),
            FileType::RegularFile => InodeData::File(FileContent::create(
                &self.backing_dir.join(ino.to_string()),
            )?),
            _ => return Err(Errno::EPERM),
        };
        let inode = Inode {
            data,
            mode: (mode & 0o7777) as u16,
            owner,
            modified_at: SystemTime::now(),
            location: (dir, name.to_owned()),
            links: 0,
            ref_count: 0,
        };
        self.inodes.insert(ino, inode);
        self.last_entry_seq += 1;
        self.set_entry(dir, name, Some(ino))?;
        Ok(ino)
    }

    /// Creates a hard link to a file. Fails with `EPERM` for a directory.
    pub fn link(&mut self, ino: u64, dir: u64, name: &OsStr) -> Result<(), Errno> {
        if matches!(self.inode(ino)?.data, InodeData::Dir(_)) {
            return Err(Errno::EPERM);
        }
        if self.entries(dir)?.visible.contains_key(name) {
            return Err(Errno::EEXIST);
        }
        self.last_entry_seq += 1;
        self.set_entry(dir, name, Some(ino))
    }

    /// Removes a file's entry or an empty directory. `kind` is the type that the caller expects to
    /// remove.
    pub fn unlink(&mut self, dir: u64, name: &OsStr, kind: FileType) -> Result<(), Errno> {
        let ino = self.lookup(dir, name)?;
        match (&self.inode(ino)?.data, kind) {
            (InodeData::Dir(_), FileType::RegularFile) => return Err(Errno::EISDIR),
            (InodeData::File(_), FileType::Directory) => return Err(Errno::ENOTDIR),
            (InodeData::Dir(entries), _) if !entries.visible.is_empty() => {
                return Err(Errno::ENOTEMPTY);
            }
            _ => {}
        }
        self.last_entry_seq += 1;
        self.set_entry(dir, name, None)
    }

    /// Moves an entry. It replaces an existing target, unless `no_replace` is set, in which case it
    /// fails with `EEXIST`.
    ///
    /// A power cut keeps both halves of the rename or neither, unless they are in two directories
    /// and only one was synced.
    pub fn rename(
        &mut self,
        from: (u64, &OsStr),
        to: (u64, &OsStr),
        no_replace: bool,
    ) -> Result<(), Errno> {
        let ino = self.lookup(from.0, from.1)?;
        match self.lookup(to.0, to.1) {
            Ok(_) if no_replace => return Err(Errno::EEXIST),
            // POSIX specifies that a rename between two links to the same file does nothing.
            Ok(existing) if existing == ino => return Ok(()),
            Ok(existing) => {
                if let InodeData::Dir(entries) = &self.inode(existing)?.data
                    && !entries.visible.is_empty()
                {
                    return Err(Errno::ENOTEMPTY);
                }
            }
            Err(_) => {
                self.entries(to.0)?;
            }
        }
        self.last_entry_seq += 1;
        self.set_entry(to.0, to.1, Some(ino))?;
        self.set_entry(from.0, from.1, None)?;
        self.inode_mut(ino)?.location = (to.0, to.1.to_owned());
        Ok(())
    }

    /// Points a visible entry at `target`, or removes it if that is `None`, and records the change
    /// as unsynced.
    fn set_entry(&mut self, dir: u64, name: &OsStr, target: Option<u64>) -> Result<(), Errno> {
        if let Some(ino) = target {
            let inode = self.inode_mut(ino)?;
            inode.links += 1;
            // The visible entry and the unsynced change each hold a reference.
            inode.ref_count += 2;
        }
        let visible = &mut self.entries_mut(dir)?.visible;
        let previous = match target {
            Some(ino) => visible.insert(name.to_owned(), ino),
            None => visible.remove(name),
        };
        self.inode_mut(dir)?.modified_at = SystemTime::now();
        self.unsynced_entries.push(EntryChange {
            seq: self.last_entry_seq,
            dir,
            name: name.to_owned(),
            target,
        });
        if let Some(ino) = previous {
            let inode = self.inode_mut(ino)?;
            inode.links = inode.links.saturating_sub(1);
            self.drop_ref(ino);
        }
        Ok(())
    }

    /// Makes the unsynced entry changes of `dir` durable, or those of all directories if it is
    /// `None`.
    pub(super) fn sync_entries(&mut self, dir: Option<u64>) {
        let pending = std::mem::take(&mut self.unsynced_entries);
        for change in pending {
            match dir {
                Some(dir) if change.dir != dir => self.unsynced_entries.push(change),
                _ => self.persist_entry_change(change),
            }
        }
    }

    /// Applies one change to the durable entries.
    pub(super) fn persist_entry_change(&mut self, change: EntryChange) {
        let Ok(entries) = self.entries_mut(change.dir) else {
            // The directory no longer exists, so only the change's reference remains to be dropped.
            if let Some(ino) = change.target {
                self.drop_ref(ino);
            }
            return;
        };
        let previous = match change.target {
            // The change's reference passes to the durable entry.
            Some(ino) => entries.synced.insert(change.name, ino),
            None => entries.synced.remove(&change.name),
        };
        if let Some(ino) = previous {
            self.drop_ref(ino);
        }
    }

    /// Replaces the visible entries of every directory with its durable ones, and updates the link
    /// and reference counts.
    pub(super) fn revert_to_synced_entries(&mut self) {
        let dirs: Vec<u64> = self.inodes.keys().copied().collect();
        let mut released = Vec::new();
        for inode in self.inodes.values_mut() {
            inode.links = 0;
        }
        for dir in dirs {
            let Ok(entries) = self.entries_mut(dir) else {
                continue;
            };
            released.extend(entries.visible.values().copied());
            entries.visible = entries.synced.clone();
            for (name, ino) in entries.visible.clone() {
                if let Ok(inode) = self.inode_mut(ino) {
                    inode.links += 1;
                    inode.ref_count += 1;
                    inode.location = (dir, name);
                }
            }
        }
        if let Ok(root) = self.inode_mut(ROOT) {
            root.links = 1;
        }
        for ino in released {
            self.drop_ref(ino);
        }
    }
}
