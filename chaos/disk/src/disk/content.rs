//! The contents of one file: its durable bytes, its unsynced changes, and what a power cut leaves
//! of them.

use std::{
    collections::BTreeMap,
    fs::File,
    io,
    os::unix::fs::FileExt,
    path::{Path, PathBuf},
    sync::Arc,
};

use rand::{RngExt, rngs::StdRng};

/// The unit of the simulated page cache. With [`KeepData::Pages`], a page survives entirely or not
/// at all.
const PAGE_BYTES: usize = 4096;

/// The unit that a disk writes atomically. An overwrite of durable data is torn only at a sector
/// boundary.
const SECTOR_BYTES: u64 = 512;

/// Selects which of a file's unsynced writes survive a power cut.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeepData {
    Nothing,
    /// A random prefix of the writes survives, and the last of them may be torn.
    Prefix,
    /// A random subset of the dirty pages survives, as if the disk had reordered the writes.
    Pages,
}

/// The durable and unsynced contents of a file.
///
/// The durable bytes are stored in a real file, the backing file. Changes since the last sync are
/// kept in memory in two forms: as dirty pages, which reads use, and as an ordered list, of which a
/// power cut can replay a prefix.
pub(super) struct FileContent {
    backing_file: Arc<File>,
    backing_path: PathBuf,
    /// The file's size at the last sync.
    synced_size: u64,
    /// The size that readers see.
    size: u64,
    /// Reads use the backing file only below this offset. It is less than `synced_size` after an
    /// unsynced truncation.
    valid_backing_bytes: u64,
    dirty_pages: BTreeMap<u64, Box<[u8; PAGE_BYTES]>>,
    changes: Vec<FileChange>,
    unsynced_bytes: u64,
}

/// A change to a file that has not been synced.
enum FileChange {
    Write { offset: u64, data: Vec<u8> },
    Resize(u64),
}

/// What a power cut did to one file's unsynced bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct FileLoss {
    pub(super) bytes_lost: u64,
    pub(super) bytes_kept: u64,
}

impl FileContent {
    /// Creates an empty file, with a new backing file at `path`.
    pub(super) fn create(path: &Path) -> io::Result<Self> {
        let backing_file = File::options()
            .read(true)
            .write(true)
            .create_new(true)
            .open(path)?;
        Ok(Self {
            backing_file: Arc::new(backing_file),
            backing_path: path.to_owned(),
            synced_size: 0,
            size: 0,
            valid_backing_bytes: 0,
            dirty_pages: BTreeMap::new(),
            changes: Vec::new(),
            unsynced_bytes: 0,
        })
    }

    pub(super) fn size(&self) -> u64 {
        self.size
    }

    /// Returns the number of bytes written since the last sync.
    pub(super) fn unsynced_bytes(&self) -> u64 {
        self.unsynced_bytes
    }

    pub(super) fn is_dirty(&self) -> bool {
        !self.changes.is_empty()
    }

    pub(super) fn backing_file(&self) -> Arc<File> {
        self.backing_file.clone()
    }

    /// Reads up to `len` bytes at `offset`. Dirty pages take precedence over the backing file.
    pub(super) fn read(&self, offset: u64, len: usize) -> io::Result<Vec<u8>> {
        let end = self.size.min(offset.saturating_add(len as u64));
        let mut out = Vec::with_capacity(end.saturating_sub(offset) as usize);
        let mut position = offset;
        while position < end {
            let page = self.page(position / PAGE_BYTES as u64)?;
            let page_offset = (position % PAGE_BYTES as u64) as usize;
            let count = (PAGE_BYTES - page_offset).min((end - position) as usize);
            out.extend_from_slice(&page[page_offset..page_offset + count]);
            position += count as u64;
        }
        Ok(out)
    }

    fn page(&self, page_number: u64) -> io::Result<Box<[u8; PAGE_BYTES]>> {
        if let Some(page) = self.dirty_pages.get(&page_number) {
            return Ok(page.clone());
        }
        let mut page = Box::new([0; PAGE_BYTES]);
        let start = page_number * PAGE_BYTES as u64;
        let count =
            (PAGE_BYTES as u64).min(self.valid_backing_bytes.saturating_sub(start)) as usize;
        let mut filled = 0;
        while filled < count {
            match self
                .backing_file
                .read_at(&mut page[filled..count], start + filled as u64)?
            {
                // The backing file has ended, so the rest of the page stays zero.
                0 => break,
                bytes_read => filled += bytes_read,
            }
        }
        Ok(page)
    }

    pub(super) fn write(&mut self, offset: u64, data: &[u8]) -> io::Result<()> {
        self.write_pages(offset, data)?;
        self.unsynced_bytes += data.len() as u64;
        self.changes.push(FileChange::Write {
            offset,
            data: data.to_vec(),
        });
        Ok(())
    }

    fn write_pages(&mut self, offset: u64, data: &[u8]) -> io::Result<()> {
        let mut written = 0;
        while written < data.len() {
            let position = offset + written as u64;
            let page_number = position / PAGE_BYTES as u64;
            let page_offset = (position % PAGE_BYTES as u64) as usize;
            let count = (PAGE_BYTES - page_offset).min(data.len() - written);
            let mut page = self.page(page_number)?;
            page[page_offset..page_offset + count].copy_from_slice(&data[written..written + count]);
            self.dirty_pages.insert(page_number, page);
            written += count;
        }
        self.size = self.size.max(offset + data.len() as u64);
        Ok(())
    }

