//! Checks RocksDB's MANIFEST before RocksDB opens it, to distinguish a torn write from damage.
//!
//! **This module parses a private file format of RocksDB, so each RocksDB upgrade has to recheck
//! it.** Compare it with `db/log_format.h`, `db/log_writer.cc` and `db/version_edit.cc` of the new
//! version, and run this module's tests.
//!
//! The MANIFEST lists the database's table files as a sequence of *edits*, each stored in one or
//! more checksummed records. RocksDB syncs each *batch* of edits before it writes the next. The
//! state uses no write-ahead log, so this is the only such file to check. RocksDB's own recovery is
//! inadequate in two cases:
//!
//! - It takes a record whose length reaches beyond the end of the file for one that a crash
//!   truncated, and silently drops it and all later records. One flipped bit in a length or a type
//!   is enough for that, and the dropped edits may be the only reference to a table. This module
//!   reports damage if a valid record follows, or if the record itself is valid apart from its
//!   header (faults 32 and 33).
//! - It rejects a batch whose end reached the disk but whose start did not, although a power
//!   failure can cause this (fault 31). This module recognizes such a *torn* batch: no later batch
//!   follows it, and its *holes* are whole sectors of zeros, which a flipped bit cannot produce.
//!   Nothing depended on that batch, so the file is truncated where the first invalid record
//!   starts.
//!
//! An atomic flush is one batch with an edit for each column family, so valid records of the same
//! batch can follow a hole. They are recognized because each counts the edits that remain
//! ([`version_edit::remaining_in_group`]).
//!
//! Limitations:
//! - Compactions that finish together may share a sync without such a count. A hole in their batch
//!   is reported as damage.
//! - A hole could also cover the end of the previous batch, if the disk lost a sector that was
//!   synced. That is not detected here. The state is then older than the start of the log, or
//!   refers to deleted tables, and opening the store detects both.

#[cfg(test)]
mod tests;
mod version_edit;

use std::fs;
use std::io::{self, Read, Seek, SeekFrom};
use std::ops::Range;
use std::path::Path;

use crate::codec;

/// The MANIFEST consists of blocks of this size. A record never crosses a block boundary; a longer
/// edit is split into fragments.
const BLOCK_BYTES: usize = 32 * 1024;
/// A record's header consists of a checksum (4 bytes), a length (2) and a type (1).
const HEADER_BYTES: usize = 7;

/// The unit that a disk is assumed to write atomically.
const SECTOR_BYTES: usize = 512;

/// The most bytes that can follow the valid records after a crash. One batch and the space that
/// RocksDB preallocates are much smaller, so a longer remainder is damage.
const END_BYTES_MAX: usize = 16 * 1024 * 1024;

/// Checks the MANIFEST of the RocksDB database in `dir`, if there is one, and truncates a torn last
/// batch. A damaged file is left unchanged.
///
/// # Errors
///
/// `InvalidData` if `CURRENT` is invalid, or the MANIFEST that it names is damaged or missing.
pub(crate) fn check_and_repair(dir: &Path) -> io::Result<()> {
    let Some((name, offset)) = find_torn_batch(dir)? else {
        return Ok(());
    };
    let file = fs::OpenOptions::new().write(true).open(dir.join(&name))?;
    let length = file.metadata()?.len();
    file.set_len(offset)?;
    file.sync_all()?;
    tracing::warn!(
        name,
        bytes = length - offset,
        "discarding an incomplete last write left by a power failure; nothing depended on it"
    );
    Ok(())
}

/// Like [`check_and_repair`], but leaves the database unchanged. If it needs the repair, this
/// returns a temporary directory with the repaired MANIFEST and links to the other files.
pub(crate) fn repaired_copy(dir: &Path) -> io::Result<Option<tempfile::TempDir>> {
    let Some((name, offset)) = find_torn_batch(dir)? else {
        return Ok(None);
    };
    let entries: Vec<fs::DirEntry> =
        fs::read_dir(dir.canonicalize()?)?.collect::<io::Result<_>>()?;
    // In a container, the data volume may be the only writable place.
    let copy = tempfile::tempdir().or_else(|_| tempfile::tempdir_in(dir))?;
    for entry in entries {
        let target = copy.path().join(entry.file_name());
        if entry.file_name() == name.as_str() {
            let mut valid = fs::File::open(entry.path())?.take(offset);
            io::copy(&mut valid, &mut fs::File::create(target)?)?;
        } else {
            std::os::unix::fs::symlink(entry.path(), target)?;
        }
    }
    Ok(Some(copy))
}

