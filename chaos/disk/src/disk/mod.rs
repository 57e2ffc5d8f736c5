//! A model of a file system with a page cache, which can simulate a power cut. It handles no FUSE
//! requests and applies no fault rules.
//!
//! Every file and directory has a visible state and a durable state. Operations change the visible
//! state and record the change. A sync makes recorded changes durable. A power cut keeps a subset
//! of them, chosen by a seed, and then resets the visible state to the durable one.
//!
//! Invariants:
//! - Inode numbers and handles are never reused, so a handle from before a power cut stays invalid.
//! - An inode is kept while a visible entry, a durable entry, an unsynced change or an open handle
//!   refers to it. A power cut can therefore restore a file whose removal was not synced.

mod attributes;
mod content;
mod directory;
mod entries;
mod power;
#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeMap, HashMap},
    ffi::{OsStr, OsString},
    fs::File,
    io,
    path::{Path, PathBuf},
    sync::Arc,
    time::SystemTime,
};

use fuser::{Errno, FileType};

pub use attributes::AttributeChanges;
use content::FileContent;
pub use content::KeepData;
use directory::{DirEntries, EntryChange};
pub use power::{KeepEntries, PowerCutLoss};

/// The inode number of the root directory.
pub const ROOT: u64 = 1;

/// A file with more unsynced bytes than this is synced automatically, which imitates the kernel's
/// writeback.
const UNSYNCED_BYTES_MAX: u64 = 64 * 1024 * 1024;

/// Determines when changes to directory entries become durable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EntrySyncMode {
    /// Only a sync of the directory itself makes its entries durable. POSIX guarantees no more than
    /// this.
    Strict,
    /// Any sync makes all earlier changes to entries durable, as with the journal of ext4.
    Journal,
}

/// The simulated file system. Files and directories are identified by their FUSE inode numbers.
pub struct Disk {
    /// The real directory that holds the backing files, which are named after their inode numbers.
    backing_dir: PathBuf,
    inodes: BTreeMap<u64, Inode>,
    next_inode: u64,
    /// The changes to directory entries that are not yet durable, oldest first.
    unsynced_entries: Vec<EntryChange>,
    /// The sequence number of the latest entry change. Both halves of a rename share one number.
    last_entry_seq: u64,
    entry_sync_mode: EntrySyncMode,
    /// Maps each open handle to its inode number. A power cut clears this.
    open_handles: HashMap<u64, u64>,
    next_handle: u64,
    /// The simulated size of the disk in bytes. With `None`, only the real disk limits it.
    capacity: Option<u64>,
}

/// A file or a directory.
struct Inode {
    data: InodeData,
    mode: u16,
    owner: (u32, u32),
    modified_at: SystemTime,
    /// The parent directory and the name, from which the path is built for matching rules. A file
    /// with several hard links has only one of them here.
    location: (u64, OsString),
    /// The number of visible directory entries that refer to this inode.
    links: u32,
    /// The number of visible entries, durable entries, unsynced entry changes and open handles that
    /// refer to this inode. The inode is removed at zero.
    ref_count: u64,
}

enum InodeData {
    Dir(DirEntries),
    File(FileContent),
}

impl Disk {
    /// Creates an empty file system. `backing_dir` must be empty, and is created if it does not
    /// exist.
    pub fn new(backing_dir: &Path, entry_sync_mode: EntrySyncMode) -> io::Result<Self> {
        std::fs::create_dir_all(backing_dir)?;
        let root = Inode {
            data: InodeData::Dir(DirEntries::default()),
            mode: 0o755,
            owner: (
                rustix::process::getuid().as_raw(),
                rustix::process::getgid().as_raw(),
            ),
            modified_at: SystemTime::now(),
            location: (ROOT, OsString::new()),
            links: 1,
            ref_count: 1,
        };
        Ok(Self {
            backing_dir: backing_dir.to_owned(),
            inodes: BTreeMap::from([(ROOT, root)]),
            next_inode: ROOT + 1,
            unsynced_entries: Vec::new(),
            last_entry_seq: 0,
            entry_sync_mode,
            open_handles: HashMap::new(),
            next_handle: 1,
            capacity: None,
        })
    }

