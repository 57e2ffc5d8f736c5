use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use super::sector::SECTOR_BYTES;
use crate::data_dir::sync_dir;

/// How the files are called: a number, then this.
const EXTENSION: &str = "segment";
/// One that is being made.
const TEMP_EXTENSION: &str = "new";

/// Bytes of zeros written with one sync: a log that is synced meanwhile does not wait for all of
/// them.
const ZERO_FILL_SYNC_BYTES: usize = 1024 * 1024;
/// And with one write. The page cache keeps together what is written together, and where a file has
/// to be written through it, it writes all of that again for one sector.
const ZERO_FILL_WRITE_BYTES: usize = 4096;

/// Where and how a file is made.
#[derive(Clone, Copy)]
pub(super) struct SegmentSpec<'a> {
    pub(super) dir: &'a Path,
    pub(super) number: u64,
    /// Whether it is on the disk before it counts.
    pub(super) sync: bool,
}

/// One file of the log. It has all its bytes from its first moment on, so that a sync of what is
/// written into it changes nothing else on the disk.
#[derive(Debug)]
pub(super) struct Segment {
    pub(super) path: PathBuf,
    pub(super) sectors: u32,
}

/// The files of a log.
pub(super) struct SegmentFiles {
    /// With their numbers.
    pub(super) segments: Vec<(u64, Segment)>,
    /// Those that were being made when a process ended.
    pub(super) temp_files: Vec<PathBuf>,
}

impl Segment {
    /// Makes one of `sectors` sectors, full of zeros.
    pub(super) fn create_zeroed(spec: SegmentSpec<'_>, sectors: u32) -> io::Result<Self> {
        Self::create(spec, sectors, |file| {
            let zeros = [0; ZERO_FILL_WRITE_BYTES];
            let end = u64::from(sectors) * SECTOR_BYTES as u64;
            let mut offset = 0;
            while offset < end {
                let len = (end - offset).min(ZERO_FILL_WRITE_BYTES as u64);
                file.write_all_at(&zeros[..len as usize], offset)?;
                offset += len;
                if spec.sync && offset.is_multiple_of(ZERO_FILL_SYNC_BYTES as u64) {
                    file.sync_data()?;
                }
            }
            Ok(())
        })
    }

    /// Makes one that holds `content` and nothing else: whole sectors.
    pub(super) fn create_with_content(spec: SegmentSpec<'_>, content: &[u8]) -> io::Result<Self> {
        let sectors = (content.len() / SECTOR_BYTES) as u32;
        Self::create(spec, sectors, |file| file.write_all_at(content, 0))
    }

    /// It has its name only when it is on the disk as a whole.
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
                // So that a full disk has its room back. What can't be removed, the next start
                // removes, or takes for a spare.
                let _ = fs::remove_file(&temp_path);
                let _ = fs::remove_file(&path);
                Err(error)
            }
        }
    }

    /// What lies in `dir`.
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

    /// To be written, past the page cache where that is possible. Memory and places of what is
    /// written are aligned to sectors.
    pub(super) fn open_for_writing(&self) -> io::Result<File> {
        let open = |flags: rustix::fs::OFlags| {
            let flags = flags.bits() as i32;
            let mut options = File::options();
            options
                .read(true)
                .write(true)
                .custom_flags(flags)
                .open(&self.path)
        };
        if let Ok(file) = open(rustix::fs::OFlags::DIRECT)
            && file
                .read_exact_at(AlignedBuffer::new(SECTOR_BYTES).as_mut_slice(), 0)
                .is_ok()
        {
            return Ok(file);
        }
        open(rustix::fs::OFlags::empty())
    }

    /// For a message: its name.
    pub(super) fn name(&self) -> String {
        self.path
            .file_name()
            .unwrap_or_default()
            .to_string_lossy()
            .into_owned()
    }
}

/// Memory that begins where a sector might.
#[derive(Default)]
pub(super) struct AlignedBuffer {
    memory: Vec<u8>,
    size: usize,
}

impl AlignedBuffer {
    pub(super) fn new(size: usize) -> Self {
        Self {
            memory: vec![0; size + SECTOR_BYTES],
            size,
        }
    }

    /// All of it.
    pub(super) fn as_mut_slice(&mut self) -> &mut [u8] {
        let start = self
            .memory
            .as_ptr()
            .align_offset(SECTOR_BYTES)
            .min(SECTOR_BYTES);
        let end = (start + self.size).min(self.memory.len());
        &mut self.memory[start..end]
    }

    pub(super) fn size(&self) -> usize {
        self.size
    }
}

fn file_number(path: &Path) -> Option<u64> {
    path.file_stem()?.to_str()?.parse().ok()
}
