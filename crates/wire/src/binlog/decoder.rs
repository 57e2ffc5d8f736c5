//! The incremental decoder for one binlog file.
//!
//! Decoding stops at the zero padding or at the first invalid record. The decoder still scans the
//! rest of the file for nonzero bytes, so that [`Decoder::finish`] can distinguish three cases: a
//! complete file, a last record that was only partly written over the padding, and corruption. The
//! format has no checksums, so a changed body or counter goes undetected.

use std::fmt;

use bytes::{Buf, Bytes, BytesMut};
use trellis_types::{
    JobId, TubeName,
    limits::{BODY_BYTES_MAX, TUBE_NAME_BYTES_MAX},
};

use super::{
    Header, State,
    header::{Layout, STATE_OFFSET, VERSION_5, VERSION_7, u32_at, u64_at},
};

/// The number of bytes kept from the start of the file, to recognize a file from a 32-bit machine.
const PREFIX_BYTES: usize = 512;

/// A record that announces a larger body is treated as corrupt, so that it cannot make the decoder
/// buffer gigabytes.
const BODY_BYTES_READ_MAX: u32 = 2 * BODY_BYTES_MAX;

/// Decodes the bytes of one binlog file into records, up to the first invalid one.
#[derive(Debug)]
pub struct Decoder {
    buffer: BytesMut,
    /// The file offset of the start of `buffer`.
    offset: u64,
    phase: Phase,
    /// The first [`PREFIX_BYTES`] of the file.
    prefix: Vec<u8>,
    has_record: bool,
}

/// A full or short binlog record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record {
    pub header: Header,
    /// The job's tube and body; `None` in a short record.
    pub content: Option<(TubeName, Bytes)>,
    /// The file offset of the body; 0 in a short record.
    pub body_offset: u64,
}

/// The condition in which a binlog file ends.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FileEnd {
    /// All records were read.
    Complete,
    /// The last record was only partly written. If the server was killed while writing it, no
    /// client received a reply for it. After a power failure one may have, because by default
    /// beanstalkd replies before it syncs.
    TornRecord {
        /// The file offset of the record.
        offset: u64,
        /// The record's job ID, if that part was written.
        job: Option<JobId>,
    },
    /// The file cannot be read from `offset` on.
    Corrupt {
        offset: u64,
        /// The job ID of the corrupt record, if it is readable.
        job: Option<JobId>,
        error: BinlogError,
    },
}

/// The reason why a binlog file or record cannot be read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BinlogError {
    /// The format version is neither 5 nor 7.
    UnsupportedVersion(i32),
    /// The file was written on a big-endian machine.
    BigEndian,
    /// The file was written on a 32-bit machine.
    ThirtyTwoBits,
    InvalidTubeName,
    /// The header has values that beanstalkd would not write.
    InvalidHeader,
    /// The body length in the header is more than twice the largest size that Trellis supports.
    BodyTooLong(u32),
    /// The body is not followed by a CRLF at the length that the header states.
    MissingCrlf,
    /// The file ends in the middle of a record.
    Truncated,
    /// The zero padding is followed by nonzero bytes.
    DataAfterZeros,
}

impl fmt::Display for BinlogError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::UnsupportedVersion(version) => {
                write!(f, "unsupported version {version}; expected 5 or 7")
            }
            Self::BigEndian => f.write_str("written on a big-endian machine"),
            Self::ThirtyTwoBits => f.write_str("written on a 32-bit machine"),
            Self::InvalidTubeName => f.write_str("invalid tube name"),
            Self::InvalidHeader => f.write_str("invalid job header"),
            Self::BodyTooLong(bytes) => write!(f, "invalid body size of {bytes} bytes"),
            Self::MissingCrlf => f.write_str("the body does not end at its stated length"),
            Self::Truncated => f.write_str("unexpected end of file"),
            Self::DataAfterZeros => f.write_str("zeros between records"),
        }
    }
}

#[derive(Clone, Copy, Debug)]
enum Phase {
    Version,
    Records(Layout),
    /// Decoding has ended. The rest of the file is only scanned for nonzero bytes.
    Stopped(FileTail),
}

/// The part of a file after its last valid record.
#[derive(Clone, Copy, Debug)]
struct FileTail {
    /// The reason why decoding stopped, or `None` if it reached the zero padding.
    error: Option<BinlogError>,
    job: Option<JobId>,
    offset: u64,
    /// If the nonzero data ends before this file offset, the invalid record is torn rather than
    /// corrupt.
    min_complete_end: u64,
    /// The file offset after the last nonzero byte that has been scanned.
    nonzero_end: u64,
}

