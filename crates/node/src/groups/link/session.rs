//! A group session: the session that represents a routed client in one group. It runs on the
//! client's own node for the home group, and behind a link for any other.
//!
//! It wraps an ordinary [`Session`] and adds polls, with which a router finds out whether the group
//! has a job without reserving it.

use std::{
    future::pending,
    net::IpAddr,
    sync::{Arc, Weak},
};

use tokio::task::AbortHandle;
use trellis_consensus::time;
use trellis_queue::Machine;
use trellis_types::{JobId, SessionId, Timestamp, TubeName};

use crate::{
    CloseReason, DataPlane, OpenSessionError, ReplySink, Session, SessionReply,
    context::NodeContext,
    reply_queue::ReplyQueue,
    router::{EventCallback, GroupEvent, GroupRequest, GroupSessionEnd, JobAvailability},
    session::{EndCause, Phase, SessionKind},
};

pub(crate) struct GroupSession {
    session: Session,
    data_plane: DataPlane,
    on_event: EventCallback,
    /// The task of the latest poll. A new poll replaces it.
    poll: Option<AbortHandle>,
}

impl GroupSession {
    /// Opens a session. `client` is the reply queue of the client's connection, if that is on this
    /// node. Fails if the node is not serving clients or has reached its session limit.
    pub(crate) fn open(
        data_plane: &DataPlane,
        client: Option<Arc<ReplyQueue>>,
        address: Option<IpAddr>,
        on_event: EventCallback,
    ) -> Result<Self, OpenSessionError> {
        let kind = match client {
            Some(_) => SessionKind::Routed,
            None => SessionKind::Remote,
        };
        let sink = Arc::new(GroupSessionSink {
            context: Arc::downgrade(&data_plane.0),
            client,
            address,
            on_event: on_event.clone(),
        });
        let mut session = Session::open(&data_plane.0, kind, sink)?;
        session.drop_cause = EndCause::ByCluster;
        Ok(Self {
            session,
            data_plane: data_plane.clone(),
            on_event,
            poll: None,
        })
    }

    /// Ends the session for `cause`. Only dropping it means [`EndCause::ByCluster`].
    pub(crate) fn end(mut self, cause: EndCause) {
        self.session.drop_cause = cause;
    }

    pub(crate) fn session(&self) -> &Session {
        &self.session
    }

    pub(crate) fn handle(&mut self, request: GroupRequest) {
        match request {
            GroupRequest::Requests(mut requests) => self.session.submit(&mut requests),
            GroupRequest::EndWait => {
                let (id, now) = (self.session.id(), time::now());
                self.data_plane
                    .0
                    .with_sessions(|sessions| sessions.cancel_wait(id, now));
            }
            GroupRequest::Rights(rights) => self.session.set_rights(rights),
            GroupRequest::HalfClose => self.session.on_hang_up(),
            GroupRequest::CancelPoll => self.cancel_poll(),
            GroupRequest::Poll {
                number,
                tubes,
                long_poll,
                reserved_job,
            } => {
                self.cancel_poll();
                let Some(session) = self.session_id() else {
                    return;
                };
                let now = trellis_consensus::time::now();
                self.data_plane
                    .0
                    .with_sessions(|table| table.record_poll(session.connection, &tubes, now));
                let (data_plane, on_event) = (self.data_plane.clone(), self.on_event.clone());
                let task = tokio::spawn(async move {
                    let availability =
                        poll(&data_plane, session, tubes, long_poll, reserved_job).await;
                    on_event(GroupEvent::PollResult(number, availability));
                });
                self.poll = Some(task.abort_handle());
            }
        }
    }

    fn cancel_poll(&mut self) {
        if let Some(poll) = self.poll.take() {
            poll.abort();
        }
    }

    fn session_id(&self) -> Option<SessionId> {
        let phase = self.data_plane.0.with_sessions(|local| local.phase());
        match phase {
            Phase::Open(local) => Some(SessionId {
                incarnation: local,
                connection: self.session.id(),
            }),
            _ => None,
        }
    }
}

