//! Reads the log without changing its files.

use std::io;
use std::ops::Range;
use std::path::Path;

use bytes::Bytes;
use parking_lot::RwLock;

use super::super::engine::{LogEngine, LogOp};
use super::engine::{build_index, find_log, read_frames};
use super::index::FrameIndex;
use super::segment::Segment;
use crate::options::LogOptions;

/// A [`LogEngine`] that has the content that a start would find, and rejects writes.
pub(crate) struct ReadOnlyLog {
    index: RwLock<FrameIndex>,
}

impl ReadOnlyLog {
    /// Verifies and opens the log in `dir`. The error is `InvalidData` if the log is damaged.
    pub(crate) fn open(dir: &Path, options: &LogOptions) -> io::Result<Self> {
        let layout = find_log(dir, Segment::list(dir)?.segments, options)?;
        Ok(Self {
            index: RwLock::new(build_index(&layout)?),
        })
    }
}

impl LogEngine for ReadOnlyLog {
    fn write(&self, _: &[LogOp<'_>]) -> io::Result<()> {
        Err(io::Error::other("the log is open only for reading"))
    }

    fn read(&self, range: Range<u64>, bytes_max: usize) -> io::Result<Vec<(u64, Bytes)>> {
        read_frames(&self.index, range, bytes_max)
    }

    fn named_value(&self, name: &str) -> io::Result<Option<Bytes>> {
        Ok(self.index.read().named_values().get(name).cloned())
    }

    fn reclaim(&self) -> io::Result<()> {
        self.write(&[])
    }

    fn check_health(&self) -> io::Result<()> {
        Ok(())
    }
}
