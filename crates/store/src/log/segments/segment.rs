//! Creates, lists and opens segment files.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use rustix::fs::{OFlags, fcntl_setfl};

use super::sector::SECTOR_BYTES;
use crate::data_dir::sync_dir;

/// A segment's file name is a number with this extension.
const EXTENSION: &str = "segment";
/// The extension of a segment while it is being created.
const TEMP_EXTENSION: &str = "new";

/// A new segment is synced after each this many bytes of zeros, so that a concurrent sync of the
/// log does not have to wait for the whole file.
const ZERO_FILL_SYNC_BYTES: usize = 1024 * 1024;
/// The size of each write of zeros with `O_DIRECT`, and of its buffer. Each write waits for the
/// disk, so there is only one for each sync.
const ZERO_FILL_DIRECT_BYTES: usize = ZERO_FILL_SYNC_BYTES;
/// The size of each write of zeros without `O_DIRECT`. The page cache may keep a large write in one
/// folio, and would then write back the whole folio whenever one sector changes.
const ZERO_FILL_BUFFERED_BYTES: usize = 4096;
/// `O_DIRECT` requires only that a buffer is aligned to a sector. But a virtual disk can take more
/// than twice as long if the buffer starts inside a page, and a busy log then waits for segments.
const BUFFER_ALIGNMENT: usize = 4096;

/// The location of a segment file that is to be created.
#[derive(Clone, Copy)]
pub(super) struct SegmentSpec<'a> {
    pub(super) dir: &'a Path,
    pub(super) number: u64,
    /// Whether the file and its directory are synced before the segment is used.
    pub(super) sync: bool,
}

/// One file of the log. It is fully allocated when it is created, so that syncing a later write
/// does not have to update file system metadata.
#[derive(Debug)]
pub(super) struct Segment {
    pub(super) path: PathBuf,
    pub(super) sectors: u32,
}

/// The segment files in the log's directory.
pub(super) struct SegmentFiles {
    /// The segments with their file numbers, in ascending order.
    pub(super) segments: Vec<(u64, Segment)>,
    /// The files whose creation a crash interrupted.
    pub(super) temp_files: Vec<PathBuf>,
}

impl Segment {
    /// Creates a segment of `sectors` sectors, filled with zeros.
    pub(super) fn create_zeroed(spec: SegmentSpec<'_>, sectors: u32) -> io::Result<Self> {
        Self::create(spec, sectors, |file| {
            let write_bytes = prepare_zero_fill(file)?;
            let end = u64::from(sectors) * SECTOR_BYTES as u64;
            fill_with_zeros(file, end, write_bytes, spec.sync)
        })
    }

    /// Creates a segment that contains exactly `content`, which must consist of whole sectors.
    pub(super) fn create_with_content(spec: SegmentSpec<'_>, content: &[u8]) -> io::Result<Self> {
        let sectors = (content.len() / SECTOR_BYTES) as u32;
        Self::create(spec, sectors, |file| file.write_all_at(content, 0))
    }

    /// Fills and syncs a temporary file and then renames it, so that a crash never leaves a partial
    /// segment under its final name.
    fn create(
        SegmentSpec { dir, number, sync }: SegmentSpec<'_>,
        sectors: u32,
        fill: impl FnOnce(&File) -> io::Result<()>,
    ) -> io::Result<Self> {
        let temp_path = dir.join(format!("{number:08}.{TEMP_EXTENSION}"));
        let path = dir.join(format!("{number:08}.{EXTENSION}"));
        let try_create = || {
            let file = File::create(&temp_path)?;
            fill(&file)?;
            if sync {
                file.sync_all()?;
            }
            drop(file);
            fs::rename(&temp_path, &path)?;
            if sync { sync_dir(dir) } else { Ok(()) }
        };
        match try_create() {
            Ok(()) => Ok(Self { path, sectors }),
            Err(error) => {
                // Free the space, because the disk may be full. If that fails, the next start
                // removes the temporary file or recovers the complete one.
                let _ = fs::remove_file(&temp_path);
                let _ = fs::remove_file(&path);
                Err(error)
            }
        }
    }

