//! The lines that `trellis proxy` and a node add to the beanstalkd protocol. ADR 0022
//! specifies them.

use std::{fmt, fmt::Write as _, net::IpAddr, str::FromStr, str::SplitAsciiWhitespace};

use bytes::BytesMut;
use trellis_types::{GroupId, ResumeRefusal, ResumeRequest, Timestamp, WriteNumber};

use super::{ProtocolError, StatsCounter};

/// The interval between a node's [`Notice::Heartbeat`]s, in milliseconds.
pub const HEARTBEAT_INTERVAL_MS: u64 = 1_000;

/// How long a spare connection waits for its next session, in milliseconds.
pub const SPARE_TIMEOUT_MS: u64 = 60_000;

/// A connection may watch this many tubes even if others have used up the node's limit.
pub const GUARANTEED_WATCHES: usize = 8;

/// Proves that a connection belongs to the proxy that opened the session.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Secret(pub u128);

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret")
    }
}

/// A line from the proxy to a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProxyMessage {
    /// The first line of a session. Its reply is [`Notice::Welcome`] or [`Notice::Unavailable`].
    Hello {
        secret: Secret,
        /// The address to show for the client. Without one, the node shows that of the connection.
        address: Option<IpAddr>,
    },
    /// Numbers the request that follows. It has no reply.
    Write {
        write: WriteNumber,
        /// The latest version of the routing table that the proxy knew when a router first received
        /// the write.
        routing_version: u64,
        /// A node with a routing table may have received this write before.
        is_repeated: bool,
    },
    /// Its reply is [`Notice::Resumed`] or [`Notice::NotResumed`].
    Resume(ResumeRequest),
    /// Stands for malformed input from the client. Its reply is the error.
    Invalid {
        error: ProtocolError,
        counter: Option<StatsCounter>,
    },
    /// The client has half-closed its connection. It has no reply.
    HangUp,
    /// The proxy is stopping or gives up the session, and may close the connection while the client
    /// has jobs. It implies [`Self::HangUp`], and has no reply.
    Stopping,
    /// The client has gone without `quit`. The node closes the connection.
    End,
    /// Precedes `quit` or [`Self::End`]. The node may then send [`Notice::Spare`] instead of
    /// closing the connection.
    Keep,
    /// The proxy has already reported the success of the `use` or `watch` that follows. If the node
    /// refuses it, the node executes no later command. It has no reply.
    Answered,
}

/// A line from a node to the proxy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Notice {
    Welcome(Welcome),
    /// The node is draining or cannot execute commands.
    Unavailable,
    Heartbeat(Heartbeat, SessionReport),
    /// The node is draining or slow, so the proxy should move the session.
    Leave,
    /// The session has moved. This many recorded replies follow.
    Resumed(usize),
    /// The session cannot continue.
    NotResumed(ResumeRefusal),
    /// The session has ended, and the connection waits for another hello.
    Spare,
}

/// What a proxy must know about the node that has accepted its connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Welcome {
    /// The ID of the node's cluster, which is different for each group.
    pub cluster: String,
    pub group: GroupId,
    /// beanstalkd's `max-job-size`.
    pub body_bytes_max: u32,
    pub heartbeat: Heartbeat,
    /// The node works, but the proxy should prefer another.
    pub is_slow: bool,
}

/// Shows that a node can execute commands.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Heartbeat {
    /// The node's estimate of cluster time.
    pub time: Timestamp,
    /// The version of the node's routing table, or 0 if the cluster is not sharded.
    pub routing_version: u64,
}

/// What a node knows about the session on this connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SessionReport {
    /// Whether the session has a reservation in any group.
    pub has_jobs: bool,
    /// The number of bytes that the node has read after the hello, if it is waiting for more.
    pub read_bytes: Option<u64>,
}