/// Returns the name of the MANIFEST and the offset of its last batch, if that batch is torn.
fn find_torn_batch(dir: &Path) -> io::Result<Option<(String, u64)>> {
    let name = match fs::read_to_string(dir.join("CURRENT")) {
        Ok(text) => text,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) if error.kind() == io::ErrorKind::InvalidData => {
            return Err(codec::invalid_data("CURRENT is not valid UTF-8"));
        }
        Err(error) => return Err(error),
    };
    let name = name
        .strip_suffix('\n')
        .filter(|name| is_numbered(name.strip_prefix("MANIFEST-")))
        .ok_or_else(|| codec::invalid_data(format!("CURRENT has invalid content {name:?}")))?;
    let manifest = match fs::File::open(dir.join(name)) {
        Ok(manifest) => manifest,
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            return Err(codec::invalid_data(format!("{name} is missing")));
        }
        Err(error) => return Err(error),
    };
    match classify_file(manifest)? {
        ManifestEnd::Normal => Ok(None),
        ManifestEnd::TornBatch(offset) => Ok(Some((name.to_owned(), offset as u64))),
        ManifestEnd::Damaged(offset) => Err(codec::invalid_data(format!(
            "{name} is damaged at byte {offset}, before its last record"
        ))),
    }
}

fn is_numbered(number: Option<&str>) -> bool {
    number.is_some_and(|number| {
        !number.is_empty() && number.bytes().all(|digit| digit.is_ascii_digit())
    })
}

/// What follows the valid records at the start of a MANIFEST.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ManifestEnd {
    /// At most zeros or one invalid last record follow. RocksDB handles these cases by itself.
    Normal,
    /// The last batch was written only in part. The file must be truncated at this offset.
    TornBatch(usize),
    /// The record at this offset is damaged.
    Damaged(usize),
}

/// Classifies the end of a MANIFEST without loading the whole file, which earlier releases let grow
/// to 1 GiB.
fn classify_file(mut file: impl Read + Seek) -> io::Result<ManifestEnd> {
    let mut buffer = Vec::with_capacity(BLOCK_BYTES);
    let mut valid_blocks: usize = 0;
    loop {
        buffer.clear();
        file.by_ref()
            .take(BLOCK_BYTES as u64)
            .read_to_end(&mut buffer)?;
        if valid_prefix(&buffer).end < BLOCK_BYTES {
            break;
        }
        valid_blocks += 1;
    }
    // The classification depends on the last valid record, which may be in the previous block.
    let start = valid_blocks.saturating_sub(1) * BLOCK_BYTES;
    buffer.clear();
    file.seek(SeekFrom::Start(start as u64))?;
    file.take(END_BYTES_MAX as u64).read_to_end(&mut buffer)?;
    if buffer.len() == END_BYTES_MAX {
        return Ok(ManifestEnd::Damaged(start + valid_prefix(&buffer).end));
    }
    Ok(match classify_blocks(&buffer) {
        ManifestEnd::Normal => ManifestEnd::Normal,
        ManifestEnd::TornBatch(offset) => ManifestEnd::TornBatch(start + offset),
        ManifestEnd::Damaged(offset) => ManifestEnd::Damaged(start + offset),
    })
}

/// The consecutive valid records at the start of some blocks.
#[derive(Default)]
struct ValidPrefix {
    /// The offset at which the next record would start.
    end: usize,
    /// Whether the last record is a non-final fragment of a RocksDB version edit.
    within_edit: bool,
    last_payload: Range<usize>,
}