impl Drop for GroupSession {
    fn drop(&mut self) {
        self.cancel_poll();
    }
}

/// Returns the jobs available to a session, or `None` if no quorum confirms the read.
async fn poll(
    data_plane: &DataPlane,
    session: SessionId,
    tubes: Vec<TubeName>,
    long_poll: bool,
    reserved_job: Option<JobId>,
) -> Option<JobAvailability> {
    let timestamp = if long_poll {
        let notifier = &data_plane.0.sharding.notifier;
        tokio::select! {
            biased;
            () = notifier.wait(session, tubes.clone()) => {}
            () = drain_awaits_job(data_plane, session) => {}
        }
        // A local read is enough for a hint, because the reserve that follows goes through the log.
        data_plane.cluster_time().unwrap_or_default()
    } else if tubes.is_empty() {
        // This poll only checks the session's reservations. A local read is enough, because this
        // node has applied every reservation that it has reported.
        data_plane.cluster_time().unwrap_or_default()
    } else {
        let timestamp = data_plane.catch_up().await.ok()?;
        data_plane.0.wait_for_closing_sessions().await;
        timestamp
    };
    let is_draining = data_plane.0.is_draining();
    data_plane.with_machine(|machine| {
        availability(
            machine,
            session,
            &tubes,
            reserved_job,
            timestamp,
            is_draining,
        )
    })
}

/// Resolves if this node drains while the session has a reservation. The drain closes any other
/// session, and its router continues on another node.
async fn drain_awaits_job(data_plane: &DataPlane, session: SessionId) {
    data_plane.drain_guard().draining().await;
    if data_plane.with_machine(|machine| machine.has_reservations(session)) != Some(true) {
        pending().await
    }
}

/// Returns the result of a poll, from the state of a node that may be draining.
pub(crate) fn availability(
    machine: &Machine,
    session: SessionId,
    tubes: &[TubeName],
    reserved_job: Option<JobId>,
    timestamp: Timestamp,
    is_draining: bool,
) -> JobAvailability {
    let now = timestamp.max(machine.now());
    let has_reservations = machine.has_reservations(session);
    let refuses_reserves = is_draining && has_reservations;
    let best = if refuses_reserves {
        None
    } else {
        machine.best_ready(tubes)
    };
    let is_held = |job| {
        machine.deadline(job).is_some_and(|deadline| now < deadline)
            && machine.job(job, now).and_then(|view| view.holder) == Some(session)
    };
    JobAvailability {
        ready: best.map(|(priority, created)| (priority, now.0.saturating_sub(created.0))),
        has_reservations,
        deadline_soon: machine
            .deadline_soon_at(session)
            .is_some_and(|timestamp| timestamp <= now),
        refuses_reserves,
        has_lost_job: reserved_job.is_some_and(|job| !is_held(job)),
        version: machine.routing_version(),
    }
}

/// Converts the replies and the close of a session into events for its router.
struct GroupSessionSink {
    context: Weak<NodeContext>,
    client: Option<Arc<ReplyQueue>>,
    address: Option<IpAddr>,
    on_event: EventCallback,
}

impl ReplySink for GroupSessionSink {
    fn deliver(&self, replies: &mut Vec<SessionReply>) {
        let context = self.context.upgrade();
        let version = context.map_or(0, |context| context.sharding.version());
        (self.on_event)(GroupEvent::Replies(std::mem::take(replies), version));
    }

    fn close(&self, reason: CloseReason) {
        (self.on_event)(GroupEvent::Ended(GroupSessionEnd::Closed(reason)));
    }

    fn address(&self) -> Option<IpAddr> {
        // A proxy names its client only after the session has been opened.
        self.client
            .as_ref()
            .map_or(self.address, |client| client.address())
    }

    fn has_hung_up(&self) -> bool {
        let client = self.client.as_ref();
        client.is_some_and(|client| client.has_hung_up())
    }
}
