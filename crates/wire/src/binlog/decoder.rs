use std::fmt;

use bytes::{Buf, Bytes, BytesMut};
use trellis_types::{
    JobId, TubeName,
    limits::{BODY_BYTES_MAX, TUBE_NAME_BYTES_MAX},
};

use super::{
    Header, State,
    header::{Layout, STATE_AT, VERSION_5, VERSION_7, u32_at, u64_at},
};

/// As much of a file's beginning as tells on what machine it was written.
const BEGINNING_BYTES: usize = 512;

/// A longer body is not waited for.
const BODY_BYTES_READ_MAX: u32 = 2 * BODY_BYTES_MAX;

/// Turns the bytes of one file into records, up to the first thing that is none.
#[derive(Debug)]
pub struct Decoder {
    buffer: BytesMut,
    /// Where the buffer begins in the file.
    at: u64,
    phase: Phase,
    beginning: Vec<u8>,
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
    pub body_at: u64,
}

/// How a file ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum End {
    /// All of it was read.
    Whole,
    /// Its newest record was never written to its end, as when the server is killed: nobody was told of that one.
    Unfinished {
        /// Where the record begins.
        at: u64,
        /// Whose it is, if that was written.
        job: Option<JobId>,
    },
    /// What stands from `at` on can't be read.
    Damaged {
        /// Where.
        at: u64,
        /// Whose record it is, if that can be read.
        job: Option<JobId>,
        /// What is wrong.
        fault: Fault,
    },
}

/// Why something is no record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// The file has another version.
    Version(i32),
    /// The file was written on a big-endian machine.
    BigEndian,
    /// The file was written on a 32-bit machine.
    ThirtyTwoBits,
    /// No tube has such a name.
    Name,
    /// No job has such a header.
    Header,
    /// The body is longer than any that would be accepted.
    TooLong(u32),
    /// The body does not end where its header says.
    Body,
    /// The file ends before the record does.
    Cut,
    /// Zeros, and more behind them.
    Gap,
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Version(version) => write!(f, "unsupported version {version}; expected 5 or 7"),
            Self::BigEndian => f.write_str("written on a big-endian machine"),
            Self::ThirtyTwoBits => f.write_str("written on a 32-bit machine"),
            Self::Name => f.write_str("invalid tube name"),
            Self::Header => f.write_str("invalid job header"),
            Self::TooLong(bytes) => write!(f, "invalid body size of {bytes} bytes"),
            Self::Body => f.write_str("the body does not end at its stated length"),
            Self::Cut => f.write_str("unexpected end of file"),
            Self::Gap => f.write_str("zeros between records"),
        }
    }
}

#[derive(Clone, Copy, Debug)]
enum Phase {
    Version,
    Records(Layout),
    /// Nothing more is read; only whether all of the rest is zeros.
    Over(Rest),
}

#[derive(Clone, Copy, Debug)]
struct Rest {
    /// `None` where zeros began.
    fault: Option<Fault>,
    job: Option<JobId>,
    at: u64,
    /// Up to where a record that was written whole has something else than zeros.
    whole: u64,
    /// Up to where there is something else than zeros.
    written: u64,
}

