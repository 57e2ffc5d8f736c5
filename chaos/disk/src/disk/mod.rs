//! A disk with a page cache that can lose its power: the hard part of the layer, which knows neither FUSE nor sockets.

mod attributes;
mod content;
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
use entries::{DirEntries, EntryChange};
pub use power::{KeepData, KeepEntries, PowerCutLoss};

/// The folder that everything lies in.
pub const ROOT: u64 = 1;

/// A file whose unsynced bytes are more than this is written back, as a kernel would do by itself, in bytes.
const UNSYNCED_BYTES_MAX: u64 = 64 * 1024 * 1024;

/// When the name of a file, rather than its bytes, is durable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EntrySyncMode {
    /// POSIX to the letter: what was done in a folder is durable when that folder was synced.
    Strict,
    /// As a journal does it (ext4): any sync makes all that was done to names before it durable.
    Journal,
}

/// The disk. All numbers of files are as FUSE has them; none is used twice.
pub struct Disk {
    /// Where the objects lie: one file per number, its durable bytes.
    backing_dir: PathBuf,
    inodes: BTreeMap<u64, Inode>,
    next_inode: u64,
    /// Changes of names that are not durable, oldest first.
    unsynced_entries: Vec<EntryChange>,
    /// The number of the newest change; a rename is one change.
    last_entry_seq: u64,
    entry_sync_mode: EntrySyncMode,
    /// Open handles, and whose. One of before a power cut is not in here.
    open_handles: HashMap<u64, u64>,
    next_handle: u64,
    /// Bytes that the disk holds, if it is to be smaller than the one beneath.
    capacity: Option<u64>,
}

/// A file or a folder.
struct Inode {
    data: InodeData,
    mode: u16,
    owner: (u32, u32),
    modified_at: SystemTime,
    /// Where it was last linked to, for people and for rules.
    location: (u64, OsString),
    /// Names that everybody sees.
    links: u32,
    /// Names that everybody sees, durable names, changes of names that are to come, and handles. At 0 it is gone.
    ref_count: u64,
}

enum InodeData {
    Dir(DirEntries),
    File(FileContent),
}

impl Disk {
    /// An empty disk whose objects lie in the empty folder `folder`.
    ///
    /// # Errors
    ///
    /// The folder cannot be made.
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

    /// Where the objects lie.
    pub fn backing_dir(&self) -> &Path {
        &self.backing_dir
    }

    /// From now on names are durable by this rule.
    pub fn set_entry_sync_mode(&mut self, mode: EntrySyncMode) {
        self.entry_sync_mode = mode;
    }

    /// From now on the disk holds so many bytes, or as many as the one beneath.
    pub fn set_capacity(&mut self, capacity: Option<u64>) {
        self.capacity = capacity;
    }

    /// Size and free bytes, if the size was set.
    pub fn capacity_and_free(&self) -> Option<(u64, u64)> {
        let capacity = self.capacity?;
        Some((capacity, capacity.saturating_sub(self.used())))
    }

    /// Bytes in all files, each rounded up to a block.
    pub fn used(&self) -> u64 {
        let sizes = self.inodes.values().map(|inode| match &inode.data {
            InodeData::Dir(_) => 4096,
            InodeData::File(content) => content.size().next_multiple_of(4096),
        });
        sizes.sum()
    }

    /// Bytes written and changes of names that a power cut would take.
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

    /// The path of a file, from the root and without a first `/`, as it was last linked.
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

    /// The path that `name` in `folder` has or would have.
    pub fn entry_path(&self, dir: u64, name: &OsStr) -> String {
        let name = name.to_string_lossy();
        match self.path(dir).as_str() {
            "" => name.into_owned(),
            parent_path => format!("{parent_path}/{name}"),
        }
    }

    /// The file at a path from the root.
    ///
    /// # Errors
    ///
    /// `ENOENT`.
    pub fn resolve(&self, path: &str) -> Result<u64, Errno> {
        let mut current = ROOT;
        for part in path.split('/').filter(|part| !part.is_empty()) {
            current = self.lookup(current, OsStr::new(part))?;
        }
        Ok(current)
    }

    /// Opens a file or folder; the handle is good until [`Self::close`] or a power cut.
    ///
    /// # Errors
    ///
    /// `ENOENT`.
    pub fn open(&mut self, ino: u64) -> Result<u64, Errno> {
        self.inode_mut(ino)?.ref_count += 1;
        let handle = self.next_handle;
        self.next_handle += 1;
        self.open_handles.insert(handle, ino);
        Ok(handle)
    }

    /// Closes a handle; one of before a power cut is ignored.
    pub fn close(&mut self, handle: u64) {
        if let Some(ino) = self.open_handles.remove(&handle) {
            self.drop_ref(ino);
        }
    }

    /// The disk that a handle was opened on still has its power.
    ///
    /// # Errors
    ///
    /// `EIO`: it has not.
    pub fn check_handle(&self, handle: u64) -> Result<(), Errno> {
        match self.open_handles.contains_key(&handle) {
            true => Ok(()),
            false => Err(Errno::EIO),
        }
    }

    /// Up to `len` bytes from `offset`.
    ///
    /// # Errors
    ///
    /// `ENOENT`, `EISDIR`, or what the disk beneath says.
    pub fn read(&self, ino: u64, offset: u64, len: usize) -> Result<Vec<u8>, Errno> {
        Ok(self.content(ino)?.read(offset, len)?)
    }

    /// Writes; lost in a power cut unless it is synced.
    ///
    /// # Errors
    ///
    /// `ENOSPC`, `ENOENT`, `EISDIR`, or what the disk beneath says.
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

    /// Cuts a file off or extends it with zeros.
    ///
    /// # Errors
    ///
    /// `ENOENT`, `EISDIR`.
    pub fn resize(&mut self, ino: u64, size: u64) -> Result<(), Errno> {
        self.inode_mut(ino)?.modified_at = SystemTime::now();
        self.content_mut(ino)?.resize(size);
        Ok(())
    }

    /// Makes a file's bytes durable, and its name as [`NameRule`] has it. Returns the object, for who wants to wait
    /// for the disk beneath.
    ///
    /// # Errors
    ///
    /// `ENOENT`, or what the disk beneath says.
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

    /// Makes everything durable.
    ///
    /// # Errors
    ///
    /// What the disk beneath says.
    pub fn sync_all(&mut self) -> Result<(), Errno> {
        for inode in self.inodes.values_mut() {
            if let InodeData::File(content) = &mut inode.data {
                content.sync()?;
            }
        }
        self.sync_entries(None);
        Ok(())
    }

    /// Turns over one bit of a file. False if it has no such bit.
    ///
    /// # Errors
    ///
    /// `ENOENT`, `EISDIR`, or what the disk beneath says.
    pub fn flip_bit(&mut self, ino: u64, offset: u64, bit: u8) -> Result<bool, Errno> {
        Ok(self.content_mut(ino)?.flip_bit(offset, bit)?)
    }

    /// One reason less to keep a file.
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

    /// What kind of thing it is.
    fn file_type(inode: &Inode) -> FileType {
        match inode.data {
            InodeData::Dir(_) => FileType::Directory,
            InodeData::File(_) => FileType::RegularFile,
        }
    }
}