const ERRORS: [(ProtocolError, &str); 5] = [
    (ProtocolError::BadFormat, "BAD_FORMAT"),
    (ProtocolError::UnknownCommand, "UNKNOWN_COMMAND"),
    (ProtocolError::ExpectedCrlf, "EXPECTED_CRLF"),
    (ProtocolError::JobTooBig, "JOB_TOO_BIG"),
    (ProtocolError::OutOfMemory, "OUT_OF_MEMORY"),
];

const REFUSALS: [(ResumeRefusal, &str); 5] = [
    (ResumeRefusal::Expired, "EXPIRED"),
    (ResumeRefusal::Superseded, "SUPERSEDED"),
    (ResumeRefusal::MissingReply, "MISSING_REPLY"),
    (ResumeRefusal::OutOfMemory, "OUT_OF_MEMORY"),
    (ResumeRefusal::OtherGroup, "OTHER_GROUP"),
];

impl ProxyMessage {
    /// Appends the line, including its CRLF.
    pub fn encode(&self, out: &mut BytesMut) {
        // Writing to a buffer cannot fail.
        let _ = match *self {
            Self::Hello { secret, address } => {
                let address = address.map_or_else(String::new, |address| format!(" {address}"));
                write!(out, "trellis-hello {:032x}{address}", secret.0)
            }
            Self::Write {
                write,
                routing_version,
                is_repeated,
            } => write!(
                out,
                "trellis-write {} {} {} {routing_version} {is_repeated}",
                write.number, write.first_unanswered, write.time.0
            ),
            Self::Resume(resume) => write!(
                out,
                "trellis-resume {} {} {} {} {}",
                resume.generation,
                resume.first_unanswered,
                resume.time.0,
                resume.has_jobs,
                resume.has_hung_up
            ),
            Self::Invalid { error, counter } => {
                let counter = counter.map_or("-", StatsCounter::key);
                write!(out, "trellis-invalid {} {counter}", keyword(&ERRORS, error))
            }
            Self::HangUp => out.write_str("trellis-hang-up"),
            // To a node that ignores the further word, this is a hang-up.
            Self::Stopping => out.write_str("trellis-hang-up stopping"),
            Self::End => out.write_str("trellis-end"),
            Self::Keep => out.write_str("trellis-keep"),
            Self::Answered => out.write_str("trellis-answered"),
        };
        out.extend_from_slice(b"\r\n");
    }

    /// Parses a line without its CRLF. Further words are ignored, so that a later release can add
    /// some.
    pub(super) fn parse(line: &[u8]) -> Option<Self> {
        let mut words = Words::new(line.strip_prefix(b"trellis-")?)?;
        Some(match words.word()? {
            "hello" => Self::Hello {
                secret: Secret(u128::from_str_radix(words.word()?, 16).ok()?),
                address: words.parse(),
            },
            "write" => Self::Write {
                write: WriteNumber {
                    number: words.parse()?,
                    first_unanswered: words.parse()?,
                    time: Timestamp(words.parse()?),
                },
                routing_version: words.parse()?,
                is_repeated: words.parse()?,
            },
            "resume" => Self::Resume(ResumeRequest {
                generation: words.parse()?,
                first_unanswered: words.parse()?,
                time: Timestamp(words.parse()?),
                has_jobs: words.parse()?,
                has_hung_up: words.parse()?,
            }),
            "invalid" => {
                let (error, key) = (words.keyword(&ERRORS)?, words.word()?);
                let mut counters = StatsCounter::ALL.into_iter();
                let counter = counters.find(|counter| counter.key() == key);
                Self::Invalid { error, counter }
            }
            "hang-up" => match words.word() {
                Some("stopping") => Self::Stopping,
                _ => Self::HangUp,
            },
            "end" => Self::End,
            "keep" => Self::Keep,
            "answered" => Self::Answered,
            _ => return None,
        })
    }
}