/// The result of parsing the start of the buffer.
enum ParseStep {
    NeedMore,
    Record { record: Record, bytes: usize },
    Stop(FileTail),
}

impl Default for Decoder {
    fn default() -> Self {
        Self::new()
    }
}

impl Decoder {
    pub fn new() -> Self {
        Self {
            buffer: BytesMut::new(),
            offset: 0,
            phase: Phase::Version,
            prefix: Vec::new(),
            has_record: false,
        }
    }

    /// Appends the next bytes of the file.
    pub fn feed(&mut self, bytes: &[u8]) {
        let wanted = PREFIX_BYTES - self.prefix.len();
        self.prefix
            .extend_from_slice(&bytes[..bytes.len().min(wanted)]);
        self.buffer.extend_from_slice(bytes);
    }

    /// Decodes the next record. Returns `None` if more bytes are needed or decoding has stopped.
    pub fn step(&mut self) -> Option<Record> {
        loop {
            match self.phase {
                Phase::Version => {
                    let version = u32_at(&self.buffer, 0)?;
                    self.phase = match version as i32 {
                        7 => Phase::Records(VERSION_7),
                        5 => Phase::Records(VERSION_5),
                        // The file was allocated but never written.
                        0 => self.stop(None, None, 0),
                        _ if matches!(version.swap_bytes(), 5 | 7) => {
                            self.stop(Some(BinlogError::BigEndian), None, 0)
                        }
                        other => self.stop(Some(BinlogError::UnsupportedVersion(other)), None, 0),
                    };
                    if let Phase::Records(_) = self.phase {
                        self.advance(4);
                    }
                }
                Phase::Records(layout) => match self.parse_record(layout) {
                    ParseStep::NeedMore => return None,
                    ParseStep::Record { record, bytes } => {
                        self.advance(bytes);
                        self.has_record = true;
                        return Some(record);
                    }
                    ParseStep::Stop(tail) => self.phase = Phase::Stopped(tail),
                },
                Phase::Stopped(mut tail) => {
                    if let Some(last) = self.buffer.iter().rposition(|byte| *byte != 0) {
                        tail.nonzero_end = self.offset + last as u64 + 1;
                    }
                    self.phase = Phase::Stopped(tail);
                    self.advance(self.buffer.len());
                    return None;
                }
            }
        }
    }

    /// Classifies the end of the file. Call this once all bytes have been fed and [`Self::step`]
    /// has returned `None`.
    pub fn finish(self) -> FileEnd {
        let (offset, job, error) = match self.phase {
            Phase::Stopped(FileTail {
                error: None,
                offset,
                nonzero_end,
                ..
            }) => {
                if nonzero_end <= offset {
                    return FileEnd::Complete;
                }
                (offset, None, BinlogError::DataAfterZeros)
            }
            Phase::Stopped(tail) => {
                let error = tail.error.unwrap_or(BinlogError::InvalidHeader);
                if tail.nonzero_end < tail.min_complete_end {
                    let (offset, job) = (tail.offset, tail.job);
                    return FileEnd::TornRecord { offset, job };
                }
                (tail.offset, tail.job, error)
            }
            Phase::Version | Phase::Records(_) => {
                if self.buffer.iter().all(|byte| *byte == 0) {
                    return FileEnd::Complete;
                }
                (
                    self.offset,
                    self.partial_record_job(),
                    BinlogError::Truncated,
                )
            }
        };
        let error = match error {
            BinlogError::InvalidTubeName | BinlogError::InvalidHeader | BinlogError::Truncated
                if self.is_32_bit_file() =>
            {
                BinlogError::ThirtyTwoBits
            }
            other => other,
        };
        FileEnd::Corrupt { offset, job, error }
    }

    fn advance(&mut self, bytes: usize) {
        self.buffer.advance(bytes);
        self.offset += bytes as u64;
    }

    fn stop(
        &self,
        error: Option<BinlogError>,
        job: Option<JobId>,
        min_record_bytes: usize,
    ) -> Phase {
        Phase::Stopped(self.tail_from_here(error, job, min_record_bytes))
    }

