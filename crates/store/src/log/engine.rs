//! The interface between the Raft log and its storage format.

use std::io;
use std::ops::Range;

use bytes::Bytes;

/// Durable storage for *frames*, which are encoded entries, and for small named values. It knows
/// nothing about Raft.
///
/// Frames have consecutive indexes. They are added only at the end, and removed only from either
/// end.
pub trait LogEngine: Send + Sync + 'static {
    /// Performs `ops` in order and atomically: after a crash, either all or none have taken effect.
    /// They are synced when this returns.
    ///
    /// # Errors
    ///
    /// An I/O error, or an operation that would leave a gap or overwrite a frame. The caller must
    /// not retry.
    fn write(&self, ops: &[LogOp<'_>]) -> io::Result<()>;

    /// Returns the stored frames in `range` with their indexes, in order and without gaps. It stops
    /// once their size has reached `bytes_max`, but returns at least one frame if any is in the
    /// range.
    ///
    /// # Errors
    ///
    /// `InvalidData` if a sector is damaged.
    fn read(&self, range: Range<u64>, bytes_max: usize) -> io::Result<Vec<(u64, Bytes)>>;

    /// Returns the latest value that [`LogOp::SetValue`] stored under `name`.
    fn named_value(&self, name: &str) -> io::Result<Option<Bytes>>;

    /// Returns preallocated space to the file system. This is for a disk that is low on space.
    fn reclaim(&self) -> io::Result<()>;

    /// Returns an error if background work, such as creating a spare segment, has failed.
    fn check_health(&self) -> io::Result<()>;

    /// Returns `InvalidData` if a file that the next start needs is missing.
    fn check_files(&self) -> io::Result<()> {
        Ok(())
    }
}

/// One operation of an atomic write to the log.
#[derive(Clone, Debug)]
pub enum LogOp<'a> {
    /// Appends a frame.
    Put { index: u64, frame: &'a [u8] },
    /// Removes the frames in `range`, which must not lie strictly inside the log.
    Remove { range: Range<u64> },
    /// Stores a small value under a name, replacing the previous value.
    SetValue { name: &'static str, value: Vec<u8> },
}