fn valid_prefix(blocks: &[u8]) -> ValidPrefix {
    let mut prefix = ValidPrefix::default();
    while let Some(end) = valid_record_end(blocks, prefix.end) {
        prefix = ValidPrefix {
            end: skip_trailer(end),
            within_edit: matches!(record_type(blocks, prefix.end), FIRST | MIDDLE),
            last_payload: prefix.end + HEADER_BYTES..end,
        };
    }
    prefix
}

/// Classifies the last blocks of a MANIFEST. Offsets in the result are relative to the first block.
fn classify_blocks(manifest: &[u8]) -> ManifestEnd {
    let ValidPrefix {
        end: offset,
        within_edit,
        last_payload,
    } = valid_prefix(manifest);
    let rest = manifest.get(offset..).unwrap_or_default();
    if rest.iter().all(|byte| *byte == 0) {
        // The rest is unused, preallocated space. RocksDB rejects that only where it expects the
        // next fragment of an edit.
        return if within_edit && !rest.is_empty() {
            ManifestEnd::TornBatch(offset)
        } else {
            ManifestEnd::Normal
        };
    }
    let remaining = manifest
        .get(last_payload)
        .and_then(version_edit::remaining_in_group);
    if is_torn_batch(manifest, offset, remaining.filter(|count| *count > 0)) {
        return ManifestEnd::TornBatch(offset);
    }
    if rest.len() < HEADER_BYTES {
        return ManifestEnd::Normal;
    }
    let next_block = (offset / BLOCK_BYTES + 1) * BLOCK_BYTES;
    let has_valid_record = is_valid_except_for_header(manifest, offset)
        || valid_record_end(manifest, next_block).is_some()
        || (offset + 1..manifest.len()).any(|start| valid_record_end(manifest, start).is_some());
    if has_valid_record {
        ManifestEnd::Damaged(offset)
    } else {
        ManifestEnd::Normal
    }
}

/// Whether the bytes from `offset` to the end are a single batch with holes: either one fragmented
/// edit, or the edits of one atomic flush.
///
/// `remaining` is the number of edits of an atomic flush that must still follow the last valid
/// record, if any.
fn is_torn_batch(manifest: &[u8], offset: usize, mut remaining: Option<u64>) -> bool {
    let mut holes = 0;
    // True after a hole, which may have contained the first fragment of the edit that continues
    // next.
    let mut may_lack_first = false;
    let mut fragments: Option<Vec<u8>> = None;
    let mut position = offset;
    while position < manifest.len() {
        let Some(end_of_record) = valid_record_end(manifest, position) else {
            let end = ((position / BLOCK_BYTES + 1) * BLOCK_BYTES).min(manifest.len());
            let next_valid = (position + 1..end)
                .find(|candidate| valid_record_end(manifest, *candidate).is_some());
            let next = next_valid.unwrap_or(end);
            if has_zeroed_sector(manifest, position, next) {
                holes += 1;
            } else if next < manifest.len() || holes == 0 {
                // Invalid bytes without a hole are accepted only at the end of the file, and only
                // after an earlier hole.
                return false;
            }
            if fragments.take().is_some() && remaining.is_none_or(|count| count == 0) {
                return false;
            }
            may_lack_first = true;
            position = next;
            continue;
        };
        let payload = manifest
            .get(position + HEADER_BYTES..end_of_record)
            .unwrap_or_default();
        let edit_bytes = match (record_type(manifest, position), fragments.take()) {
            (FIRST, None) => {
                fragments = Some(payload.to_vec());
                None
            }
            (MIDDLE, Some(prefix)) => {
                fragments = Some([&prefix, payload].concat());
                None
            }
            (LAST, Some(prefix)) => Some([&prefix, payload].concat()),
            (MIDDLE | LAST, None) if may_lack_first && position.is_multiple_of(BLOCK_BYTES) => None,
            (MIDDLE | LAST, None) | (_, Some(_)) => return false,
            _ => Some(payload.to_vec()),
        };
        if let Some(edit_bytes) = edit_bytes {
            // An edit that does not continue the countdown belongs to a later batch, which proves
            // that this one was synced.
            match version_edit::remaining_in_group(&edit_bytes) {
                Some(count) if remaining.is_none_or(|previous| count < previous) => {
                    remaining = Some(count);
                }
                _ => return false,
            }
        }
        may_lack_first = may_lack_first && record_type(manifest, position) == MIDDLE;
        position = skip_trailer(end_of_record);
    }
    // An unfinished edit at the end may belong to a later batch, unless this batch still expects
    // edits.
    holes > 0 && (fragments.is_none() || remaining.is_some_and(|count| count > 0))
}

