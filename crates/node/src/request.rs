//! The requests that a frontend submits to a session.

use trellis_queue::{Command, managed::SendCommand};
use trellis_types::{Seconds, SessionKey, TubeName, WriteNumber};
use trellis_wire::beanstalk::{ProtocolError, Request, StatsCounter};

/// A request from a client. The requests of one session take effect, and are answered, in the order
/// of submission (protocol 5).
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SessionRequest {
    /// A beanstalkd command. The session supplies the used and watched tubes.
    Beanstalk(Request),
    /// A state machine command that the beanstalkd protocol lacks, such as a command for a managed
    /// queue.
    Command(Box<Command>),
    /// A beanstalkd command from a router, which tracks the client's tubes itself in a sharded
    /// cluster.
    Routed(Box<RoutedRequest>),
    /// A router's client starts or stops using or watching a tube. Success is reported as
    /// [`SessionReply::Using`](crate::SessionReply::Using).
    TubeRef(Box<TubeRefChange>),
    /// A write of a session that `trellis proxy` can resume. Sessions and routers unwrap it when
    /// they queue it.
    Numbered(Box<WriteTag>, Box<SessionRequest>),
    /// Input that is not a valid command. It passes through the session so that its reply,
    /// [`SessionReply::Invalid`](crate::SessionReply::Invalid), keeps its position among the
    /// others.
    Invalid {
        error: ProtocolError,
        /// The command counter to increment despite the error (protocol 4.5).
        counter: Option<StatsCounter>,
    },
}

/// A beanstalkd command together with the tubes that it applies to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RoutedRequest {
    pub request: Request,
    /// The tube that the client uses. Only commands such as `put` and `kick` read it.
    pub used: TubeName,
    /// The client's watched tubes that belong to this Raft group. Only reserves need them.
    pub watched: Vec<TubeName>,
}

/// Identifies a write of a resumable session (ADR 0022).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WriteTag {
    pub key: SessionKey,
    pub write: WriteNumber,
    /// The version of the routing table that the proxy knows.
    pub routing_version: u64,
    /// Another router may have received this write.
    pub is_repeated: bool,
}

/// Adds or removes one of a session's references to a tube.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TubeRefChange {
    pub tube: TubeName,
    /// True for a watched tube, and false for the used tube.
    pub is_watch: bool,
    /// True to add the reference, and false to remove it.
    pub is_add: bool,
}

impl From<Request> for SessionRequest {
    fn from(request: Request) -> Self {
        Self::Beanstalk(request)
    }
}

/// How a request changes the node's statistics, whether or not it succeeds.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct RequestStats {
    /// The command counter to increment.
    pub(crate) counter: Option<StatsCounter>,
    /// The connection counts as a producer from now on.
    pub(crate) marks_producer: bool,
    /// The connection counts as a worker from now on.
    pub(crate) marks_worker: bool,
}

/// How routers and draining nodes treat a beanstalkd command. All are false for other requests.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct RequestProperties {
    /// It can be retried even if it may have been executed: it is read-only, or its effect ends
    /// with the session.
    pub(crate) is_retryable: bool,
    /// It is a put or a write to one job that reserves nothing. A router starts other requests
    /// before it has the reply.
    pub(crate) is_pipelined_write: bool,
    /// Its reply may report a tube as empty or missing.
    pub(crate) inspects_tube: bool,
    /// It is a write that goes to the group that owns its tube.
    pub(crate) writes_tube: bool,
    /// It reserves the next job of the watched tubes.
    pub(crate) is_reserve: bool,
    /// How long such a reserve waits. `None` means indefinitely.
    pub(crate) timeout: Option<Seconds>,
    /// The size of the job body that it carries.
    pub(crate) body_bytes: usize,
    /// It may give the session the reservation of the job that it names.
    pub(crate) may_take_over: bool,
}

impl RequestProperties {
    /// Whether it is `reserve-with-timeout 0`.
    pub(crate) fn is_poll(&self) -> bool {
        self.timeout == Some(Seconds(0))
    }

    /// Whether it is a reserve that may wait for a job.
    pub(crate) fn may_block(&self) -> bool {
        self.is_reserve && !self.is_poll()
    }
}

