//! The incremental decoder for the replies of a beanstalkd server.

use std::{error, fmt};

use bytes::{Buf, Bytes, BytesMut};
use trellis_types::{JobId, TubeName};

use crate::beanstalk::{Reply, lexer::Lexer, proxy::Notice};

/// The maximum length of a reply line, including its CRLF. The longest known line is `USING` with a
/// 200-byte name; the rest is a safety margin.
const REPLY_LINE_BYTES_MAX: usize = 512;

/// Decodes the bytes from a server into replies. After a [`ReplyError`] the position in the stream
/// is unreliable, so the caller should close the connection.
#[derive(Debug, Default)]
pub struct ReplyDecoder {
    buffer: BytesMut,
    /// The parsed line of a reply whose body is still incomplete.
    header: Option<ReplyHeader>,
}

/// The server sent bytes that are not a valid reply.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReplyError {
    /// The offending bytes: the invalid line, the start of an overlong line, or the two bytes in
    /// place of the CRLF after a body.
    pub found: Bytes,
}

/// What a node sends to `trellis proxy`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NodeMessage {
    Reply(Reply),
    Notice(Notice),
}

impl fmt::Display for ReplyError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "invalid beanstalkd reply: \"{}\"",
            self.found.escape_ascii()
        )
    }
}

impl error::Error for ReplyError {}

#[derive(Clone, Copy, Debug)]
struct ReplyHeader {
    kind: BodyReplyKind,
    body_bytes: usize,
}

#[derive(Clone, Copy, Debug)]
enum BodyReplyKind {
    Reserved(JobId),
    Found(JobId),
    Ok,
}

enum ReplyLine {
    Complete(Reply),
    Header(ReplyHeader),
}

impl ReplyDecoder {
    pub fn new() -> Self {
        Self::default()
    }

    /// Appends bytes received from the server.
    pub fn feed(&mut self, bytes: &[u8]) {
        self.buffer.extend_from_slice(bytes);
    }

    /// The input buffer, so that a socket can be read directly into it. The caller must only
    /// append.
    pub fn buffer_mut(&mut self) -> &mut BytesMut {
        &mut self.buffer
    }

    /// Decodes the next reply. Returns `None` if more bytes are needed.
    pub fn step(&mut self) -> Option<Result<Reply, ReplyError>> {
        let header = match self.header {
            Some(header) => header,
            None => {
                let window = &self.buffer[..self.buffer.len().min(REPLY_LINE_BYTES_MAX)];
                let Some(lf) = memchr::memchr(b'\n', window) else {
                    return (window.len() == REPLY_LINE_BYTES_MAX).then(|| {
                        Err(ReplyError {
                            found: Bytes::copy_from_slice(window),
                        })
                    });
                };
                let line = window[..lf].strip_suffix(b"\r").and_then(parse);
                match line {
                    None => {
                        return Some(Err(ReplyError {
                            found: self.take(lf + 1, 0),
                        }));
                    }
                    Some(ReplyLine::Complete(reply)) => {
                        self.buffer.advance(lf + 1);
                        return Some(Ok(reply));
                    }
                    Some(ReplyLine::Header(header)) => {
                        self.buffer.advance(lf + 1);
                        self.header = Some(header);
                        header
                    }
                }
            }
        };
        let total_bytes = header.body_bytes.saturating_add(2);
        if self.buffer.len() < total_bytes {
            return None;
        }
        self.header = None;
        if &self.buffer[header.body_bytes..total_bytes] != b"\r\n" {
            let found = Bytes::copy_from_slice(&self.buffer[header.body_bytes..total_bytes]);
            return Some(Err(ReplyError { found }));
        }
        let body = self.take(header.body_bytes, 2);
        Some(Ok(match header.kind {
            BodyReplyKind::Reserved(job) => Reply::Reserved { job, body },
            BodyReplyKind::Found(job) => Reply::Found { job, body },
            BodyReplyKind::Ok => Reply::Ok(body),
        }))
    }

    /// Like [`Self::step`], but also decodes the notices that a node sends to `trellis proxy`.
    pub fn step_with_notices(&mut self) -> Option<Result<NodeMessage, ReplyError>> {
        Some(self.step()?.map(NodeMessage::Reply).or_else(|error| {
            let notice = error.found.strip_suffix(b"\r\n").and_then(Notice::parse);
            notice.map(NodeMessage::Notice).ok_or(error)
        }))
    }

    fn take(&mut self, length: usize, trailer: usize) -> Bytes {
        let taken = self.buffer.split_to(length).freeze();
        self.buffer.advance(trailer);
        taken
    }
}

/// Parses a reply line without its CRLF. Returns `None` if it is invalid.
fn parse(line: &[u8]) -> Option<ReplyLine> {
    let (status, args) = match memchr::memchr(b' ', line) {
        Some(space) => (&line[..space], Some(&line[space..])),
        None => (line, None),
    };
    let number = || {
        let mut lexer = Lexer::new(args?);
        let value = lexer.u64()?;
        lexer.expect_end()?;
        Some(value)
    };
    let job_header = |kind: fn(JobId) -> BodyReplyKind| {
        let mut lexer = Lexer::new(args?);
        let job = JobId(lexer.u64()?);
        let body_bytes = lexer.u32()? as usize;
        lexer.expect_end()?;
        Some(ReplyLine::Header(ReplyHeader {
            kind: kind(job),
            body_bytes,
        }))
    };
    let reply = match (status, args.is_some()) {
        (b"INSERTED", true) => Reply::Inserted(JobId(number()?)),
        (b"RESERVED", true) => return job_header(BodyReplyKind::Reserved),
        (b"FOUND", true) => return job_header(BodyReplyKind::Found),
        (b"OK", true) => {
            let body_bytes = u32::try_from(number()?).ok()? as usize;
            return Some(ReplyLine::Header(ReplyHeader {
                kind: BodyReplyKind::Ok,
                body_bytes,
            }));
        }
        (b"USING", true) => Reply::Using(TubeName::parse(args?.strip_prefix(b" ")?).ok()?),
        (b"WATCHING", true) => Reply::Watching(usize::try_from(number()?).ok()?),
        (b"KICKED", true) => Reply::Kicked(u32::try_from(number()?).ok()?),
        (b"BURIED", true) => Reply::InsertedBuried(JobId(number()?)),
        (b"BURIED", false) => Reply::Buried,
        (b"KICKED", false) => Reply::KickedJob,
        (b"DEADLINE_SOON", false) => Reply::DeadlineSoon,
        (b"TIMED_OUT", false) => Reply::TimedOut,
        (b"DELETED", false) => Reply::Deleted,
        (b"RELEASED", false) => Reply::Released,
        (b"TOUCHED", false) => Reply::Touched,
        (b"NOT_IGNORED", false) => Reply::NotIgnored,
        (b"PAUSED", false) => Reply::Paused,
        (b"NOT_FOUND", false) => Reply::NotFound,
        (b"OUT_OF_MEMORY", false) => Reply::OutOfMemory,
        (b"INTERNAL_ERROR", false) => Reply::InternalError,
        (b"DRAINING", false) => Reply::Draining,
        (b"BAD_FORMAT", false) => Reply::BadFormat,
        (b"UNKNOWN_COMMAND", false) => Reply::UnknownCommand,
        (b"EXPECTED_CRLF", false) => Reply::ExpectedCrlf,
        (b"JOB_TOO_BIG", false) => Reply::JobTooBig,
        _ => return None,
    };
    Some(ReplyLine::Complete(reply))
}