    /// Returns the real directory that holds the backing files.
    pub fn backing_dir(&self) -> &Path {
        &self.backing_dir
    }

    pub fn set_entry_sync_mode(&mut self, mode: EntrySyncMode) {
        self.entry_sync_mode = mode;
    }

    /// Limits the disk to `capacity` bytes, or removes the limit if it is `None`.
    pub fn set_capacity(&mut self, capacity: Option<u64>) {
        self.capacity = capacity;
    }

    /// Returns the capacity and the free space in bytes, if a capacity is set.
    pub fn capacity_and_free(&self) -> Option<(u64, u64)> {
        let capacity = self.capacity?;
        Some((capacity, capacity.saturating_sub(self.used())))
    }

    /// Returns the bytes in use. Each file is rounded up to a multiple of 4 KiB, and each directory
    /// counts as 4 KiB.
    pub fn used(&self) -> u64 {
        let sizes = self.inodes.values().map(|inode| match &inode.data {
            InodeData::Dir(_) => 4096,
            InodeData::File(content) => content.size().next_multiple_of(4096),
        });
        sizes.sum()
    }

    /// Returns the number of unsynced bytes and the number of unsynced entry changes, which a power
    /// cut could lose.
    pub fn unsynced(&self) -> (u64, u64) {
        let bytes = self.inodes.values().map(|inode| match &inode.data {
            InodeData::Dir(_) => 0,
            InodeData::File(content) => content.unsynced_bytes(),
        });
        (bytes.sum(), self.unsynced_entries.len() as u64)
    }

    fn inode(&self, ino: u64) -> Result<&Inode, Errno> {
        self.inodes.get(&ino).ok_or(Errno::ENOENT)
    }

    fn inode_mut(&mut self, ino: u64) -> Result<&mut Inode, Errno> {
        self.inodes.get_mut(&ino).ok_or(Errno::ENOENT)
    }

    fn content(&self, ino: u64) -> Result<&FileContent, Errno> {
        match &self.inode(ino)?.data {
            InodeData::File(content) => Ok(content),
            InodeData::Dir(_) => Err(Errno::EISDIR),
        }
    }

    fn content_mut(&mut self, ino: u64) -> Result<&mut FileContent, Errno> {
        match &mut self.inode_mut(ino)?.data {
            InodeData::File(content) => Ok(content),
            InodeData::Dir(_) => Err(Errno::EISDIR),
        }
    }

    /// Returns an inode's path relative to the root, without a leading slash.
    pub fn path(&self, ino: u64) -> String {
        let mut parts = Vec::new();
        let mut current = ino;
        while current != ROOT {
            let Some(inode) = self.inodes.get(&current) else {
                break;
            };
            parts.push(inode.location.1.to_string_lossy().into_owned());
            current = inode.location.0;
        }
        parts.reverse();
        parts.join("/")
    }

    /// Returns the path of the entry `name` in `dir`, whether or not the entry exists.
    pub fn entry_path(&self, dir: u64, name: &OsStr) -> String {
        let name = name.to_string_lossy();
        match self.path(dir).as_str() {
            "" => name.into_owned(),
            parent_path => format!("{parent_path}/{name}"),
        }
    }

    /// Returns the inode number for a path relative to the root.
    pub fn resolve(&self, path: &str) -> Result<u64, Errno> {
        let mut current = ROOT;
        for part in path.split('/').filter(|part| !part.is_empty()) {
            current = self.lookup(current, OsStr::new(part))?;
        }
        Ok(current)
    }

    /// Opens a file or directory. The returned handle is valid until [`Self::close`] or a power
    /// cut.
    pub fn open(&mut self, ino: u64) -> Result<u64, Errno> {
        self.inode_mut(ino)?.ref_count += 1;
        let handle = self.next_handle;
        self.next_handle += 1;
        self.open_handles.insert(handle, ino);
        Ok(handle)
    }

    /// Closes a handle. A handle that a power cut has invalidated is ignored.
    pub fn close(&mut self, handle: u64) {
        if let Some(ino) = self.open_handles.remove(&handle) {
            self.drop_ref(ino);
        }
    }