    pub(super) fn list(dir: &Path) -> io::Result<SegmentFiles> {
        let (mut segments, mut temp_files) = (Vec::new(), Vec::new());
        for entry in fs::read_dir(dir)? {
            let entry = entry?;
            let path = entry.path();
            let extension = path.extension().and_then(|text| text.to_str());
            match (file_number(&path), extension) {
                (Some(_), Some(TEMP_EXTENSION)) => temp_files.push(path),
                (Some(number), Some(EXTENSION)) => {
                    let sectors = entry.metadata()?.len() / SECTOR_BYTES as u64;
                    let sectors = u32::try_from(sectors).map_err(io::Error::other)?;
                    segments.push((number, Self { path, sectors }));
                }
                _ => {}
            }
        }
        segments.sort_by_key(|(number, _)| *number);
        Ok(SegmentFiles {
            segments,
            temp_files,
        })
    }

    /// Opens the file with `O_DIRECT` if the file system supports that for single sectors, and
    /// otherwise without it. The buffers and offsets of all writes must be aligned to sectors.
    pub(super) fn open_for_writing(&self) -> io::Result<File> {
        let open = |flags: OFlags| {
            let flags = flags.bits() as i32;
            let mut options = File::options();
            options
                .read(true)
                .write(true)
                .custom_flags(flags)
                .open(&self.path)
        };
        if let Ok(file) = open(OFlags::DIRECT)
            && file
                .read_exact_at(AlignedBuffer::new(SECTOR_BYTES).as_mut_slice(), 0)
                .is_ok()
        {
            return Ok(file);
        }
        open(OFlags::empty())
    }

    /// Returns the file name, for messages.
    pub(super) fn name(&self) -> String {
        self.path
            .file_name()
            .unwrap_or_default()
            .to_string_lossy()
            .into_owned()
    }
}

/// A buffer for `O_DIRECT`, whose address is a multiple of [`BUFFER_ALIGNMENT`].
#[derive(Default)]
pub(super) struct AlignedBuffer {
    memory: Vec<u8>,
    size: usize,
}

impl AlignedBuffer {
    pub(super) fn new(size: usize) -> Self {
        Self {
            memory: vec![0; size + BUFFER_ALIGNMENT],
            size,
        }
    }

    pub(super) fn as_mut_slice(&mut self) -> &mut [u8] {
        let start = self
            .memory
            .as_ptr()
            .align_offset(BUFFER_ALIGNMENT)
            .min(BUFFER_ALIGNMENT);
        let end = (start + self.size).min(self.memory.len());
        &mut self.memory[start..end]
    }

    pub(super) fn size(&self) -> usize {
        self.size
    }
}

/// Writes to a file of [`Segment::open_for_writing`], and gives up `O_DIRECT` if the write is
/// refused. A read cannot predict that, because Linux does not check the alignment of a read from a
/// hole, which a sparse copy of a spare segment consists of.
pub(super) fn write_at(file: &File, content: &[u8], offset: u64) -> io::Result<()> {
    match file.write_all_at(content, offset) {
        Err(error) if is_direct_write_refused(&error) => {
            fcntl_setfl(file, OFlags::empty())?;
            file.write_all_at(content, offset)
        }
        result => result,
    }
}

fn is_direct_write_refused(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::InvalidInput | io::ErrorKind::Unsupported
    )
}

/// Switches the empty `file` to `O_DIRECT`, which takes much less CPU time, if the file system
/// supports that for single sectors. Returns the size of the writes that should fill the file.
///
/// Support for larger blocks is not enough. The log then writes through the page cache, which would
/// have to read each uncached page before it changes a sector.
fn prepare_zero_fill(file: &File) -> io::Result<usize> {
    if fcntl_setfl(file, OFlags::DIRECT).is_err() {
        return Ok(ZERO_FILL_BUFFERED_BYTES);
    }
    match file.write_all_at(AlignedBuffer::new(SECTOR_BYTES).as_mut_slice(), 0) {
        Ok(()) => Ok(ZERO_FILL_DIRECT_BYTES),
        Err(error) if is_direct_write_refused(&error) => {
            fcntl_setfl(file, OFlags::empty())?;
            Ok(ZERO_FILL_BUFFERED_BYTES)
        }
        Err(error) => Err(error),
    }
}

