use std::{
    collections::BTreeMap,
    fs::File,
    io,
    os::unix::fs::FileExt,
    path::{Path, PathBuf},
    sync::Arc,
};

use rand::{RngExt, rngs::StdRng};

use super::KeepData;

/// What a disk writes as a whole, in bytes: the granularity of [`Keep::Pages`].
const PAGE_BYTES: usize = 4096;

/// What it never writes in part, in bytes: the granularity of a torn write over what was there.
const SECTOR_BYTES: u64 = 512;

/// One file's bytes: what is on the platters, and what only the page cache knows.
///
/// The durable bytes are a real file, the *object*; what was written since the last sync lies here in memory, as pages
/// for reading and as changes in order for a power cut.
pub(super) struct FileContent {
    backing_file: Arc<File>,
    backing_path: PathBuf,
    /// Length of the durable bytes.
    synced_size: u64,
    /// Length as everybody sees it.
    size: u64,
    /// Of the durable bytes those below it still count: a truncation since the last sync hides the rest.
    valid_backing_bytes: u64,
    dirty_pages: BTreeMap<u64, Box<[u8; PAGE_BYTES]>>,
    changes: Vec<FileChange>,
    unsynced_bytes: u64,
}

/// One thing done to a file since its last sync.
enum FileChange {
    Write { offset: u64, data: Vec<u8> },
    Resize(u64),
}

/// What a power cut took from one file.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct FileLoss {
    /// Bytes written and not synced that are gone.
    pub(super) bytes_lost: u64,
    /// Bytes written and not synced that happened to be on the platters.
    pub(super) bytes_kept: u64,
}

impl FileContent {
    /// An empty file whose durable bytes will lie at `path`.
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

    /// Bytes written since the last sync.
    pub(super) fn unsynced_bytes(&self) -> u64 {
        self.unsynced_bytes
    }

    pub(super) fn is_dirty(&self) -> bool {
        !self.changes.is_empty()
    }

    /// The object, for a sync of the disk beneath.
    pub(super) fn backing_file(&self) -> Arc<File> {
        self.backing_file.clone()
    }

    /// Up to `len` bytes from `offset`, as a reader sees them.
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
                // A hole at the end of the object.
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

    /// Everything written is durable now.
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

    /// The power is gone: what was not synced is dropped, but for what `keep` lets through.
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
                // Whole changes, and a part of the next one: to the byte of what makes the file
                // longer, to the sector of what lies over durable bytes.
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

    /// How much is there of a write of which the disk got `len` bytes.
    fn torn_write_len(&self, offset: u64, len: usize) -> usize {
        let end = offset + len as u64;
        match end <= self.synced_size {
            true => (end / SECTOR_BYTES * SECTOR_BYTES).saturating_sub(offset) as usize,
            false => len,
        }
    }

    /// Turns one bit over, for readers and on the platters alike.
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

    /// The file is gone for good.
    pub(super) fn remove(self) {
        // What stays behind is found by nobody.
        let _ = std::fs::remove_file(&self.backing_path);
    }
}
