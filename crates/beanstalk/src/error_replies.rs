//! Counts error replies by protocol keyword, for metrics.

use std::sync::atomic::{AtomicU64, Ordering};

use trellis_node::SessionReply;
use trellis_wire::beanstalk::ProtocolError;

/// The keywords of the error replies. `TIMED_OUT` and `DEADLINE_SOON` are not included, because
/// they are normal results of a reserve.
const ERROR_KEYWORDS: [&str; 9] = [
    "BAD_FORMAT",
    "UNKNOWN_COMMAND",
    "EXPECTED_CRLF",
    "JOB_TOO_BIG",
    "NOT_FOUND",
    "NOT_IGNORED",
    "OUT_OF_MEMORY",
    "INTERNAL_ERROR",
    "DRAINING",
];

/// The number of error replies of each kind that the frontend has sent since it started.
#[derive(Debug, Default)]
pub struct ErrorReplies([AtomicU64; ERROR_KEYWORDS.len()]);

impl ErrorReplies {
    /// Returns each error keyword with its count.
    pub fn counts(&self) -> Vec<(&'static str, u64)> {
        let counts = self.0.iter().map(|count| count.load(Ordering::Relaxed));
        ERROR_KEYWORDS.into_iter().zip(counts).collect()
    }

    /// Counts a reply if it is an error.
    #[deny(
        clippy::wildcard_enum_match_arm,
        clippy::match_wildcard_for_single_variants
    )]
    pub(crate) fn record(&self, reply: &SessionReply) {
        let index = match reply {
            SessionReply::Invalid(ProtocolError::BadFormat) => 0,
            SessionReply::Invalid(ProtocolError::UnknownCommand) => 1,
            SessionReply::Invalid(ProtocolError::ExpectedCrlf) => 2,
            SessionReply::Invalid(ProtocolError::JobTooBig) => 3,
            SessionReply::NotFound => 4,
            SessionReply::NotIgnored => 5,
            SessionReply::OutOfMemory | SessionReply::Invalid(ProtocolError::OutOfMemory) => 6,
            SessionReply::InternalError => 7,
            SessionReply::Draining
            | SessionReply::WrongGroup
            | SessionReply::Invalid(ProtocolError::Draining) => 8,
            SessionReply::Inserted(_)
            | SessionReply::Using(_)
            | SessionReply::Watching(_)
            | SessionReply::Reserved { .. }
            | SessionReply::Found { .. }
            | SessionReply::DeadlineSoon
            | SessionReply::TimedOut
            | SessionReply::Deleted
            | SessionReply::Released
            | SessionReply::Buried
            | SessionReply::Touched
            | SessionReply::Kicked(_)
            | SessionReply::KickedJob
            | SessionReply::Paused
            | SessionReply::JobStats(_)
            | SessionReply::TubeStats(_)
            | SessionReply::ServerStats(_)
            | SessionReply::Tubes(_)
            | SessionReply::Managed(_)
            | SessionReply::Pulled(_)
            | SessionReply::Resumed(_)
            | SessionReply::NotResumed(_) => return,
        };
        self.0[index].fetch_add(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use trellis_wire::beanstalk::Reply;

    use super::*;
    use crate::encode::{EncodedReply, to_wire};

    #[test]
    fn each_error_is_counted_under_its_protocol_keyword() {
        let protocol_errors = [
            ProtocolError::BadFormat,
            ProtocolError::UnknownCommand,
            ProtocolError::ExpectedCrlf,
            ProtocolError::JobTooBig,
            ProtocolError::OutOfMemory,
            ProtocolError::Draining,
        ];
        let errors = protocol_errors.map(SessionReply::Invalid);
        let others = [
            SessionReply::NotFound,
            SessionReply::NotIgnored,
            SessionReply::OutOfMemory,
            SessionReply::InternalError,
            SessionReply::Draining,
        ];
        for session_reply in errors.into_iter().chain(others) {
            let replies = ErrorReplies::default();
            replies.record(&session_reply);
            let EncodedReply::Complete(reply) = to_wire(session_reply) else {
                unreachable!("no error has a body");
            };
            let sent = reply_line(&reply);
            for (keyword, count) in replies.counts() {
                assert_eq!(count, u64::from(sent == keyword), "{keyword} for {sent}");
            }
        }
        let replies = ErrorReplies::default();
        replies.record(&SessionReply::TimedOut);
        assert!(replies.counts().iter().all(|(_, count)| *count == 0));
    }

    fn reply_line(reply: &Reply) -> String {
        let mut line = bytes::BytesMut::new();
        reply.encode(&mut line);
        String::from_utf8_lossy(&line).trim_end().to_owned()
    }
}
