//! Reads records from a segment sequentially, verifying each sector.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;

use bytes::Bytes;

use super::record::{LogRecord, PADDING, PUT, REMOVE, SET_VALUE};
use super::sector::{self, PAYLOAD_BYTES, SECTOR_BYTES, SectorHeader};
use super::segment::Segment;
use crate::codec;

const READ_AHEAD_SECTORS: usize = 128;

/// The location of a record in a segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct RecordOffset {
    /// The atomic write that contains the record.
    pub(super) write_number: u64,
    /// The sector in which the record starts, counted from the start of the file.
    pub(super) sector: u32,
    /// The offset of the record in that sector's payload.
    pub(super) byte: u16,
}

/// A [`LogRecord`] that was read from disk and owns its data.
#[derive(Clone, Debug)]
pub(super) enum OwnedRecord {
    Put { index: u64, frame: Bytes },
    Remove { start: u64, end: u64 },
    SetValue { name: String, value: Bytes },
}

impl OwnedRecord {
    pub(super) fn as_record(&self) -> LogRecord<'_> {
        match self {
            Self::Put { index, frame } => LogRecord::Put {
                index: *index,
                frame,
            },
            Self::Remove { start, end } => LogRecord::Remove {
                start: *start,
                end: *end,
            },
            Self::SetValue { name, value } => LogRecord::SetValue { name, value },
        }
    }
}

/// Reads the records of one segment, write by write. Each sector must be valid and must continue
/// the previous one.
///
/// The reader buffers ahead, but verifies a sector only when it needs its content. It can therefore
/// read the active segment while later sectors are being written.
pub(super) struct SegmentReader<'a> {
    segment: &'a Segment,
    file: File,
    /// The sectors that were read ahead. `buffer_start` is the position of the first of them in the
    /// file.
    buffer: Vec<u8>,
    buffer_start: u32,
    next_sector: u32,
    header: SectorHeader,
    /// A copy of the sector that is being decoded. `current_sector` is its position in the file.
    current: [u8; SECTOR_BYTES],
    current_sector: u32,
    /// The offset of the next unread byte in the current sector's payload.
    payload_position: usize,
}

impl<'a> SegmentReader<'a> {
    /// Returns a reader whose next record is the one at `offset`.
    pub(super) fn at_record(segment: &'a Segment, offset: RecordOffset) -> io::Result<Self> {
        let mut reader = Self::new(segment, offset.sector)?;
        let header = reader.advance()?;
        if header.is_none_or(|header| header.write_number != offset.write_number) {
            return Err(reader.damaged_sector());
        }
        reader.payload_position = usize::from(offset.byte);
        Ok(reader)
    }

    /// Returns a reader at the start of write `write_number`, which begins at `sector`. Also
    /// returns the oldest live write that this write names.
    pub(super) fn at_write(
        segment: &'a Segment,
        sector: u32,
        write_number: u64,
    ) -> io::Result<(Self, u64)> {
        let mut reader = Self::new(segment, sector)?;
        reader.header.write_number = write_number.wrapping_sub(1);
        let oldest_live = reader.next_write()?;
        Ok((reader, oldest_live))
    }

    fn new(segment: &'a Segment, current_sector: u32) -> io::Result<Self> {
        Ok(Self {
            segment,
            file: File::open(&segment.path)?,
            buffer: Vec::new(),
            buffer_start: current_sector,
            next_sector: current_sector,
            header: SectorHeader {
                write_number: 0,
                attempt: 0,
                index: 0,
                sector_count: 1,
            },
            current: [0; SECTOR_BYTES],
            current_sector,
            payload_position: PAYLOAD_BYTES,
        })
    }

    /// Moves to the next write, and returns the oldest live write that it names. All records of the
    /// current write must have been read.
    pub(super) fn next_write(&mut self) -> io::Result<u64> {
        let previous = self.header;
        let header = self.advance()?;
        let follows = |header: SectorHeader| {
            previous.is_last()
                && header.index == 0
                && header.write_number == previous.write_number + 1
        };
        if !header.is_some_and(follows) {
            return Err(self.damaged_sector());
        }
        self.read_u64()
    }

    /// Returns the next record of the current write with its location, or `None` after the last
    /// one.
    pub(super) fn next_record(&mut self) -> io::Result<Option<(RecordOffset, OwnedRecord)>> {
        if self.payload_position == PAYLOAD_BYTES {
            if self.header.is_last() {
                return Ok(None);
            }
            self.advance_within_write()?;
        }
        let offset = RecordOffset {
            write_number: self.header.write_number,
            sector: self.current_sector,
            byte: self.payload_position as u16,
        };
        let record = match self.read_u8()? {
            PADDING => {
                let rest = sector::payload(&self.current).get(self.payload_position..);
                let is_padding =
                    self.header.is_last() && rest.unwrap_or_default().iter().all(|byte| *byte == 0);
                return if is_padding {
                    Ok(None)
                } else {
                    Err(self.damaged_sector())
                };
            }
            PUT => {
                let index = self.read_u64()?;
                let len = self.read_len()?;
                let frame = self.read_bytes(len)?;
                OwnedRecord::Put { index, frame }
            }
            REMOVE => OwnedRecord::Remove {
                start: self.read_u64()?,
                end: self.read_u64()?,
            },
            SET_VALUE => {
                let len = usize::from(self.read_u8()?);
                let value_len = self.read_len()?;
                let name =
                    String::from_utf8(self.read_bytes(len)?.into()).map_err(codec::invalid_data)?;
                let value = self.read_bytes(value_len)?;
                OwnedRecord::SetValue { name, value }
            }
            _ => return Err(self.damaged_sector()),
        };
        Ok(Some((offset, record)))
    }

