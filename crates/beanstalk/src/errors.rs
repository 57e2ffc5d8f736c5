use std::sync::atomic::{AtomicU64, Ordering};

use trellis_node::Answer;
use trellis_wire::beanstalk::Refusal;

/// The replies that tell a client that something was not done, in the protocol's words. Not among them: `TIMED_OUT` and
/// `DEADLINE_SOON`, which are what a worker asked for.
const WORDS: [&str; 9] = [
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

/// How often the clients of a door were told each of them, since the start.
#[derive(Debug, Default)]
pub struct ErrorReplies([AtomicU64; WORDS.len()]);

impl ErrorReplies {
    /// Each word and how often it was said.
    pub fn counts(&self) -> Vec<(&'static str, u64)> {
        let counts = self.0.iter().map(|count| count.load(Ordering::Relaxed));
        WORDS.into_iter().zip(counts).collect()
    }

    /// Counts an answer if it is an error.
    pub(crate) fn note(&self, answer: &Answer) {
        let at = match answer {
            Answer::Refused(Refusal::BadFormat) => 0,
            Answer::Refused(Refusal::UnknownCommand) => 1,
            Answer::Refused(Refusal::ExpectedCrlf) => 2,
            Answer::Refused(Refusal::JobTooBig) => 3,
            Answer::NotFound => 4,
            Answer::NotIgnored => 5,
            Answer::OutOfMemory | Answer::Refused(Refusal::OutOfMemory) => 6,
            Answer::InternalError => 7,
            Answer::Draining | Answer::Elsewhere => 8,
            _ => return,
        };
        self.0[at].fetch_add(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use trellis_wire::beanstalk::Reply;

    use super::*;
    use crate::replies::{Wired, wired};

    #[test]
    fn each_error_is_counted_under_the_word_that_the_client_reads() {
        let refusals = [
            Refusal::BadFormat,
            Refusal::UnknownCommand,
            Refusal::ExpectedCrlf,
            Refusal::JobTooBig,
            Refusal::OutOfMemory,
        ];
        let errors = refusals.map(Answer::Refused);
        let others = [
            Answer::NotFound,
            Answer::NotIgnored,
            Answer::OutOfMemory,
            Answer::InternalError,
            Answer::Draining,
        ];
        for answer in errors.into_iter().chain(others) {
            let replies = ErrorReplies::default();
            replies.note(&answer);
            let Wired::Whole(reply) = wired(answer) else {
                unreachable!("no error has a body");
            };
            let said = word(&reply);
            for (word, count) in replies.counts() {
                assert_eq!(count, u64::from(said == word), "{word} for {said}");
            }
        }
        let replies = ErrorReplies::default();
        replies.note(&Answer::TimedOut);
        assert!(replies.counts().iter().all(|(_, count)| *count == 0));
    }

    fn word(reply: &Reply) -> String {
        let mut line = bytes::BytesMut::new();
        reply.encode(&mut line);
        String::from_utf8_lossy(&line).trim_end().to_owned()
    }
}
