use bytes::{Bytes, BytesMut};
use trellis_node::{PinnedBody, SessionReply};
use trellis_types::JobId;
use trellis_wire::beanstalk::{Reply, yaml};

use crate::stats;

/// An answer as the wire knows it: a reply that can be written now, or one whose body is still to
/// be fetched.
pub(crate) enum EncodedReply {
    /// All of it is here.
    Complete(Reply),
    /// Its body is somewhere else.
    NeedsBody(PendingBodyReply),
}

/// A reply whose body is read when the socket has room for it.
pub(crate) struct PendingBodyReply {
    /// `RESERVED`, else `FOUND`.
    is_reserved: bool,
    job: JobId,
    body: PinnedBody,
}

impl PendingBodyReply {
    /// The job whose body is owed, for the log.
    pub(crate) fn job(&self) -> JobId {
        self.job
    }

    /// Bytes of the body.
    pub(crate) fn bytes(&self) -> usize {
        self.body.bytes() as usize
    }

    /// Bytes of memory that it takes up.
    pub(crate) fn memory_bytes(&self) -> usize {
        if self.body.holds_memory() {
            self.bytes()
        } else {
            0
        }
    }

    /// The reply, if its body is in memory.
    pub(crate) fn in_memory(&self) -> Option<Reply> {
        self.body.in_memory().map(|body| self.with_body(body))
    }

    /// The reply; reads the body from disk and may block.
    pub(crate) fn read(&self) -> std::io::Result<Reply> {
        self.body.read().map(|body| self.with_body(body))
    }

    fn with_body(&self, body: Bytes) -> Reply {
        let job = self.job;
        if self.is_reserved {
            Reply::Reserved { job, body }
        } else {
            Reply::Found { job, body }
        }
    }
}

/// Translates one answer. Source: protocol 3.1.
pub(crate) fn to_wire(reply: SessionReply) -> EncodedReply {
    EncodedReply::Complete(match reply {
        SessionReply::Reserved { job, body } => {
            return EncodedReply::NeedsBody(PendingBodyReply {
                is_reserved: true,
                job,
                body,
            });
        }
        SessionReply::Found { job, body } => {
            return EncodedReply::NeedsBody(PendingBodyReply {
                is_reserved: false,
                job,
                body,
            });
        }
        SessionReply::Inserted(job) => Reply::Inserted(job),
        SessionReply::Using(tube) => Reply::Using(tube),
        SessionReply::Watching(count) => Reply::Watching(count),
        SessionReply::NotIgnored => Reply::NotIgnored,
        SessionReply::DeadlineSoon => Reply::DeadlineSoon,
        SessionReply::TimedOut => Reply::TimedOut,
        SessionReply::Deleted => Reply::Deleted,
        SessionReply::Released => Reply::Released,
        SessionReply::Buried => Reply::Buried,
        SessionReply::Touched => Reply::Touched,
        SessionReply::Kicked(count) => Reply::Kicked(count),
        SessionReply::KickedJob => Reply::KickedJob,
        SessionReply::Paused => Reply::Paused,
        SessionReply::NotFound => Reply::NotFound,
        SessionReply::OutOfMemory => Reply::OutOfMemory,
        SessionReply::InternalError => Reply::InternalError,
        // For a moment: the client is about to be told to connect again.
        SessionReply::WrongGroup => Reply::Draining,
        SessionReply::Draining => Reply::Draining,
        SessionReply::JobStats(view) => Reply::Ok(stats::job(&view)),
        SessionReply::TubeStats(tube) => Reply::Ok(stats::tube(&tube)),
        SessionReply::ServerStats(server) => Reply::Ok(stats::server(&server)),
        SessionReply::Tubes(names) => {
            let mut list = yaml::List::new();
            for name in &names {
                list.entry(name);
            }
            Reply::Ok(list.finish())
        }
        SessionReply::Invalid(error) => error.into(),
        // Nobody asks for these here.
        SessionReply::Managed(_) | SessionReply::Pulled(_) => Reply::InternalError,
    })
}

/// Bodies up to this many bytes are copied behind their line, so that the reply goes out as one
/// segment; longer ones are written from where they are.
pub(crate) const COPIED_BODY_BYTES_MAX: usize = 32 * 1024;

/// Appends a whole reply to `out`, except for a long body, which is handed back: behind it comes
/// its CRLF.
pub(crate) fn append_reply(reply: &Reply, out: &mut BytesMut) -> Option<Bytes> {
    match reply.body() {
        Some(body) if body.len() > COPIED_BODY_BYTES_MAX => {
            reply.encode_line(out);
            Some(body.clone())
        }
        _ => {
            reply.encode(out);
            None
        }
    }
}
