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

/// As much of a file's beginning as tells on what machine it was written.
const PREFIX_BYTES: usize = 512;

/// A longer body is not waited for.
const BODY_BYTES_READ_MAX: u32 = 2 * BODY_BYTES_MAX;

/// Turns the bytes of one file into records, up to the first thing that is none.
#[derive(Debug)]
pub struct Decoder {
    buffer: BytesMut,
    /// Where the buffer begins in the file.
    offset: u64,
    phase: Phase,
    prefix: Vec<u8>,
    has_record: bool,
}

/// One record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record {
    /// What it says of its job.
    pub header: Header,
    /// The job's tube and body; `None` in a short record.
    pub content: Option<(TubeName, Bytes)>,
    /// Where the body begins in the file.
    pub body_offset: u64,
}

/// How a file ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FileEnd {
    /// All of it was read.
    Complete,
    /// Its newest record was never written to its end, as when the server is killed: nobody was told of that one.
    TornRecord {
        /// Where the record begins.
        offset: u64,
        /// Whose it is, if that was written.
        job: Option<JobId>,
    },
    /// What stands from `at` on can't be read.
    Corrupt {
        /// Where.
        offset: u64,
        /// Whose record it is, if that can be read.
        job: Option<JobId>,
        /// What is wrong.
        error: BinlogError,
    },
}

/// Why something is no record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BinlogError {
    /// The file has another version.
    UnsupportedVersion(i32),
    /// The file was written on a big-endian machine.
    BigEndian,
    /// The file was written on a 32-bit machine.
    ThirtyTwoBits,
    /// No tube has such a name.
    InvalidTubeName,
    /// No job has such a header.
    InvalidHeader,
    /// The body is longer than any that would be accepted.
    BodyTooLong(u32),
    /// The body does not end where its header says.
    MissingCrlf,
    /// The file ends before the record does.
    Truncated,
    /// Zeros, and more behind them.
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
    /// Nothing more is read; only whether all of the rest is zeros.
    Stopped(FileTail),
}

#[derive(Clone, Copy, Debug)]
struct FileTail {
    /// `None` where zeros began.
    error: Option<BinlogError>,
    job: Option<JobId>,
    offset: u64,
    /// Up to where a record that was written whole has something else than zeros.
    min_complete_end: u64,
    /// Up to where there is something else than zeros.
    nonzero_end: u64,
}

/// What stands at the beginning of the buffer.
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
    /// For a new file.
    pub fn new() -> Self {
        Self {
            buffer: BytesMut::new(),
            offset: 0,
            phase: Phase::Version,
            prefix: Vec::new(),
            has_record: false,
        }
    }

    /// Appends what the file has next.
    pub fn feed(&mut self, bytes: &[u8]) {
        let wanted = PREFIX_BYTES - self.prefix.len();
        self.prefix
            .extend_from_slice(&bytes[..bytes.len().min(wanted)]);
        self.buffer.extend_from_slice(bytes);
    }

    /// Takes the next whole record; `None` asks for more bytes.
    pub fn step(&mut self) -> Option<Record> {
        loop {
            match self.phase {
                Phase::Version => {
                    let version = u32_at(&self.buffer, 0)?;
                    self.phase = match version as i32 {
                        7 => Phase::Records(VERSION_7),
                        5 => Phase::Records(VERSION_5),
                        // Made, and never written to.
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

    /// The file has no more bytes, and [`Self::step`] no more records.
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

    /// Whether the first record makes sense as one of a 32-bit machine, and none did otherwise.
    fn is_32_bit_file(&self) -> bool {
        let version = u32_at(&self.prefix, 0);
        let layout = match version {
            Some(7) => VERSION_7,
            Some(5) => VERSION_5,
            _ => return false,
        };
        let name_bytes = u32_at(&self.prefix, 4).unwrap_or(0) as usize;
        let header = self.prefix.get(8usize.saturating_add(name_bytes)..);
        // Some of them lay headers out as 64-bit machines do; then only the length before them differs, in version 5.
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
