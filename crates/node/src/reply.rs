//! The replies that a session sends to its frontend.

use trellis_queue::{
    JobView, TubeView,
    managed::{ManagedReply, MessageView},
};
use trellis_types::{JobId, ResumeRefusal, Seconds, TubeName};
use trellis_wire::beanstalk::ProtocolError;

use crate::{PinnedBody, Reservation, ServerStats};

/// A reply to a client. The frontend encodes it in its own protocol.
///
/// Most variants are the beanstalkd reply of the same name (protocol 3.1).
#[derive(Debug)]
pub enum SessionReply {
    /// The job was created, and is synced to disk on a majority.
    Inserted(JobId),
    /// The tube that the client uses.
    Using(TubeName),
    /// The number of watched tubes.
    Watching(usize),
    /// `ignore` named the only watched tube, which stays watched.
    NotIgnored,
    /// The session has reserved a job.
    Reserved {
        job: JobId,
        /// The body stays pinned until the frontend has written it.
        body: PinnedBody,
        /// The frontend closes the connection if this ends before it has written the job.
        reservation: Reservation,
    },
    /// The result of a peek.
    Found {
        job: JobId,
        /// The body stays pinned until the frontend has written it.
        body: PinnedBody,
    },
    /// No job is ready, and a job that the session has reserved is in the last second of its TTR.
    DeadlineSoon,
    /// The reserve ended without a job.
    TimedOut,
    Deleted,
    Released,
    Buried,
    Touched,
    /// The number of jobs that `kick` moved.
    Kicked(u32),
    /// `kick-job` succeeded.
    KickedJob,
    /// `pause-tube` succeeded.
    Paused,
    /// The job or tube does not exist, or the job's state or holder does not allow the command.
    NotFound,
    /// A limit was reached, or the cluster refuses puts because disk space is low.
    OutOfMemory,
    /// The command failed, or its outcome is unknown. In the latter case the session is then closed
    /// (design 9).
    InternalError,
    /// The put had no effect, because the node is in drain mode or found no leader in time.
    Draining,
    /// The routing table assigns new jobs of this tube to another Raft group, or temporarily to
    /// none.
    WrongGroup,
    /// The reply to `stats-job`.
    JobStats(Box<JobView>),
    /// The reply to `stats-tube`.
    TubeStats(Box<TubeStats>),
    /// The reply to `stats`.
    ServerStats(Box<ServerStats>),
    /// The reply to `list-tubes` or `list-tubes-watched`.
    Tubes(Vec<TubeName>),
    /// The reply to a command for a managed queue, unless it delivers messages.
    Managed(Box<ManagedReply>),
    /// The messages that a pull delivers. The list may be empty.
    Pulled(Vec<DeliveredMessage>),
    /// The client's input was not a valid command.
    Invalid(ProtocolError),
    /// A proxy has moved its client's session to this one (ADR 0022).
    Resumed(Box<ResumedSession>),
    /// The proxy's session cannot continue.
    NotResumed(ResumeRefusal),
}

/// What sessions, routers and links need to know about a reply.
#[derive(Default)]
pub(crate) struct ReplyProperties<'a> {
    /// The body of a beanstalkd reply.
    pub(crate) body: Option<&'a PinnedBody>,
    /// The job that it hands to a beanstalkd client.
    pub(crate) reserved: Option<JobId>,
    /// The messages that it hands to a worker.
    pub(crate) pulled: &'a [DeliveredMessage],
    /// A group that does not own the request's tube would give such a reply too.
    pub(crate) may_report_empty: bool,
}

impl SessionReply {
    /// Returns the approximate encoded size of a list of tubes, or 0 for any other reply.
    pub fn list_bytes(&self) -> usize {
        let Self::Tubes(names) = self else {
            return 0;
        };
        names
            .iter()
            .map(|name| name.as_str().len() + "- \n".len())
            .sum()
    }

    #[deny(
        clippy::wildcard_enum_match_arm,
        clippy::match_wildcard_for_single_variants
    )]
    pub(crate) fn properties(&self) -> ReplyProperties<'_> {
        let plain = ReplyProperties::default();
        match self {
            Self::Reserved { job, body, .. } => ReplyProperties {
                body: Some(body),
                reserved: Some(*job),
                ..plain
            },
            Self::Found { body, .. } => ReplyProperties {
                body: Some(body),
                ..plain
            },
            Self::Pulled(pulled) => ReplyProperties { pulled, ..plain },
            Self::NotFound | Self::TimedOut | Self::Kicked(0) | Self::TubeStats(_) => {
                ReplyProperties {
                    may_report_empty: true,
                    ..plain
                }
            }
            Self::Kicked(1..)
            | Self::Inserted(_)
            | Self::Using(_)
            | Self::Watching(_)
            | Self::NotIgnored
            | Self::DeadlineSoon
            | Self::Deleted
            | Self::Released
            | Self::Buried
            | Self::Touched
            | Self::KickedJob
            | Self::Paused
            | Self::OutOfMemory
            | Self::InternalError
            | Self::Draining
            | Self::WrongGroup
            | Self::JobStats(_)
            | Self::ServerStats(_)
            | Self::Tubes(_)
            | Self::Managed(_)
            | Self::Invalid(_)
            | Self::Resumed(_)
            | Self::NotResumed(_) => plain,
        }
    }
}

/// What a session has received from the one that it resumes.
#[derive(Debug)]
pub struct ResumedSession {
    /// The replies that the proxy has missed, in order.
    pub replies: Vec<SessionReply>,
    /// The reserved jobs.
    pub jobs: Vec<JobId>,
}

/// A message that a pull returned.
#[derive(Debug)]
pub struct DeliveredMessage {
    /// The message's state after the pull was applied.
    pub message: Box<MessageView>,
    /// The body stays pinned until the frontend has written it.
    pub body: PinnedBody,
    /// Whether the pull was a retry, and an earlier reply to it already contained this message.
    pub replayed: bool,
}

impl DeliveredMessage {
    /// Returns the queue of a pull's messages, and each with its attempt number.
    pub(crate) fn leases(delivered: &[Self]) -> Option<(TubeName, Vec<(JobId, u32)>)> {
        let queue = delivered.first()?.message.queue.clone();
        let lease = |item: &Self| (item.message.job, item.message.attempt);
        Some((queue, delivered.iter().map(lease).collect()))
    }
}

/// The values of `stats-tube` (protocol 7.3).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TubeStats {
    /// The values that come from the replicated state.
    pub view: TubeView,
    /// The number of connections that use the tube, summed over the nodes that responded.
    pub using: u64,
    /// The number of connections that watch the tube, summed over the nodes that responded.
    pub watching: u64,
}

impl TubeStats {
    /// Returns the reply to `stats-tube` in which every number is zero.
    pub(crate) fn empty_reply(tube: &TubeName) -> SessionReply {
        let view = TubeView {
            name: tube.clone(),
            urgent: 0,
            ready: 0,
            reserved: 0,
            delayed: 0,
            buried: 0,
            total_jobs: 0,
            waiting: 0,
            deletes: 0,
            pauses: 0,
            pause: Seconds(0),
            pause_left_seconds: 0,
        };
        SessionReply::TubeStats(Box::new(Self {
            view,
            using: 0,
            watching: 0,
        }))
    }
}