/// Whether a sector between `start` and `end` contains only zeros. The first sector is checked from
/// `start` on. A partial last sector is checked only if the file ends there.
fn has_zeroed_sector(manifest: &[u8], start: usize, end: usize) -> bool {
    let mut offset = start;
    while offset < end {
        let next = (offset / SECTOR_BYTES + 1) * SECTOR_BYTES;
        if next > end && end < manifest.len() {
            return false;
        }
        let sector = manifest.get(offset..next.min(end)).unwrap_or_default();
        // A run of zeros that is shorter than a header can occur in valid data.
        if sector.len() >= HEADER_BYTES && sector.iter().all(|byte| *byte == 0) {
            return true;
        }
        offset = next;
    }
    false
}

/// The record types of the fragments of an edit that spans several blocks.
const FIRST: u8 = 2;
const MIDDLE: u8 = 3;
const LAST: u8 = 4;

/// Returns the type of the record at `offset`, which the caller has validated.
fn record_type(manifest: &[u8], offset: usize) -> u8 {
    manifest
        .get(offset + HEADER_BYTES - 1)
        .copied()
        .unwrap_or_default()
}

/// Skips the padding at the end of a block if it is too short for a header.
fn skip_trailer(offset: usize) -> usize {
    let remaining = BLOCK_BYTES - offset % BLOCK_BYTES;
    if remaining < HEADER_BYTES {
        offset + remaining
    } else {
        offset
    }
}

/// Returns the end of the record at `offset`, or `None` if no complete record with a valid checksum
/// starts there.
fn valid_record_end(manifest: &[u8], offset: usize) -> Option<usize> {
    let header: &[u8; HEADER_BYTES] = manifest.get(offset..)?.first_chunk()?;
    let [a, b, c, d, low, high, kind] = *header;
    // These are the types that RocksDB writes when it does not recycle log files.
    if !matches!(kind, 1..=4 | 9 | 10 | 130) {
        return None;
    }
    let end = offset + HEADER_BYTES + usize::from(u16::from_le_bytes([low, high]));
    if end > (offset / BLOCK_BYTES + 1) * BLOCK_BYTES {
        return None;
    }
    let checksum = crc32c::crc32c(manifest.get(offset + HEADER_BYTES - 1..end)?);
    (u32::from_le_bytes([a, b, c, d]) == mask_checksum(checksum)).then_some(end)
}

/// Whether the checksum of the record at `offset` matches for some length and type. If so, the
/// record is complete and only its header is damaged.
fn is_valid_except_for_header(manifest: &[u8], offset: usize) -> bool {
    let Some(&[a, b, c, d, ..]) = manifest
        .get(offset..)
        .and_then(<[u8]>::first_chunk::<HEADER_BYTES>)
    else {
        return false;
    };
    let expected = u32::from_le_bytes([a, b, c, d]);
    let end = manifest.len().min((offset / BLOCK_BYTES + 1) * BLOCK_BYTES);
    let payload = manifest.get(offset + HEADER_BYTES..end).unwrap_or_default();
    (1..=4).any(|kind| {
        let mut checksum = crc32c::crc32c(&[kind]);
        mask_checksum(checksum) == expected
            || payload.iter().any(|byte| {
                checksum = crc32c::crc32c_append(checksum, &[*byte]);
                mask_checksum(checksum) == expected
            })
    })
}

/// Masks a CRC as RocksDB does, because a plain CRC of data that contains CRCs is weak.
fn mask_checksum(checksum: u32) -> u32 {
    checksum.rotate_right(15).wrapping_add(0xa282_ead8)
}