    /// Returns the position of the sector after the current one.
    pub(super) fn end_sector(&self) -> u32 {
        self.current_sector + 1
    }

    fn read_u8(&mut self) -> io::Result<u8> {
        let mut byte = [0];
        self.read_exact(&mut byte)?;
        Ok(byte[0])
    }

    fn read_u64(&mut self) -> io::Result<u64> {
        let mut number = [0; 8];
        self.read_exact(&mut number)?;
        Ok(u64::from_le_bytes(number))
    }

    fn read_len(&mut self) -> io::Result<usize> {
        let mut number = [0; 4];
        self.read_exact(&mut number)?;
        Ok(u32::from_le_bytes(number) as usize)
    }

    fn read_bytes(&mut self, len: usize) -> io::Result<Bytes> {
        let sectors_left = (self.header.sector_count - self.header.index - 1) as usize;
        if len > sectors_left * PAYLOAD_BYTES + (PAYLOAD_BYTES - self.payload_position) {
            return Err(self.damaged_sector());
        }
        // The buffer is not zeroed first, because for a large one the allocator would have the
        // kernel do that page by page.
        let mut bytes = Vec::with_capacity(len);
        self.read_chunks(len, |part| bytes.extend_from_slice(part))?;
        Ok(bytes.into())
    }

    fn read_exact(&mut self, buffer: &mut [u8]) -> io::Result<()> {
        let mut filled = 0;
        self.read_chunks(buffer.len(), |part| {
            buffer[filled..filled + part.len()].copy_from_slice(part);
            filled += part.len();
        })
    }

    /// Passes the next `len` bytes of the current write's payload to `on_chunk`, one sector at a
    /// time.
    fn read_chunks(&mut self, mut len: usize, mut on_chunk: impl FnMut(&[u8])) -> io::Result<()> {
        while len > 0 {
            if self.payload_position == PAYLOAD_BYTES {
                self.advance_within_write()?;
            }
            let count = (PAYLOAD_BYTES - self.payload_position).min(len);
            on_chunk(
                &sector::payload(&self.current)
                    [self.payload_position..self.payload_position + count],
            );
            self.payload_position += count;
            len -= count;
        }
        Ok(())
    }

    fn advance_within_write(&mut self) -> io::Result<()> {
        let previous = self.header;
        match self.advance()? {
            Some(header) if previous.is_followed_by(header) => Ok(()),
            _ => Err(self.damaged_sector()),
        }
    }

    /// Moves to the next sector and verifies its checksum, but not to which write it belongs.
    /// Returns `None` at the end of the file or for a sector of zeros.
    fn advance(&mut self) -> io::Result<Option<SectorHeader>> {
        self.current_sector = self.next_sector;
        let Some(sector) = self.peek()? else {
            return Ok(None);
        };
        self.current = sector;
        self.next_sector += 1;
        self.payload_position = 0;
        let header = SectorHeader::read(&self.current).map_err(|_| self.damaged_sector())?;
        if let Some(header) = header {
            self.header = header;
        }
        Ok(header)
    }

    /// Returns the next sector, refilling the buffer if necessary, or `None` at the end of the
    /// file.
    fn peek(&mut self) -> io::Result<Option<[u8; SECTOR_BYTES]>> {
        let buffered = |start: u32, buffered: &[u8]| {
            let sectors = buffered.as_chunks::<SECTOR_BYTES>().0;
            sectors.get((self.next_sector - start) as usize).copied()
        };
        if let Some(sector) = buffered(self.buffer_start, &self.buffer) {
            return Ok(Some(sector));
        }
        let remaining = self.segment.sectors.saturating_sub(self.next_sector) as usize;
        self.buffer_start = self.next_sector;
        self.buffer
            .resize(remaining.min(READ_AHEAD_SECTORS) * SECTOR_BYTES, 0);
        let start = u64::from(self.next_sector) * SECTOR_BYTES as u64;
        if let Err(error) = self.file.read_exact_at(&mut self.buffer, start) {
            self.buffer.clear();
            return Err(error);
        }
        Ok(buffered(self.buffer_start, &self.buffer))
    }

    fn damaged_sector(&self) -> io::Error {
        codec::invalid_data(format!(
            "{} is damaged in the 512-byte sector at offset {}",
            self.segment.name(),
            u64::from(self.current_sector) * SECTOR_BYTES as u64
        ))
    }
}
