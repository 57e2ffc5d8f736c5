//! Whether the manifest of a RocksDB instance ends where it was cut off, or where it was damaged.
//! (Its write-ahead logs are empty: the state is written without.)
//!
//! RocksDB takes a record whose length reaches beyond the end of the file for one that a crash cut
//! off, and drops it with all that follows; one damaged bit of a length is enough for that, and so
//! is one of a type ("a record of a recycled file" ends a journal, too). What is dropped may be the
//! word that a table exists. So the manifest is read here first, strictly: behind a record that was
//! cut off there is nothing, and it itself is nowhere whole (faults 32, 33).
//!
//! A power cut leaves more than cut-off ends: a disk writes the pages of a batch in an order of its
//! own, so of a batch that was never synced the end may be there and the beginning not, and RocksDB
//! refuses that as damage (fault 31). It can be told from damage: each batch is synced before the
//! next one is written, so only the last batch can be so, and no later one begins behind it; and
//! what was not written is zero by whole sectors, which no flipped bit makes of it. Such a batch
//! was never relied upon, and is cut off here.
//!
//! A flush is a batch of one record for each family, so what follows a hole may be whole records of
//! the same batch; they say so ([`edit::following`]), counting down. (Compactions that end at one
//! moment may share a sync and don't say so; a hole in these is taken for damage.) That the hole holds nothing of
//! the batch before as well can't be seen. If it did, a disk would have lost a whole sector that was
//! synced; then the state is older than the log begins, or tables that it names are gone, and
//! either is found when they are opened.

#[cfg(test)]
mod tests;
mod version_edit;

use std::fs;
use std::io;
use std::path::Path;

use crate::codec;

/// A record never lies in two of these.
const BLOCK_BYTES: usize = 32 * 1024;
/// Checksum, length, type.
const HEADER_BYTES: usize = 7;

/// A disk writes this as a whole or not at all.
const SECTOR_BYTES: usize = 512;

/// Looks at the manifest of the RocksDB instance in `dir`; fine if there is none. Its last batch is
/// cut off if a power cut left it with holes; nothing else is changed, and nothing at all if there
/// is damage.
///
/// # Errors
///
/// `InvalidData` if it is damaged, or is not there although `CURRENT` names it; else what the disk
/// said.
pub(crate) fn check_and_repair(dir: &Path) -> io::Result<()> {
    let name = match fs::read_to_string(dir.join("CURRENT")) {
        Ok(text) => text,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        Err(error) if error.kind() == io::ErrorKind::InvalidData => {
            return Err(codec::invalid_data("CURRENT is not valid UTF-8"));
        }
        Err(error) => return Err(error),
    };
    let name = name
        .strip_suffix('\n')
        .filter(|name| is_numbered(name.strip_prefix("MANIFEST-")))
        .ok_or_else(|| codec::invalid_data(format!("CURRENT has invalid content {name:?}")))?;
    let manifest = match fs::read(dir.join(name)) {
        Ok(manifest) => manifest,
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            return Err(codec::invalid_data(format!("{name} is missing")));
        }
        Err(error) => return Err(error),
    };
    match classify_end(&manifest) {
        ManifestEnd::Normal => Ok(()),
        ManifestEnd::TornBatch(offset) => {
            let file = fs::OpenOptions::new().write(true).open(dir.join(name))?;
            file.set_len(offset as u64)?;
            file.sync_all()?;
            tracing::warn!(
                name,
                bytes = manifest.len() - offset,
                "discarding an incomplete last write left by a power failure; nothing depended on it"
            );
            Ok(())
        }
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

/// How a journal ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ManifestEnd {
    /// With a whole record, or with one that was cut off: RocksDB finds the end.
    Normal,
    /// With a batch of which the disk wrote some pages and others not. Here it is to be cut off.
    TornBatch(usize),
    /// Here is something else.
    Damaged(usize),
}

fn classify_end(manifest: &[u8]) -> ManifestEnd {
    let mut offset = 0;
    let mut within_edit = false;
    let mut last_payload = 0..0;
    loop {
        offset = skip_trailer(offset);
        match valid_record_end(manifest, offset) {
            Some(end) => {
                within_edit = matches!(record_type(manifest, offset), FIRST | MIDDLE);
                last_payload = offset + HEADER_BYTES..end;
                offset = end;
            }
            None => break,
        }
    }
    let rest = manifest.get(offset..).unwrap_or_default();
    if rest.iter().all(|byte| *byte == 0) {
        // Room that was taken and not used; RocksDB takes it for damage where a batch should go on.
        return match within_edit && !rest.is_empty() {
            true => ManifestEnd::TornBatch(offset),
            false => ManifestEnd::Normal,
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
    match has_valid_record {
        true => ManifestEnd::Damaged(offset),
        false => ManifestEnd::Normal,
    }
}

/// Whether what lies from `at` on is one batch with holes. It is one long record, or one record for
/// each family that was flushed; behind a group of these `following` are still to come.
fn is_torn_batch(manifest: &[u8], offset: usize, mut remaining: Option<u64>) -> bool {
    let mut holes = 0;
    // Whether fragments may come of which the first one is lost.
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
                // Not even cut off by the end of the file, behind a hole.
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
            // A later batch would be proof that this one was synced.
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
    // One that is cut off may be of a later batch, unless more of this one is to come.
    holes > 0 && (fragments.is_none() || remaining.is_some_and(|count| count > 0))
}

/// Whether a sector between `from` and `end` is zero; of the first one, what begins at `from`. The
/// last one counts if nothing whole begins in it.
fn has_zeroed_sector(manifest: &[u8], start: usize, end: usize) -> bool {
    let mut offset = start;
    while offset < end {
        let next = (offset / SECTOR_BYTES + 1) * SECTOR_BYTES;
        if next > end && end < manifest.len() {
            return false;
        }
        let sector = manifest.get(offset..next.min(end)).unwrap_or_default();
        // A few zeros are nothing special.
        if sector.len() >= HEADER_BYTES && sector.iter().all(|byte| *byte == 0) {
            return true;
        }
        offset = next;
    }
    false
}

const FIRST: u8 = 2;
const MIDDLE: u8 = 3;
const LAST: u8 = 4;

/// Of a record that is there.
fn record_type(manifest: &[u8], offset: usize) -> u8 {
    manifest
        .get(offset + HEADER_BYTES - 1)
        .copied()
        .unwrap_or_default()
}

/// Too little room for a header at the end of a block is left empty.
fn skip_trailer(offset: usize) -> usize {
    let remaining = BLOCK_BYTES - offset % BLOCK_BYTES;
    if remaining < HEADER_BYTES {
        offset + remaining
    } else {
        offset
    }
}

/// The end of the whole record at `at`, if there is one.
fn valid_record_end(manifest: &[u8], offset: usize) -> Option<usize> {
    let header: &[u8; HEADER_BYTES] = manifest.get(offset..)?.first_chunk()?;
    let [a, b, c, d, low, high, kind] = *header;
    // Those that are written by an instance which does not use old files again.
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

/// Whether the record at `at` is all there but for what its header says of its length or type.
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

/// RocksDB stores sums so that a sum over bytes with sums in them is of use.
fn mask_checksum(checksum: u32) -> u32 {
    checksum.rotate_right(15).wrapping_add(0xa282_ead8)
}
