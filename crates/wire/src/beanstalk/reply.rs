//! The replies of a beanstalkd server, and their encoding.

use bytes::{Bytes, BytesMut};
use trellis_types::{JobId, TubeName};

use super::{ProtocolError, decimal::put_decimal};

/// A reply from the server (protocol 3.1 and 1.9).
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reply {
    /// `INSERTED <id>`
    Inserted(JobId),
    /// `BURIED <id>`: beanstalkd's reply to a put when it lacks the memory to make the job ready.
    /// Trellis never sends it.
    InsertedBuried(JobId),
    /// `BURIED`, the reply to `bury`. beanstalkd can also send it in reply to `release`.
    Buried,
    /// `USING <tube>`
    Using(TubeName),
    /// `RESERVED <id> <bytes>`, followed by the job's body.
    Reserved { job: JobId, body: Bytes },
    /// `DEADLINE_SOON`
    DeadlineSoon,
    /// `TIMED_OUT`
    TimedOut,
    /// `DELETED`
    Deleted,
    /// `RELEASED`
    Released,
    /// `TOUCHED`
    Touched,
    /// `WATCHING <count>`, with the number of watched tubes.
    Watching(usize),
    /// `NOT_IGNORED`
    NotIgnored,
    /// `FOUND <id> <bytes>`, followed by the job's body.
    Found { job: JobId, body: Bytes },
    /// `KICKED <count>`, the reply to `kick`.
    Kicked(u32),
    /// `KICKED`, the reply to `kick-job`.
    KickedJob,
    /// `PAUSED`
    Paused,
    /// `NOT_FOUND`
    NotFound,
    /// `OUT_OF_MEMORY`
    OutOfMemory,
    /// `INTERNAL_ERROR`
    InternalError,
    /// `DRAINING`
    Draining,
    /// `BAD_FORMAT`
    BadFormat,
    /// `UNKNOWN_COMMAND`
    UnknownCommand,
    /// `EXPECTED_CRLF`
    ExpectedCrlf,
    /// `JOB_TOO_BIG`
    JobTooBig,
    /// `OK <bytes>`, followed by a document from the [`yaml`](super::yaml) module.
    Ok(Bytes),
}

impl From<ProtocolError> for Reply {
    fn from(error: ProtocolError) -> Self {
        match error {
            ProtocolError::BadFormat => Self::BadFormat,
            ProtocolError::UnknownCommand => Self::UnknownCommand,
            ProtocolError::ExpectedCrlf => Self::ExpectedCrlf,
            ProtocolError::JobTooBig => Self::JobTooBig,
            ProtocolError::OutOfMemory => Self::OutOfMemory,
            ProtocolError::Draining => Self::Draining,
        }
    }
}

impl Reply {
    /// Appends the complete reply: its line and, if it has a body, the body and a CRLF.
    pub fn encode(&self, out: &mut BytesMut) {
        self.encode_line(out);
        if let Some(body) = self.body() {
            out.reserve(body.len() + 2);
            out.extend_from_slice(body);
            out.extend_from_slice(b"\r\n");
        }
    }

    /// Returns the body that follows the reply line, if there is one.
    ///
    /// With [`Self::encode_line`], this lets the caller write a large body to the socket without
    /// copying it. The caller must then write the final CRLF.
    pub fn body(&self) -> Option<&Bytes> {
        match self {
            Self::Reserved { body, .. } | Self::Found { body, .. } | Self::Ok(body) => Some(body),
            _ => None,
        }
    }

    /// Appends only the reply line, including its CRLF.
    pub fn encode_line(&self, out: &mut BytesMut) {
        match self {
            Self::Inserted(job) => put_number_line(out, b"INSERTED ", job.0),
            Self::InsertedBuried(job) => put_number_line(out, b"BURIED ", job.0),
            Self::Buried => out.extend_from_slice(b"BURIED\r\n"),
            Self::Using(tube) => {
                out.extend_from_slice(b"USING ");
                out.extend_from_slice(tube.as_str().as_bytes());
                out.extend_from_slice(b"\r\n");
            }
            Self::Reserved { job, body } => put_job_line(out, b"RESERVED ", *job, body),
            Self::DeadlineSoon => out.extend_from_slice(b"DEADLINE_SOON\r\n"),
            Self::TimedOut => out.extend_from_slice(b"TIMED_OUT\r\n"),
            Self::Deleted => out.extend_from_slice(b"DELETED\r\n"),
            Self::Released => out.extend_from_slice(b"RELEASED\r\n"),
            Self::Touched => out.extend_from_slice(b"TOUCHED\r\n"),
            Self::Watching(count) => put_number_line(out, b"WATCHING ", *count as u64),
            Self::NotIgnored => out.extend_from_slice(b"NOT_IGNORED\r\n"),
            Self::Found { job, body } => put_job_line(out, b"FOUND ", *job, body),
            Self::Kicked(count) => put_number_line(out, b"KICKED ", u64::from(*count)),
            Self::KickedJob => out.extend_from_slice(b"KICKED\r\n"),
            Self::Paused => out.extend_from_slice(b"PAUSED\r\n"),
            Self::NotFound => out.extend_from_slice(b"NOT_FOUND\r\n"),
            Self::OutOfMemory => out.extend_from_slice(b"OUT_OF_MEMORY\r\n"),
            Self::InternalError => out.extend_from_slice(b"INTERNAL_ERROR\r\n"),
            Self::Draining => out.extend_from_slice(b"DRAINING\r\n"),
            Self::BadFormat => out.extend_from_slice(b"BAD_FORMAT\r\n"),
            Self::UnknownCommand => out.extend_from_slice(b"UNKNOWN_COMMAND\r\n"),
            Self::ExpectedCrlf => out.extend_from_slice(b"EXPECTED_CRLF\r\n"),
            Self::JobTooBig => out.extend_from_slice(b"JOB_TOO_BIG\r\n"),
            Self::Ok(yaml) => put_number_line(out, b"OK ", yaml.len() as u64),
        }
    }
}

fn put_number_line(out: &mut BytesMut, prefix: &[u8], number: u64) {
    out.extend_from_slice(prefix);
    put_decimal(out, number);
    out.extend_from_slice(b"\r\n");
}

fn put_job_line(out: &mut BytesMut, prefix: &[u8], job: JobId, body: &Bytes) {
    out.extend_from_slice(prefix);
    put_decimal(out, job.0);
    out.extend_from_slice(b" ");
    put_decimal(out, body.len() as u64);
    out.extend_from_slice(b"\r\n");
}