impl Notice {
    /// Appends the line, including its CRLF.
    pub fn encode(&self, out: &mut BytesMut) {
        // Writing to a buffer cannot fail.
        let _ = match self {
            Self::Welcome(node) => write!(
                out,
                "WELCOME {} {} {} {} {}{}",
                node.cluster,
                node.group.0,
                node.body_bytes_max,
                node.heartbeat.time.0,
                node.heartbeat.routing_version,
                if node.is_slow { " SLOW" } else { "" }
            ),
            Self::Unavailable => out.write_str("UNAVAILABLE"),
            Self::Heartbeat(beat, report) => {
                let _ = write!(out, "HEARTBEAT {} {}", beat.time.0, beat.routing_version);
                match report.read_bytes {
                    Some(count) => write!(out, " {} {count}", report.has_jobs),
                    None => write!(out, " {} -", report.has_jobs),
                }
            }
            Self::Leave => out.write_str("LEAVE"),
            Self::Spare => out.write_str("SPARE"),
            Self::Resumed(count) => write!(out, "RESUMED {count}"),
            Self::NotResumed(refusal) => {
                write!(out, "NOT_RESUMED {}", keyword(&REFUSALS, *refusal))
            }
        };
        out.extend_from_slice(b"\r\n");
    }

    /// Parses a line. Further words are ignored, so that a later release can add some.
    pub(super) fn parse(line: &[u8]) -> Option<Self> {
        let mut words = Words::new(line)?;
        Some(match words.word()? {
            "WELCOME" => Self::Welcome(Welcome {
                cluster: words.parse()?,
                group: GroupId(words.parse()?),
                body_bytes_max: words.parse()?,
                heartbeat: words.heartbeat()?,
                is_slow: words.contains("SLOW"),
            }),
            "UNAVAILABLE" => Self::Unavailable,
            "HEARTBEAT" => Self::Heartbeat(words.heartbeat()?, words.report()?),
            "LEAVE" => Self::Leave,
            "SPARE" => Self::Spare,
            "RESUMED" => Self::Resumed(words.parse()?),
            "NOT_RESUMED" => Self::NotResumed(words.keyword(&REFUSALS)?),
            _ => return None,
        })
    }
}

fn keyword<T: PartialEq>(table: &[(T, &'static str)], value: T) -> &'static str {
    let entry = table.iter().find(|(candidate, _)| *candidate == value);
    entry.map_or("", |(_, keyword)| keyword)
}

/// The remaining words of a line.
struct Words<'a>(SplitAsciiWhitespace<'a>);

impl<'a> Words<'a> {
    fn new(line: &'a [u8]) -> Option<Self> {
        Some(Self(str::from_utf8(line).ok()?.split_ascii_whitespace()))
    }

    fn word(&mut self) -> Option<&'a str> {
        self.0.next()
    }

    fn contains(&self, flag: &str) -> bool {
        self.0.clone().any(|word| word == flag)
    }

    fn parse<T: FromStr>(&mut self) -> Option<T> {
        self.word()?.parse().ok()
    }

    fn heartbeat(&mut self) -> Option<Heartbeat> {
        Some(Heartbeat {
            time: Timestamp(self.parse()?),
            routing_version: self.parse()?,
        })
    }

    fn report(&mut self) -> Option<SessionReport> {
        Some(SessionReport {
            has_jobs: self.parse()?,
            read_bytes: self.parse(),
        })
    }

    fn keyword<T: Copy>(&mut self, table: &[(T, &str)]) -> Option<T> {
        let word = self.word()?;
        let entry = table.iter().find(|(_, keyword)| *keyword == word);
        entry.map(|(value, _)| *value)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unknown_words_of_a_welcome_are_ignored() {
        for flags in ["", " SLOW"] {
            let line = format!("WELCOME cluster 0 1 2 3{flags}");
            let notice = Notice::parse(format!("{line} UNKNOWN\r\n").as_bytes());
            let mut encoded = BytesMut::new();
            notice.unwrap().encode(&mut encoded);
            assert_eq!(encoded, format!("{line}\r\n"));
        }
    }
}
