//! Encodes the records of one atomic write into checksummed sectors.

use super::record::LogRecord;
use super::sector::{self, PAYLOAD_BYTES, SECTOR_BYTES, SectorHeader};
use super::segment::AlignedBuffer;

/// The size of the field that precedes a write's records: the number of the oldest live write.
pub(super) const WRITE_HEADER_BYTES: usize = 8;

/// The encoder replaces a buffer larger than this at the next smaller write, so that one huge write
/// does not hold memory permanently.
const RETAINED_BUFFER_BYTES_MAX: usize = 1024 * 1024;

/// Returns the size of a write's payload, without sector headers and padding.
pub(super) fn payload_bytes<'a>(records: impl IntoIterator<Item = &'a LogRecord<'a>>) -> usize {
    let records: usize = records.into_iter().map(LogRecord::encoded_len).sum();
    WRITE_HEADER_BYTES + records
}

/// Encodes writes into a reusable, sector-aligned buffer.
#[derive(Default)]
pub(super) struct AtomicWriteEncoder {
    buffer: AlignedBuffer,
}

impl AtomicWriteEncoder {
    /// Returns the sectors of a write that contains `records` and declares the writes before
    /// `oldest_live` obsolete. `sector_count` must match the [`payload_bytes`] of the records.
    pub(super) fn encode(
        &mut self,
        (write_number, attempt): (u64, u32),
        oldest_live: u64,
        records: &[LogRecord<'_>],
        sector_count: u32,
    ) -> &[u8] {
        let size = sector_count as usize * SECTOR_BYTES;
        if self.buffer.size() < size || self.buffer.size() > RETAINED_BUFFER_BYTES_MAX.max(size) {
            self.buffer = AlignedBuffer::new(size);
        }
        // If the process is killed, the kernel may stop the write at a page boundary of this
        // buffer. The alignment makes that a sector boundary.
        let sectors = &mut self.buffer.as_mut_slice()[..size];
        let mut position = 0;
        let mut append = |mut bytes: &[u8]| {
            while !bytes.is_empty() {
                let len = (PAYLOAD_BYTES - position % PAYLOAD_BYTES).min(bytes.len());
                let (chunk, rest) = bytes.split_at(len);
                let offset = sector::byte_offset(position);
                sectors[offset..offset + len].copy_from_slice(chunk);
                position += len;
                bytes = rest;
            }
        };
        append(&oldest_live.to_le_bytes());
        for record in records {
            record.encode(&mut append);
        }
        let end = sector::byte_offset(position).min(size);
        sectors[end..].fill(0);
        let (chunks, _) = sectors.as_chunks_mut::<SECTOR_BYTES>();
        for (index, sector) in (0..).zip(chunks) {
            let header = SectorHeader {
                write_number,
                attempt,
                index,
                sector_count,
            };
            header.seal(sector);
        }
        sectors
    }
}