    pub(super) fn resize(&mut self, size: u64) {
        self.set_size(size);
        self.changes.push(FileChange::Resize(size));
    }

    fn set_size(&mut self, size: u64) {
        if size < self.size {
            let last_page = size / PAGE_BYTES as u64;
            let tail_bytes = (size % PAGE_BYTES as u64) as usize;
            self.dirty_pages
                .retain(|page_number, _| *page_number <= last_page);
            if let Some(page) = self.dirty_pages.get_mut(&last_page) {
                page[tail_bytes..].fill(0);
            }
        }
        self.size = size;
        self.valid_backing_bytes = self.valid_backing_bytes.min(size);
    }

    /// Makes all changes durable by writing them to the backing file.
    pub(super) fn sync(&mut self) -> io::Result<()> {
        if self.valid_backing_bytes < self.synced_size {
            self.backing_file.set_len(self.valid_backing_bytes)?;
        }
        for (page_number, page) in &self.dirty_pages {
            let start = page_number * PAGE_BYTES as u64;
            let count = (PAGE_BYTES as u64).min(self.size.saturating_sub(start)) as usize;
            self.backing_file.write_all_at(&page[..count], start)?;
        }
        if self.size != self.synced_size || self.valid_backing_bytes < self.synced_size {
            self.backing_file.set_len(self.size)?;
        }
        self.synced_size = self.size;
        self.valid_backing_bytes = self.size;
        self.clear_unsynced();
        Ok(())
    }

    fn clear_unsynced(&mut self) {
        self.dirty_pages.clear();
        self.changes.clear();
        self.unsynced_bytes = 0;
    }

    /// Simulates a power cut. It makes the unsynced changes that `keep` and `random` select
    /// durable, and discards the rest.
    pub(super) fn power_cut(
        &mut self,
        keep: KeepData,
        random: &mut StdRng,
    ) -> io::Result<FileLoss> {
        let unsynced_bytes = self.unsynced_bytes;
        let visible_size = self.size;
        let changes = std::mem::take(&mut self.changes);
        let pages = std::mem::take(&mut self.dirty_pages);
        let was_truncated = self.valid_backing_bytes < self.synced_size;
        let truncated_size = self.valid_backing_bytes;
        self.clear_unsynced();
        self.size = self.synced_size;
        self.valid_backing_bytes = self.synced_size;
        let mut bytes_kept = 0;
        match keep {
            KeepData::Nothing => {}
            KeepData::Prefix if changes.is_empty() => {}
            KeepData::Prefix => {
                // Replay a random number of complete changes. If the next one is a write, replay a
                // random part of it.
                let complete_changes = random.random_range(0..=changes.len());
                for (index, change) in changes.into_iter().enumerate().take(complete_changes + 1) {
                    match change {
                        FileChange::Write { offset, data } => {
                            let len = if index < complete_changes {
                                data.len()
                            } else {
                                let len = random.random_range(0..=data.len());
                                self.torn_write_len(offset, len)
                            };
                            self.write_pages(offset, &data[..len])?;
                            bytes_kept += len as u64;
                        }
                        FileChange::Resize(size) if index < complete_changes => self.set_size(size),
                        FileChange::Resize(_) => {}
                    }
                }
                self.sync()?;
            }
            KeepData::Pages => {
                if was_truncated && random.random_bool(0.5) {
                    self.set_size(truncated_size);
                }
                for (index, page) in pages {
                    let start = index * PAGE_BYTES as u64;
                    let count =
                        (PAGE_BYTES as u64).min(visible_size.saturating_sub(start)) as usize;
                    if random.random_bool(0.5) {
                        self.write_pages(start, &page[..count])?;
                        bytes_kept += count as u64;
                    }
                }
                self.sync()?;
            }
        }
        let bytes_kept = bytes_kept.min(unsynced_bytes);
        Ok(FileLoss {
            bytes_lost: unsynced_bytes - bytes_kept,
            bytes_kept,
        })
    }

    /// Returns how many bytes survive of a write that was interrupted after `len` bytes. If they
    /// end within the durable data, the end is rounded down to a sector boundary.
    fn torn_write_len(&self, offset: u64, len: usize) -> usize {
        let end = offset + len as u64;
        if end <= self.synced_size {
            (end / SECTOR_BYTES * SECTOR_BYTES).saturating_sub(offset) as usize
        } else {
            len
        }
    }

    /// Flips one bit in both the dirty page and the backing file, wherever the byte is stored.
    /// Returns false if `offset` or `bit` is out of range.
    pub(super) fn flip_bit(&mut self, offset: u64, bit: u8) -> io::Result<bool> {
        if offset >= self.size || bit > 7 {
            return Ok(false);
        }
        if let Some(page) = self.dirty_pages.get_mut(&(offset / PAGE_BYTES as u64)) {
            page[(offset % PAGE_BYTES as u64) as usize] ^= 1 << bit;
        }
        let mut byte = [0];
        if offset < self.valid_backing_bytes && self.backing_file.read_at(&mut byte, offset)? == 1 {
            self.backing_file
                .write_all_at(&[byte[0] ^ (1 << bit)], offset)?;
        }
        Ok(true)
    }

    /// Deletes the backing file.
    pub(super) fn remove(self) {
        // A leftover backing file is harmless, because its inode number is not reused.
        let _ = std::fs::remove_file(&self.backing_path);
    }
}