impl SessionRequest {
    #[deny(
        clippy::wildcard_enum_match_arm,
        clippy::match_wildcard_for_single_variants
    )]
    pub(crate) fn properties(&self) -> RequestProperties {
        let plain = RequestProperties::default();
        let Some(request) = self.as_beanstalk() else {
            return plain;
        };
        let reserve = RequestProperties {
            is_retryable: true,
            inspects_tube: true,
            is_reserve: true,
            ..plain
        };
        match request {
            Request::Put { body, .. } => RequestProperties {
                body_bytes: body.len(),
                is_pipelined_write: true,
                writes_tube: true,
                ..plain
            },
            Request::Kick { .. } | Request::PauseTube { .. } => RequestProperties {
                writes_tube: true,
                inspects_tube: true,
                ..plain
            },
            Request::Reserve => reserve,
            Request::ReserveWithTimeout(timeout) => RequestProperties {
                timeout: Some(*timeout),
                ..reserve
            },
            Request::ReserveJob(_) => RequestProperties {
                may_take_over: true,
                ..plain
            },
            Request::Touch(_) => RequestProperties {
                may_take_over: true,
                is_pipelined_write: true,
                ..plain
            },
            Request::Delete(_)
            | Request::Release { .. }
            | Request::Bury { .. }
            | Request::KickJob(_) => RequestProperties {
                is_pipelined_write: true,
                ..plain
            },
            Request::PeekReady
            | Request::PeekDelayed
            | Request::PeekBuried
            | Request::StatsTube(_) => RequestProperties {
                is_retryable: true,
                inspects_tube: true,
                ..plain
            },
            Request::Peek(_) | Request::StatsJob(_) | Request::Stats | Request::ListTubes => {
                RequestProperties {
                    is_retryable: true,
                    ..plain
                }
            }
            Request::Use(_)
            | Request::Watch(_)
            | Request::Ignore(_)
            | Request::ListTubesWatched
            | Request::ListTubeUsed
            | Request::Quit => plain,
        }
    }

    /// Whether this is a pull that leases messages, and whose retry would not receive them.
    pub(crate) fn is_unrepeatable_pull(&self) -> bool {
        let Self::Command(command) = self else {
            return false;
        };
        matches!(&**command, Command::Pull(pull) if pull.lease && pull.idempotency_key.is_none())
    }

    /// Separates a numbered request into its tag and the request itself.
    pub(crate) fn untag(self) -> (Option<Box<WriteTag>>, Self) {
        match self {
            Self::Numbered(tag, request) => (Some(tag), *request),
            request => (None, request),
        }
    }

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
            Self::Numbered(_, request) => request.stats(),
            // These are not beanstalkd commands, or the client's router counts them on its own
            // node.
            Self::Command(_) | Self::Routed(_) | Self::TubeRef(_) => RequestStats::default(),
        }
    }

    /// Returns the beanstalkd command, whether it is routed or not.
    pub(crate) fn as_beanstalk(&self) -> Option<&Request> {
        match self {
            Self::Beanstalk(request) => Some(request),
            Self::Routed(routed) => Some(&routed.request),
            Self::Numbered(_, request) => request.as_beanstalk(),
            Self::Command(_) | Self::TubeRef(_) | Self::Invalid { .. } => None,
        }
    }

    /// Estimates the memory that this request occupies until it is answered.
    pub(crate) fn memory_bytes(&self) -> usize {
        let contents = match self {
            Self::Routed(routed) => 32 * (1 + routed.watched.len()),
            Self::Command(command) => command_bytes(command),
            Self::Beanstalk(_) | Self::Numbered(..) | Self::TubeRef(_) | Self::Invalid { .. } => 0,
        };
        OVERHEAD_BYTES + contents + self.properties().body_bytes
    }
}

/// The memory of a request without its contents.
const OVERHEAD_BYTES: usize = 64;

pub(crate) fn command_bytes(command: &Command) -> usize {
    match command {
        Command::Put { body, .. } => body.len(),
        Command::Send(send) => send_bytes(send),
        Command::ReplaceDocument(replace) => {
            let value = replace.value.as_ref().map_or(0, |value| value.len());
            value + replace.send.as_ref().map_or(0, send_bytes)
        }
        Command::SetQueue(set) => 3 * OVERHEAD_BYTES + set.annotations.len(),
        Command::Settle(settle) => {
            let responses = settle.items.iter().flat_map(|item| &item.response);
            let errors: usize = responses.map(|response| response.full_error.len()).sum();
            errors + 32 * command.properties().weight
        }
        Command::Numbered(numbered) => command_bytes(&numbered.command),
        Command::Reserve { .. }
        | Command::ReserveJob { .. }
        | Command::Delete { .. }
        | Command::Release { .. }
        | Command::Bury { .. }
        | Command::Touch { .. }
        | Command::Kick { .. }
        | Command::KickChunk { .. }
        | Command::KickJob { .. }
        | Command::PauseTube { .. }
        | Command::CancelReserve
        | Command::CloseSession { .. }
        | Command::Claim(_)
        | Command::KeepPause(_)
        | Command::TubeRef { .. }
        | Command::DropQueue(_)
        | Command::Pull(_)
        | Command::Bulk(_)
        | Command::Identify(_)
        | Command::Resume(_)
        | Command::Undecodable => 32 * command.properties().weight,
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
