//! Writes, reads and restores backups. A backup has all rows and bodies of the state at one applied
//! index, and its unresolved failed jobs, in a format that is independent of RocksDB.
//!
//! The file consists of a header, *blocks* of rows, and a trailer. Each block is a zstd frame,
//! preceded by a *marker* with its number, length and checksum. The header and the trailer are
//! markers too. Markers are skippable frames, so any zstd decoder can extract the rows. A file
//! without the trailer is incomplete.
//!
//! See `proto/trellis/backup.proto` and ADR 0011.

mod compose;
mod error;
mod load;
mod reader;
mod restore;
mod writer;

pub use compose::compose_backup;
pub use error::BackupError;
pub use load::load_backup;
pub use reader::{BackupLineage, BackupReader, find_trailer};
pub use restore::{NewNode, RestoreError, RestoreSummary, contains_node, restore};
pub(crate) use writer::BackupWriter;

use trellis_types::limits::BODY_BYTES_MAX;

/// The version of the file format. A reader accepts this version and older ones.
pub(crate) const LAYOUT_VERSION: u32 = 1;

/// The first of the sixteen magic numbers that zstd reserves for skippable frames.
const SKIPPABLE_FRAME_MAGIC: [u8; 4] = 0x184D_2A50_u32.to_le_bytes();

/// The first bytes inside a marker, which distinguish it from other skippable frames.
const MARKER_PREFIX: &[u8] = b"TRELLIS";

/// The maximum size of a marker, which contains only names, IDs and counters.
const MARKER_BYTES_MAX: u32 = 64 * 1024;

/// The maximum size of a block, compressed or not. It allows for the largest body being added to an
/// almost full block.
const BLOCK_BYTES_MAX: u32 = 2 * BODY_BYTES_MAX;

/// The uncompressed size at which the writer closes a block.
const BLOCK_BYTES: usize = 1024 * 1024;