/// Writes zeros up to the offset `end`. `write_bytes` must divide [`ZERO_FILL_SYNC_BYTES`].
fn fill_with_zeros(file: &File, end: u64, write_bytes: usize, sync: bool) -> io::Result<()> {
    let mut buffer = AlignedBuffer::new(write_bytes);
    let zeros = buffer.as_mut_slice();
    let mut offset = 0;
    while offset < end {
        let len = (end - offset).min(write_bytes as u64);
        file.write_all_at(&zeros[..len as usize], offset)?;
        offset += len;
        if sync && offset.is_multiple_of(ZERO_FILL_SYNC_BYTES as u64) {
            file.sync_data()?;
        }
    }
    Ok(())
}

fn file_number(path: &Path) -> Option<u64> {
    path.file_stem()?.to_str()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn create(dir: &Path, bytes: usize) -> Segment {
        let spec = SegmentSpec {
            dir,
            number: 1,
            sync: true,
        };
        Segment::create_zeroed(spec, (bytes / SECTOR_BYTES) as u32).unwrap()
    }

    fn is_direct(file: &File) -> bool {
        rustix::fs::fcntl_getfl(file)
            .unwrap()
            .contains(OFlags::DIRECT)
    }

    #[test]
    fn a_buffer_starts_at_a_page_and_has_its_full_size() {
        let sizes = (1..=16).map(|sectors| sectors * SECTOR_BYTES);
        let buffers: Vec<_> = sizes.map(AlignedBuffer::new).collect();
        for mut buffer in buffers {
            assert_eq!(buffer.as_mut_slice().as_ptr().addr() % 4096, 0);
            assert_eq!(buffer.as_mut_slice().len(), buffer.size());
        }
    }

    /// Every disk refuses this direct write, as one with 4,096-byte sectors refuses 512 bytes.
    #[test]
    fn a_refused_direct_write_goes_through_the_page_cache() {
        let dir = tempfile::tempdir().unwrap();
        let segment = create(dir.path(), 4 * SECTOR_BYTES);
        let file = segment.open_for_writing().unwrap();
        write_at(&file, b"abc", 1).unwrap();
        assert_eq!(&fs::read(&segment.path).unwrap()[..5], b"\0abc\0");
    }

    #[test]
    fn both_kinds_of_writes_fill_exactly_the_segment() {
        for bytes in [
            SECTOR_BYTES,
            ZERO_FILL_DIRECT_BYTES - SECTOR_BYTES,
            ZERO_FILL_DIRECT_BYTES,
            ZERO_FILL_SYNC_BYTES + SECTOR_BYTES,
        ] {
            let dir = tempfile::tempdir().unwrap();
            let buffered = dir.path().join("buffered");
            let file = File::create(&buffered).unwrap();
            // In a new file, a range that was skipped would also read as zeros.
            file.write_all_at(&vec![1; bytes], 0).unwrap();
            fill_with_zeros(&file, bytes as u64, ZERO_FILL_BUFFERED_BYTES, true).unwrap();
            for path in [buffered, create(dir.path(), bytes).path] {
                let content = fs::read(&path).unwrap();
                assert_eq!(content.len(), bytes, "{path:?}");
                assert!(content.iter().all(|byte| *byte == 0), "{path:?}");
            }
        }
    }

    #[test]
    fn writes_of_zeros_are_large_where_the_log_uses_direct_io() {
        let dir = tempfile::tempdir().unwrap();
        let log = create(dir.path(), 8 * SECTOR_BYTES)
            .open_for_writing()
            .unwrap();
        let file = File::create(dir.path().join("spare")).unwrap();
        let write_bytes = prepare_zero_fill(&file).unwrap();
        assert_eq!(is_direct(&file), is_direct(&log));
        assert_eq!(write_bytes == ZERO_FILL_DIRECT_BYTES, is_direct(&log));
    }

    /// `/dev/full` refuses `O_DIRECT`. The pool tolerates a full disk by the kind of the error.
    #[test]
    fn a_full_disk_without_direct_io_is_reported_as_full() {
        let file = File::options().write(true).open("/dev/full").unwrap();
        let write_bytes = prepare_zero_fill(&file).unwrap();
        assert_eq!(write_bytes, ZERO_FILL_BUFFERED_BYTES);
        let error = fill_with_zeros(&file, SECTOR_BYTES as u64, write_bytes, false).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::StorageFull);
    }
}
