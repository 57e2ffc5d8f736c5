//! The messages between a client, its router and the group sessions.

use std::sync::Arc;

use tokio::sync::{mpsc, oneshot};
use trellis_types::{GroupId, JobId, Priority};

use crate::{ClientRights, CloseReason, SessionReply, SessionRequest, session::EndCause};

/// A group's response to a poll: its ready jobs and reservations, as they concern one client.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct JobAvailability {
    /// The priority and the age, in milliseconds, of the best ready job in the polled tubes. An age
    /// is used because the cluster times of two groups are not comparable.
    pub(crate) ready: Option<(Priority, u64)>,
    /// The client has a reservation in the group.
    pub(crate) has_reservations: bool,
    /// One of those reservations expires within a second, so a reserve may get `DEADLINE_SOON`.
    pub(crate) deadline_soon: bool,
    /// The session's node is draining, and waits for those reservations to end. It hands out no
    /// job, so `ready` is `None`.
    pub(crate) refuses_reserves: bool,
    /// The reservation of the poll's `reserved_job` has ended.
    pub(crate) has_lost_job: bool,
    /// The version of the group's routing table.
    pub(crate) version: u64,
}

/// A message from a router to one of its group sessions.
#[derive(Debug)]
pub(crate) enum GroupRequest {
    /// Requests to execute, in order.
    Requests(Vec<SessionRequest>),
    /// Requests the group's [`JobAvailability`] for `tubes`. With `long_poll`, the response is
    /// delayed until a job may be ready or a reservation is about to expire. The response repeats
    /// `number`.
    Poll {
        number: u64,
        tubes: Vec<trellis_types::TubeName>,
        long_poll: bool,
        /// A job whose reservation the response confirms or denies.
        reserved_job: Option<JobId>,
    },
    /// Cancels the latest poll.
    CancelPoll,
    /// Ends a blocked reserve immediately.
    EndWait,
    /// The client has closed its sending side, so reserves no longer block.
    HalfClose,
    /// Sets the client's rights for the requests that follow.
    Rights(Arc<ClientRights>),
}

/// A message from a group session to its router.
#[derive(Debug)]
pub(crate) enum GroupEvent {
    /// Replies in request order, and the version of the group's routing table.
    Replies(Vec<SessionReply>, u64),
    /// The result of the poll with this number, or `None` if no quorum confirmed it.
    PollResult(u64, Option<JobAvailability>),
    /// The group session has ended.
    Ended(GroupSessionEnd),
}

/// How a group session ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum GroupSessionEnd {
    /// The group closed the session.
    Closed(CloseReason),
    /// The link was lost, and the outcome of unanswered requests is unknown.
    Lost,
    /// No session was opened, so no request was executed.
    Unreachable,
}

/// Receives the events of a group session, in order. It must not block.
pub(crate) type EventCallback = Arc<dyn Fn(GroupEvent) + Send + Sync>;

/// An input to a router's task.
pub(crate) enum RouterInput {
    Requests(Vec<SessionRequest>),
    Rights(Arc<ClientRights>),
    /// The client has closed its sending side, but some of its input may still be unread.
    HungUp,
    /// The client has closed its sending side, and all its input has been read.
    HalfClosed,
    /// The frontend has dropped the session.
    Disconnected,
    /// The connection has ended although the client may still be working, as when its proxy has
    /// gone. The home session is about to end.
    Interrupted(EndCause),
    /// Asks whether the client has reserved a job outside its home group, and polls those groups
    /// for the next time.
    CheckRemoteJobs(oneshot::Sender<bool>),
    /// An event from a group session. The number distinguishes that session from earlier ones in
    /// the same group. The event is boxed, because even an empty channel has room for 32 inputs.
    Group(GroupId, u64, Box<GroupEvent>),
}

/// Sends inputs to the task of a client's router.
#[derive(Clone)]
pub(crate) struct RouterHandle(pub(crate) mpsc::UnboundedSender<RouterInput>);

impl RouterHandle {
    pub(crate) fn send(&self, input: RouterInput) {
        // Sending fails only if the task has ended, and then the connection is being closed.
        let _ = self.0.send(input);
    }
}
