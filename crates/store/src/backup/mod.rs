//! Backups: the whole state at one applied index, as rows and bodies in a file that knows nothing of
//! RocksDB. How it lies there stands in `proto/trellis/backup.proto`; why it does so, in
//! docs/adr/0011.

mod compose;
mod error;
mod load;
mod reader;
mod restore;
mod writer;

pub use compose::compose_backup;
pub use error::BackupError;
pub use load::load_backup;
pub use reader::{BackupReader, find_trailer};
pub use restore::{NewNode, RestoreError, RestoreSummary, contains_node, restore};
pub(crate) use writer::BackupWriter;

use trellis_types::limits::BODY_BYTES_MAX;

/// How a backup's head, blocks and end are laid out. A reader knows all older ones.
pub(crate) const LAYOUT_VERSION: u32 = 1;

/// Begins a skippable frame of zstd: one of sixteen numbers for it.
const SKIPPABLE_FRAME_MAGIC: [u8; 4] = 0x184D_2A50_u32.to_le_bytes();

/// Begins what our skippable frames hold.
const MARKER_PREFIX: &[u8] = b"TRELLIS";

/// Bytes of a skippable frame at most: names, ids and numbers.
const MARKER_BYTES_MAX: u32 = 64 * 1024;

/// Bytes that a block holds, folded or not: the largest body, its row and those that came before them.
const BLOCK_BYTES_MAX: u32 = 2 * BODY_BYTES_MAX;

/// Bytes that make a block full.
const BLOCK_BYTES: usize = 1024 * 1024;