    /// Fails with `EIO` unless the handle is still open. This rejects handles from before a power
    /// cut.
    pub fn check_handle(&self, handle: u64) -> Result<(), Errno> {
        if self.open_handles.contains_key(&handle) {
            Ok(())
        } else {
            Err(Errno::EIO)
        }
    }

    /// Reads up to `len` bytes at `offset`, including unsynced data.
    pub fn read(&self, ino: u64, offset: u64, len: usize) -> Result<Vec<u8>, Errno> {
        Ok(self.content(ino)?.read(offset, len)?)
    }

    /// Writes `data` at `offset`. A power cut can lose it until the file is synced.
    ///
    /// Fails with `ENOSPC` if the file would grow by more than the free space.
    pub fn write(&mut self, ino: u64, offset: u64, data: &[u8]) -> Result<(), Errno> {
        let end = offset
            .checked_add(data.len() as u64)
            .ok_or(Errno::EFBIG)?
            .next_multiple_of(4096);
        let growth = end.saturating_sub(self.content(ino)?.size().next_multiple_of(4096));
        if growth > 0
            && self
                .capacity_and_free()
                .is_some_and(|(_, free)| growth > free)
        {
            return Err(Errno::ENOSPC);
        }
        self.inode_mut(ino)?.modified_at = SystemTime::now();
        let content = self.content_mut(ino)?;
        content.write(offset, data)?;
        if content.unsynced_bytes() > UNSYNCED_BYTES_MAX {
            content.sync()?;
        }
        Ok(())
    }

    /// Truncates a file or extends it with zeros. This does not check the capacity.
    pub fn resize(&mut self, ino: u64, size: u64) -> Result<(), Errno> {
        self.inode_mut(ino)?.modified_at = SystemTime::now();
        self.content_mut(ino)?.resize(size);
        Ok(())
    }

    /// Syncs a file or directory. [`EntrySyncMode`] determines which directory entries become
    /// durable with it.
    ///
    /// For a file, this returns the backing file, so that the caller can also sync it to the real
    /// disk.
    pub fn sync(&mut self, ino: u64) -> Result<Option<Arc<File>>, Errno> {
        let backing_file = match &mut self.inode_mut(ino)?.data {
            InodeData::Dir(_) => {
                self.sync_entries(match self.entry_sync_mode {
                    EntrySyncMode::Strict => Some(ino),
                    EntrySyncMode::Journal => None,
                });
                return Ok(None);
            }
            InodeData::File(content) => {
                content.sync()?;
                content.backing_file()
            }
        };
        if self.entry_sync_mode == EntrySyncMode::Journal {
            self.sync_entries(None);
        }
        Ok(Some(backing_file))
    }

    /// Makes all files and directory entries durable.
    pub fn sync_all(&mut self) -> Result<(), Errno> {
        for inode in self.inodes.values_mut() {
            if let InodeData::File(content) = &mut inode.data {
                content.sync()?;
            }
        }
        self.sync_entries(None);
        Ok(())
    }

    /// Flips one bit of a file. Returns false if `offset` or `bit` is out of range.
    pub fn flip_bit(&mut self, ino: u64, offset: u64, bit: u8) -> Result<bool, Errno> {
        Ok(self.content_mut(ino)?.flip_bit(offset, bit)?)
    }

    /// Decrements an inode's reference count. At zero, it removes the inode with its backing file
    /// or its entries.
    fn drop_ref(&mut self, ino: u64) {
        let Some(inode) = self.inodes.get_mut(&ino) else {
            return;
        };
        inode.ref_count = inode.ref_count.saturating_sub(1);
        if inode.ref_count > 0 {
            return;
        }
        match self.inodes.remove(&ino).map(|inode| inode.data) {
            Some(InodeData::File(content)) => content.remove(),
            Some(InodeData::Dir(entries)) => {
                for ino in entries.inodes() {
                    self.drop_ref(ino);
                }
            }
            None => {}
        }
    }

    fn file_type(inode: &Inode) -> FileType {
        match inode.data {
            InodeData::Dir(_) => FileType::Directory,
            InodeData::File(_) => FileType::RegularFile,
        }
    }
}
