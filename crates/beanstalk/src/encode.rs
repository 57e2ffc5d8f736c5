//! Converts a session's replies to the beanstalkd wire format.

use bytes::{Bytes, BytesMut};
use trellis_node::{PinnedBody, Reservation, SessionReply};
use trellis_types::JobId;
use trellis_wire::beanstalk::{Reply, proxy::Notice, yaml};

use crate::stats;

/// A session's reply, converted to the beanstalkd protocol.
pub(crate) enum EncodedReply {
    /// The reply can be written as it is.
    Complete(Reply),
    /// The reply includes a job body, which may have to be read from disk first.
    NeedsBody(PendingBodyReply),
    /// A line for a proxy, and the replies that follow it.
    Notice(Notice, Vec<SessionReply>),
}

/// A `RESERVED` or `FOUND` reply whose body is pinned but not loaded yet.
pub(crate) struct PendingBodyReply {
    /// Set for `RESERVED`, and not for `FOUND`.
    reservation: Option<Reservation>,
    job: JobId,
    body: PinnedBody,
}

impl PendingBodyReply {
    pub(crate) fn job(&self) -> JobId {
        self.job
    }

    pub(crate) fn is_peek(&self) -> bool {
        self.reservation.is_none()
    }

    pub(crate) fn reservation(&self) -> Option<&Reservation> {
        self.reservation.as_ref()
    }

    /// Returns whether this is a `RESERVED` that must no longer be sent.
    pub(crate) fn is_stale(&self) -> bool {
        self.reservation().is_some_and(Reservation::has_ended)
    }

    /// Returns whether the body is still in another group.
    pub(crate) fn is_remote(&self) -> bool {
        self.body.is_remote()
    }

    /// See [`PinnedBody::into_local`].
    pub(crate) fn into_local(self) -> impl Future<Output = std::io::Result<Self>> + Send {
        let Self {
            reservation,
            job,
            body,
        } = self;
        let download = body.into_local();
        async move {
            let body = download.await?;
            Ok(Self {
                reservation,
                job,
                body,
            })
        }
    }

    /// Returns the size of the body.
    pub(crate) fn bytes(&self) -> usize {
        self.body.bytes() as usize
    }

    /// Returns the bytes of memory that the pinned body occupies.
    pub(crate) fn memory_bytes(&self) -> usize {
        if self.body.holds_memory() {
            self.bytes()
        } else {
            0
        }
    }

    /// Returns the complete reply if its body is in memory.
    pub(crate) fn in_memory(&self) -> Option<Reply> {
        self.body.in_memory().map(|body| self.with_body(body))
    }

    /// Returns the complete reply. This may block to read the body from disk.
    pub(crate) fn read(&self) -> std::io::Result<Reply> {
        self.body.read().map(|body| self.with_body(body))
    }

    fn with_body(&self, body: Bytes) -> Reply {
        let job = self.job;
        if self.reservation.is_some() {
            Reply::Reserved { job, body }
        } else {
            Reply::Found { job, body }
        }
    }
}

/// Converts a session's reply (protocol 3.1).
pub(crate) fn to_wire(reply: SessionReply) -> EncodedReply {
    EncodedReply::Complete(match reply {
        SessionReply::Reserved {
            job,
            body,
            reservation,
        } => {
            return EncodedReply::NeedsBody(PendingBodyReply {
                reservation: Some(reservation),
                job,
                body,
            });
        }
        SessionReply::Found { job, body } => {
            return EncodedReply::NeedsBody(PendingBodyReply {
                reservation: None,
                job,
                body,
            });
        }
        SessionReply::Resumed(resumed) => {
            return EncodedReply::Notice(Notice::Resumed(resumed.replies.len()), resumed.replies);
        }
        SessionReply::NotResumed(refusal) => {
            return EncodedReply::Notice(Notice::NotResumed(refusal), Vec::new());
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
        // This is temporary: the node is about to close the connection, and the client's next one
        // gets a router.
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
        // No beanstalkd command has these replies.
        SessionReply::Managed(_) | SessionReply::Pulled(_) => Reply::InternalError,
    })
}

/// Bodies up to this size are copied after their reply line, so that the reply is one contiguous
/// buffer. Larger ones are written without copying.
pub(crate) const COPIED_BODY_BYTES_MAX: usize = 32 * 1024;

/// Appends a reply to `out`. For a large body it appends only the reply line and returns the body,
/// which the caller must write next, followed by CRLF.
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
