//! Names of files: those that everybody sees, those that are durable, and what lies between.

use std::{
    collections::BTreeMap,
    ffi::{OsStr, OsString},
    time::SystemTime,
};

use fuser::{Errno, FileType};

use super::{Disk, FileContent, Inode, InodeData, ROOT};

/// What is in a folder.
#[derive(Default)]
pub(super) struct DirEntries {
    /// As everybody sees it.
    pub(super) visible: BTreeMap<OsString, u64>,
    /// As it would be after a power cut.
    pub(super) synced: BTreeMap<OsString, u64>,
}

impl DirEntries {
    /// Each file as often as it is named.
    pub(super) fn inodes(&self) -> Vec<u64> {
        let inodes = self.visible.values().chain(self.synced.values());
        inodes.copied().collect()
    }
}

/// One name that was given or taken since it was last synced.
pub(super) struct EntryChange {
    /// Changes of one order survive a power cut together.
    pub(super) seq: u64,
    pub(super) dir: u64,
    pub(super) name: OsString,
    /// The file that it names now, if any.
    pub(super) target: Option<u64>,
}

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

    /// The file with that name.
    ///
    /// # Errors
    ///
    /// `ENOENT`, `ENOTDIR`.
    pub fn lookup(&self, dir: u64, name: &OsStr) -> Result<u64, Errno> {
        let found = self.entries(dir)?.visible.get(name);
        found.copied().ok_or(Errno::ENOENT)
    }

    /// What is in a folder: number, kind and name, with itself and the one above first.
    ///
    /// # Errors
    ///
    /// `ENOENT`, `ENOTDIR`.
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

    /// Makes an empty file or folder. Its name is lost in a power cut unless it is synced.
    ///
    /// # Errors
    ///
    /// `EEXIST`, `ENOENT`, `ENOTDIR`, `ENOSPC`, or what the disk beneath says.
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

    /// Gives a file one more name.
    ///
    /// # Errors
    ///
    /// `EEXIST`, `ENOENT`, `ENOTDIR`; `EPERM` for a folder.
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

    /// Takes a name from a file, or removes an empty folder.
    ///
    /// # Errors
    ///
    /// `ENOENT`, `ENOTDIR`, `EISDIR`, `ENOTEMPTY`.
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

    /// Moves a name, over an existing one if need be. Both halves survive a power cut or neither, unless they are in
    /// two folders of which one was synced.
    ///
    /// # Errors
    ///
    /// `ENOENT`, `ENOTDIR`, `ENOTEMPTY`; `EEXIST` if `keeps` and the name is taken.
    pub fn rename(
        &mut self,
        from: (u64, &OsStr),
        to: (u64, &OsStr),
        no_replace: bool,
    ) -> Result<(), Errno> {
        let ino = self.lookup(from.0, from.1)?;
        match self.lookup(to.0, to.1) {
            Ok(_) if no_replace => return Err(Errno::EEXIST),
            // Two names of one file: POSIX says that nothing happens.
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

    /// The one way in which names change.
    fn set_entry(&mut self, dir: u64, name: &OsStr, target: Option<u64>) -> Result<(), Errno> {
        if let Some(ino) = target {
            let inode = self.inode_mut(ino)?;
            inode.links += 1;
            // Seen, and pending.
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

    /// Makes the names of one folder durable, or all.
    pub(super) fn sync_entries(&mut self, dir: Option<u64>) {
        let pending = std::mem::take(&mut self.unsynced_entries);
        for change in pending {
            match dir {
                Some(dir) if change.dir != dir => self.unsynced_entries.push(change),
                _ => self.persist_entry_change(change),
            }
        }
    }

    /// Makes one change durable.
    pub(super) fn persist_entry_change(&mut self, change: EntryChange) {
        let Ok(entries) = self.entries_mut(change.dir) else {
            // The folder is gone and so is what was in it.
            if let Some(ino) = change.target {
                self.drop_ref(ino);
            }
            return;
        };
        let previous = match change.target {
            // That it was pending becomes that it is durable.
            Some(ino) => entries.synced.insert(change.name, ino),
            None => entries.synced.remove(&change.name),
        };
        if let Some(ino) = previous {
            self.drop_ref(ino);
        }
    }

    /// Everybody sees what is durable.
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