/// What stands at the beginning of the buffer.
enum Found {
    NeedMore,
    Record { record: Record, bytes: usize },
    Over(Rest),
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
            at: 0,
            phase: Phase::Version,
            beginning: Vec::new(),
            has_record: false,
        }
    }

    /// Appends what the file has next.
    pub fn feed(&mut self, bytes: &[u8]) {
        let wanted = BEGINNING_BYTES - self.beginning.len();
        self.beginning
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
                        0 => self.over(None, None, 0),
                        _ if matches!(version.swap_bytes(), 5 | 7) => {
                            self.over(Some(Fault::BigEndian), None, 0)
                        }
                        other => self.over(Some(Fault::Version(other)), None, 0),
                    };
                    if let Phase::Records(_) = self.phase {
                        self.advance(4);
                    }
                }
                Phase::Records(layout) => match self.record(layout) {
                    Found::NeedMore => return None,
                    Found::Record { record, bytes } => {
                        self.advance(bytes);
                        self.has_record = true;
                        return Some(record);
                    }
                    Found::Over(rest) => self.phase = Phase::Over(rest),
                },
                Phase::Over(mut rest) => {
                    if let Some(last) = self.buffer.iter().rposition(|byte| *byte != 0) {
                        rest.written = self.at + last as u64 + 1;
                    }
                    self.phase = Phase::Over(rest);
                    self.advance(self.buffer.len());
                    return None;
                }
            }
        }
    }

    /// The file has no more bytes, and [`Self::step`] no more records.
    pub fn finish(self) -> End {
        let (at, job, fault) = match self.phase {
            Phase::Over(Rest {
                fault: None,
                at,
                written,
                ..
            }) => {
                if written <= at {
                    return End::Whole;
                }
                (at, None, Fault::Gap)
            }
            Phase::Over(rest) => {
                let fault = rest.fault.unwrap_or(Fault::Header);
                if rest.written < rest.whole {
                    let (at, job) = (rest.at, rest.job);
                    return End::Unfinished { at, job };
                }
                (rest.at, rest.job, fault)
            }
            Phase::Version | Phase::Records(_) => {
                if self.buffer.iter().all(|byte| *byte == 0) {
                    return End::Whole;
                }
                (self.at, self.job_of_half_a_record(), Fault::Cut)
            }
        };
        let fault = match fault {
            Fault::Name | Fault::Header | Fault::Cut if self.is_of_32_bits() => {
                Fault::ThirtyTwoBits
            }
            other => other,
        };
        End::Damaged { at, job, fault }
    }

    fn advance(&mut self, bytes: usize) {
        self.buffer.advance(bytes);
        self.at += bytes as u64;
    }

    fn over(&self, fault: Option<Fault>, job: Option<JobId>, whole: usize) -> Phase {
        Phase::Over(self.rest(fault, job, whole))
    }

    fn rest(&self, fault: Option<Fault>, job: Option<JobId>, whole: usize) -> Rest {
        Rest {
            fault,
            job: job.filter(|job| job.0 > 0),
            at: self.at,
            whole: self.at + whole as u64,
            written: 0,
        }
    }

    fn record(&self, layout: Layout) -> Found {
        let bytes = &self.buffer[..];
        let Some(name_bytes) = name_bytes(layout, bytes) else {
            return Found::NeedMore;
        };
        if name_bytes > TUBE_NAME_BYTES_MAX as u64 {
            return Found::Over(self.rest(Some(Fault::Name), None, 0));
        }
        let header_at = layout.name_length + name_bytes as usize;
        let header_end = header_at + layout.header;
        let Some(head) = bytes.get(..header_end) else {
            return Found::NeedMore;
        };
        if head.iter().all(|byte| *byte == 0) {
            return Found::Over(self.rest(None, None, 0));
        }
        let job = u64_at(head, header_at).map(JobId);
        let header = layout.header(&head[header_at..]);
        let tube = TubeName::parse(&head[layout.name_length..header_at]);
        let is_full = name_bytes > 0;
        let Some(header) = header.filter(|it| !is_full || it.state != State::Deleted) else {
            let whole = header_at + STATE_AT + 1;
            return Found::Over(self.rest(Some(Fault::Header), job, whole));
        };
        if !is_full {
            let record = Record {
                header,
                content: None,
                body_at: 0,
            };
            let bytes = header_end;
            return Found::Record { record, bytes };
        }
        if header.body_bytes > BODY_BYTES_READ_MAX {
            let fault = Fault::TooLong(header.body_bytes);
            return Found::Over(self.rest(Some(fault), job, 0));
        }
        let body_end = header_end + header.body_bytes as usize;
        let end = body_end + 2;
        let Ok(tube) = tube else {
            return Found::Over(self.rest(Some(Fault::Name), job, end));
        };
        match bytes.get(body_end..end) {
            None => Found::NeedMore,
            Some(b"\r\n") => {
                let body = Bytes::copy_from_slice(&bytes[header_end..body_end]);
                let record = Record {
                    header,
                    content: Some((tube, body)),
                    body_at: self.at + header_end as u64,
                };
                Found::Record { record, bytes: end }
            }
            Some(_) => Found::Over(self.rest(Some(Fault::Body), job, end)),
        }
    }

    fn job_of_half_a_record(&self) -> Option<JobId> {
        let Phase::Records(layout) = self.phase else {
            return None;
        };
        let name_bytes = usize::try_from(name_bytes(layout, &self.buffer)?).ok()?;
        let job = u64_at(&self.buffer, layout.name_length.checked_add(name_bytes)?)?;
        (job > 0).then_some(JobId(job))
    }

    /// Whether the first record makes sense as one of a 32-bit machine, and none did otherwise.
    fn is_of_32_bits(&self) -> bool {
        let version = u32_at(&self.beginning, 0);
        let layout = match version {
            Some(7) => VERSION_7,
            Some(5) => VERSION_5,
            _ => return false,
        };
        let name_bytes = u32_at(&self.beginning, 4).unwrap_or(0) as usize;
        let header = self.beginning.get(8usize.saturating_add(name_bytes)..);
        // Some of them lay headers out as 64-bit machines do; then only the length before them differs, in version 5.
        let fits = |header| {
            layout.is_packed(header) || (version == Some(5) && layout.header(header).is_some())
        };
        !self.has_record && header.is_some_and(fits)
    }
}

fn name_bytes(layout: Layout, bytes: &[u8]) -> Option<u64> {
    match layout.name_length {
        4 => u32_at(bytes, 0).map(u64::from),
        _ => u64_at(bytes, 0),
    }
}
