use trellis_queue::{Command, managed::SendCommand};
use trellis_types::TubeName;
use trellis_wire::beanstalk::{ProtocolError, Request, StatsCounter};

/// What a door hands in for a client. Calls of one connection take effect, and are answered, in the
/// order in which they were submitted.
///
/// Source: protocol 5.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SessionRequest {
    /// A command.
    Beanstalk(Request),
    /// What beanstalkd's protocol has no word for: [`Answer::Told`](crate::Answer::Told) and
    /// [`Answer::Pulled`](crate::Answer::Pulled).
    Command(Box<Command>),
    /// A command of a client whose tubes are known elsewhere: it is in touch with several groups.
    Routed(Box<RoutedRequest>),
    /// Such a client begins or ceases to use or watch a tube. Answered with
    /// [`Answer::Using`](crate::Answer::Using).
    TubeRef(Box<TubeRefChange>),
    /// Something that is none. It goes through the node all the same, to have its place among the
    /// answers: [`Answer::Refused`](crate::Answer::Refused).
    Invalid {
        /// What was wrong with it.
        error: ProtocolError,
        /// The counter that it raises all the same (protocol 4.5).
        counter: Option<StatsCounter>,
    },
}

/// A command and what it is about.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RoutedRequest {
    /// The command.
    pub request: Request,
    /// The client's used tube, if the command is about it.
    pub used: TubeName,
    /// Those of its watched tubes that this group owns, if the command is about them.
    pub watched: Vec<TubeName>,
}

/// An interest that begins or ends.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TubeRefChange {
    /// In which tube.
    pub tube: TubeName,
    /// The client watches it; else it uses it.
    pub is_watch: bool,
    /// Whether the interest begins.
    pub is_add: bool,
}

impl From<Request> for SessionRequest {
    fn from(request: Request) -> Self {
        Self::Beanstalk(request)
    }
}

/// What a call counts for when its turn comes, whatever its outcome.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct RequestStats {
    pub(crate) counter: Option<StatsCounter>,
    /// It makes its connection a producer.
    pub(crate) marks_producer: bool,
    /// It makes its connection a worker.
    pub(crate) marks_worker: bool,
}

impl SessionRequest {
    pub(crate) fn stats(&self) -> RequestStats {
        match self {
            Self::Beanstalk(request) => RequestStats {
                counter: request.stats_counter(),
                marks_producer: matches!(request, Request::Put { .. }),
                marks_worker: matches!(request, Request::Reserve | Request::ReserveWithTimeout(_)),
            },
            Self::Invalid { error, counter } => RequestStats {
                counter: *counter,
                marks_producer: error.marks_as_producer(),
                marks_worker: false,
            },
            // Those of a client of several groups are counted where he is.
            Self::Command(_) | Self::Routed(_) | Self::TubeRef(_) => RequestStats::default(),
        }
    }

    /// The command of beanstalkd's protocol, if it is one.
    pub(crate) fn as_beanstalk(&self) -> Option<&Request> {
        match self {
            Self::Beanstalk(request) => Some(request),
            Self::Routed(routed) => Some(&routed.request),
            Self::Command(_) | Self::TubeRef(_) | Self::Invalid { .. } => None,
        }
    }

    /// Bytes that this call keeps in memory while it is not answered, roughly.
    pub(crate) fn memory_bytes(&self) -> usize {
        const OVERHEAD_BYTES: usize = 64;
        match self {
            Self::Beanstalk(Request::Put { body, .. }) => OVERHEAD_BYTES + body.len(),
            Self::Routed(routed) => match &routed.request {
                Request::Put { body, .. } => 2 * OVERHEAD_BYTES + body.len(),
                _ => OVERHEAD_BYTES + 32 * (1 + routed.watched.len()),
            },
            Self::Command(command) => match &**command {
                Command::Send(send) => OVERHEAD_BYTES + send_bytes(send),
                Command::ReplaceDocument(replace) => {
                    let value = replace.value.as_ref().map_or(0, |value| value.len());
                    OVERHEAD_BYTES + value + replace.send.as_ref().map_or(0, send_bytes)
                }
                Command::SetQueue(set) => 4 * OVERHEAD_BYTES + set.annotations.len(),
                other => OVERHEAD_BYTES + 32 * other.weight(),
            },
            _ => OVERHEAD_BYTES,
        }
    }
}

fn send_bytes(send: &SendCommand) -> usize {
    let message = |message: &trellis_queue::managed::Message| {
        let labels = message.labels.iter();
        let labels: usize = labels.map(|(name, value)| name.len() + value.len()).sum();
        message.body.len() + labels + 128
    };
    send.messages.iter().map(message).sum()
}