    fn tail_from_here(
        &self,
        error: Option<BinlogError>,
        job: Option<JobId>,
        min_record_bytes: usize,
    ) -> FileTail {
        FileTail {
            error,
            job: job.filter(|job| job.0 > 0),
            offset: self.offset,
            min_complete_end: self.offset + min_record_bytes as u64,
            nonzero_end: 0,
        }
    }

    fn parse_record(&self, layout: Layout) -> ParseStep {
        let bytes = &self.buffer[..];
        let Some(name_bytes) = read_name_length(layout, bytes) else {
            return ParseStep::NeedMore;
        };
        if name_bytes > TUBE_NAME_BYTES_MAX as u64 {
            return ParseStep::Stop(self.tail_from_here(
                Some(BinlogError::InvalidTubeName),
                None,
                0,
            ));
        }
        let header_offset = layout.name_length_bytes + name_bytes as usize;
        let header_end = header_offset + layout.header_bytes;
        let Some(fixed_part) = bytes.get(..header_end) else {
            return ParseStep::NeedMore;
        };
        if fixed_part.iter().all(|byte| *byte == 0) {
            return ParseStep::Stop(self.tail_from_here(None, None, 0));
        }
        let job = u64_at(fixed_part, header_offset).map(JobId);
        let header = layout.parse_header(&fixed_part[header_offset..]);
        let tube = TubeName::parse(&fixed_part[layout.name_length_bytes..header_offset]);
        let is_full = name_bytes > 0;
        let Some(header) = header.filter(|parsed| !is_full || parsed.state != State::Deleted)
        else {
            let min_record_bytes = header_offset + STATE_OFFSET + 1;
            return ParseStep::Stop(self.tail_from_here(
                Some(BinlogError::InvalidHeader),
                job,
                min_record_bytes,
            ));
        };
        if !is_full {
            let record = Record {
                header,
                content: None,
                body_offset: 0,
            };
            let bytes = header_end;
            return ParseStep::Record { record, bytes };
        }
        if header.body_bytes > BODY_BYTES_READ_MAX {
            let error = BinlogError::BodyTooLong(header.body_bytes);
            return ParseStep::Stop(self.tail_from_here(Some(error), job, 0));
        }
        let body_end = header_end + header.body_bytes as usize;
        let end = body_end + 2;
        let Ok(tube) = tube else {
            return ParseStep::Stop(self.tail_from_here(
                Some(BinlogError::InvalidTubeName),
                job,
                end,
            ));
        };
        match bytes.get(body_end..end) {
            None => ParseStep::NeedMore,
            Some(b"\r\n") => {
                let body = Bytes::copy_from_slice(&bytes[header_end..body_end]);
                let record = Record {
                    header,
                    content: Some((tube, body)),
                    body_offset: self.offset + header_end as u64,
                };
                ParseStep::Record { record, bytes: end }
            }
            Some(_) => {
                ParseStep::Stop(self.tail_from_here(Some(BinlogError::MissingCrlf), job, end))
            }
        }
    }

    fn partial_record_job(&self) -> Option<JobId> {
        let Phase::Records(layout) = self.phase else {
            return None;
        };
        let name_bytes = usize::try_from(read_name_length(layout, &self.buffer)?).ok()?;
        let job = u64_at(
            &self.buffer,
            layout.name_length_bytes.checked_add(name_bytes)?,
        )?;
        (job > 0).then_some(JobId(job))
    }

    /// Whether no record could be decoded, but the first one looks valid in the layout of a 32-bit
    /// machine.
    fn is_32_bit_file(&self) -> bool {
        let version = u32_at(&self.prefix, 0);
        let layout = match version {
            Some(7) => VERSION_7,
            Some(5) => VERSION_5,
            _ => return false,
        };
        let name_bytes = u32_at(&self.prefix, 4).unwrap_or(0) as usize;
        let header = self.prefix.get(8usize.saturating_add(name_bytes)..);
        // Some 32-bit machines align headers as 64-bit ones do. Then only version 5 differs, in the
        // width of the name length.
        let fits = |header| {
            layout.is_32_bit_header(header)
                || (version == Some(5) && layout.parse_header(header).is_some())
        };
        !self.has_record && header.is_some_and(fits)
    }
}

fn read_name_length(layout: Layout, bytes: &[u8]) -> Option<u64> {
    match layout.name_length_bytes {
        4 => u32_at(bytes, 0).map(u64::from),
        _ => u64_at(bytes, 0),
    }
}
