//! The log's file format: preallocated files that are reused, and in which a torn write can be
//! distinguished from damage.
//!
//! # Format
//!
//! A *segment* is a file of a fixed size, 16 MiB by default. It is filled with zeros when it is
//! created, so a later sync changes no file system metadata. File names carry no order; only the
//! contents do.
//!
//! Each call of [`LogEngine::write`](super::LogEngine::write) is one *atomic write*, or just
//! *write*: consecutive 512-byte sectors in one segment, stored with one `pwrite` and one
//! `fdatasync`. Writes are numbered from 1 without gaps, across segments and restarts. Error
//! messages call a write a *group*. All integers are little-endian:
//!
//! ```text
//! segment:  write | write | ... | zeros, or obsolete sectors from an earlier use
//! sector:   CRC-32C (4) | attempt (4) | write number (8) | index (4) | sector count (4) | payload (488)
//! payloads: oldest live write (8) | record | record | ... | zeros
//! record:   put a frame, remove a range of frames, or set a named value
//! ```
//!
//! Records are never updated in place: truncations and purges are records too. A write that does
//! not fit starts the next segment, and one that is larger than a segment gets a file of its own.
//!
//! # Reuse
//!
//! The first write of a segment repeats all named values, so an old segment is needed only for its
//! frames. Each write names the oldest write that is still *live*. Once it is synced, the segments
//! before that one become *spares* and are later overwritten from their start.
//!
//! # Recovery
//!
//! A write starts only after the previous one is synced, so a crash can tear only the last write. A
//! disk is assumed to write each sector atomically, so a crash never causes a wrong checksum.
//! [`SegmentLog::open`] therefore reads every sector of every file and applies these rules:
//!
//! 1. A sector that is neither all zeros nor has a valid checksum is damage, wherever it is.
//! 2. All writes from the oldest live one to the last complete one must be present.
//! 3. Part of the next write may exist, directly after the last write or at the start of a spare.
//!    That is a torn write, which was never acknowledged and is ignored. Sectors of a later write,
//!    or in another position, are damage.
//! 4. Each file must have a plausible length, and the log must reach the segment that the `ACTIVE`
//!    file names.
//!
//! It then replays the live records to build the in-memory index. Finally it rewrites and syncs the
//! last write, which after a failed sync may exist only in the page cache.
//!
//! Lock order: the appender, then either the index or the segment pool. See ADR 0007 for the
//! reasons and the crash cases.

mod active;
mod atomic_write;
mod engine;
mod index;
mod pool;
mod read_only;
mod reader;
mod record;
mod recovery;
mod scrub;
mod sector;
mod segment;
#[cfg(test)]
mod tests;
#[cfg(feature = "tamper")]
mod torn_write;

pub(crate) use engine::SegmentLog;
pub(crate) use read_only::ReadOnlyLog;
pub(crate) use scrub::verify_sectors;
#[cfg(feature = "tamper")]
pub(crate) use torn_write::inject_torn_write;
