use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;

use bytes::Bytes;

use super::record::{LogRecord, PADDING, PUT, REMOVE, SET_VALUE};
use super::sector::{self, PAYLOAD_BYTES, SECTOR_BYTES, SectorHeader};
use super::segment::Segment;
use crate::codec;

/// Sectors read from the file at a time.
const READ_AHEAD_SECTORS: usize = 128;

/// Where a line begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct RecordOffset {
    /// The group that it is in.
    pub(super) write_number: u64,
    /// Which sector of its file.
    pub(super) sector: u32,
    /// Which byte of that sector's content.
    pub(super) byte: u16,
}

/// A line that was read back.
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

/// Reads the lines of one segment, group after group. Every sector must be the one that belongs
/// there; no sector is looked at before its turn, so that whoever stops in time reads nothing that
/// is being written.
pub(super) struct SegmentReader<'a> {
    segment: &'a Segment,
    file: File,
    /// Sectors read ahead, which of the file the first of them is, and which one comes next.
    buffer: Vec<u8>,
    buffer_start: u32,
    next_sector: u32,
    header: SectorHeader,
    /// The present sector, and which byte of its content comes next.
    current: [u8; SECTOR_BYTES],
    current_sector: u32,
    payload_position: usize,
}

impl<'a> SegmentReader<'a> {
    /// From `place` in `segment` on: a place where a line begins.
    pub(super) fn at_record(segment: &'a Segment, offset: RecordOffset) -> io::Result<Self> {
        let mut reader = Self::new(segment, offset.sector)?;
        let header = reader.advance()?;
        if header.is_none_or(|header| header.write_number != offset.write_number) {
            return Err(reader.damaged_sector());
        }
        reader.payload_position = usize::from(offset.byte);
        Ok(reader)
    }

    /// At the beginning of group `group`, which begins at `sector`. Returns the oldest group that
    /// counts beside it, too.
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

    /// Goes to the group behind the present one, all of whose lines were read.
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

    /// The next line of the present group and where it begins; `None` behind the last.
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

    /// The sector behind the last line that was read.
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
        // Not zeroed before: of large memory an allocator lets the kernel do that, page by page.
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

    /// The next `len` bytes of the present group, sector by sector.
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

    /// Goes to the next sector whatever it is; `None` if it is behind the end or was never written.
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

    /// The next sector, from the file if it was not read yet; `None` behind the end.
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
