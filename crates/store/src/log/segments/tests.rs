//! Tests of the segment format under crashes and disk faults.
//!
//! The tests copy the log's files into a [`DiskImage`], revert or damage sectors in it, and open
//! the result as a new log.

mod crashes;
mod damage;
mod model;
mod operations;
mod stress;

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use super::super::engine::{LogEngine, LogOp};
use super::engine::SegmentLog;
use super::sector::{SECTOR_BYTES, SectorHeader};
use crate::options::LogOptions;

/// A temporary log directory whose segments have eight sectors.
struct LogDir {
    dir: tempfile::TempDir,
    options: LogOptions,
}

/// The frames and named values of a log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct LogContents {
    frames: BTreeMap<u64, Vec<u8>>,
    named_values: BTreeMap<String, Vec<u8>>,
}

/// The contents of a log's files, by file name.
type DiskImage = BTreeMap<PathBuf, Vec<u8>>;

const NAMES: [&str; 2] = ["vote", "purged"];

const SEGMENT_SECTORS: usize = 8;

impl LogDir {
    fn new() -> Self {
        Self {
            dir: tempfile::tempdir().unwrap(),
            options: LogOptions {
                segment_bytes: SEGMENT_SECTORS * SECTOR_BYTES,
                ..LogOptions::default()
            },
        }
    }

    /// Disables syncs for speed. The tests simulate power failures by editing disk images instead.
    fn without_syncs(mut self) -> Self {
        self.options.sync = false;
        self
    }

    fn path(&self) -> &Path {
        self.dir.path()
    }

    fn open(&self) -> SegmentLog {
        self.try_open().unwrap()
    }

    fn try_open(&self) -> io::Result<SegmentLog> {
        SegmentLog::open(self.path(), &self.options)
    }

    /// Returns the log's files as a killed process leaves them, but without `ACTIVE`, like the log
    /// of an earlier release.
    fn segment_files(&self) -> DiskImage {
        let mut image = self.all_files();
        image.remove(Path::new(super::active::FILE_NAME));
        image
    }

    fn all_files(&self) -> DiskImage {
        // The pool's thread may create or delete a file during the read, so retry on errors.
        for _ in 0..1000 {
            let files: io::Result<DiskImage> = fs::read_dir(self.path())
                .unwrap()
                .map(|item| item.and_then(|entry| Ok((entry.path(), fs::read(entry.path())?))))
                .collect();
            if let Ok(files) = files {
                return files
                    .into_iter()
                    .map(|(path, bytes)| (path.file_name().unwrap().into(), bytes))
                    .collect();
            }
        }
        panic!("the files in {} keep changing", self.path().display());
    }

    fn from_image(image: &DiskImage) -> Self {
        let dir = Self::new();
        for (name, bytes) in image {
            fs::write(dir.path().join(name), bytes).unwrap();
        }
        dir
    }

    /// Opens the log, reads its contents, and closes it again.
    fn contents(&self) -> LogContents {
        read_contents(&self.open())
    }
}

fn read_contents(log: &SegmentLog) -> LogContents {
    let frames = log.read(0..u64::MAX, usize::MAX).unwrap();
    let names = NAMES.into_iter().filter_map(|name| {
        let value = log.named_value(name).unwrap()?;
        Some((name.to_owned(), value.to_vec()))
    });
    LogContents {
        frames: frames
            .into_iter()
            .map(|(index, frame)| (index, frame.to_vec()))
            .collect(),
        named_values: names.collect(),
    }
}

fn put(log: &SegmentLog, index: u64, frame: &[u8]) {
    log.write(&[LogOp::Put { index, frame }]).unwrap();
}

fn remove(log: &SegmentLog, start: u64, end: u64) {
    log.write(&[LogOp::Remove { range: start..end }]).unwrap();
}

fn set_value(log: &SegmentLog, name: &'static str, value: &[u8]) {
    let value = value.to_vec();
    log.write(&[LogOp::SetValue { name, value }]).unwrap();
}

/// Returns the sectors in which `after` differs from `before`. A file that is new counts as all
/// zeros in `before`.
fn changed_sectors(before: &DiskImage, after: &DiskImage) -> Vec<(PathBuf, usize)> {
    let mut sectors = Vec::new();
    for (path, bytes) in after {
        for (sector, content) in bytes.chunks(SECTOR_BYTES).enumerate() {
            if content != old_sector(before, path, sector) {
                sectors.push((path.clone(), sector));
            }
        }
    }
    sectors
}

fn old_sector<'a>(before: &'a DiskImage, path: &Path, sector: usize) -> &'a [u8] {
    let bytes = before.get(path).map(Vec::as_slice);
    let content =
        bytes.and_then(|file| file.get(sector * SECTOR_BYTES..(sector + 1) * SECTOR_BYTES));
    content.unwrap_or(&[0; SECTOR_BYTES])
}

/// Returns `after` with the old contents in `sectors`, as if the disk had not written those.
fn revert_sectors(
    before: &DiskImage,
    after: &DiskImage,
    sectors: &[(PathBuf, usize)],
) -> DiskImage {
    let mut image = after.clone();
    for (path, sector) in sectors {
        let bytes = image.get_mut(path).unwrap();
        bytes[sector * SECTOR_BYTES..(sector + 1) * SECTOR_BYTES]
            .copy_from_slice(old_sector(before, path, *sector));
    }
    image
}

/// Returns the file, position and header of every sector that is not all zeros.
fn sector_headers(image: &DiskImage) -> Vec<(PathBuf, usize, SectorHeader)> {
    let mut result = Vec::new();
    for (path, bytes) in image {
        for (position, sector) in bytes.as_chunks::<SECTOR_BYTES>().0.iter().enumerate() {
            if let Some(header) = SectorHeader::read(sector).unwrap() {
                result.push((path.clone(), position, header));
            }
        }
    }
    result
}

fn is_rejected(image: &DiskImage) -> bool {
    match LogDir::from_image(image).without_syncs().try_open() {
        Ok(_) => false,
        Err(error) => {
            assert_eq!(error.kind(), io::ErrorKind::InvalidData, "{error}");
            true
        }
    }
}
