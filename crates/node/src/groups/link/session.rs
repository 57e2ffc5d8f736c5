//! The serving end of a leg: a session on this node, for a client connected either here or to another group.

use std::{
    net::IpAddr,
    sync::{Arc, Weak},
};

use tokio::task::AbortHandle;
use trellis_queue::Machine;
use trellis_types::{SessionId, Timestamp, TubeName};

use crate::{
    Answer, CloseReason, Core, Line, Refused, ReplySink, Session,
    core::Inner,
    groups::{JobAvailability, LegEnd, LegEvent, LegRequest},
    origin::{Kind, Phase},
};

/// Receives the events of a leg, in order. It must not block.
pub(crate) type EventCallback = Arc<dyn Fn(LegEvent) + Send + Sync>;

pub(crate) struct LegSession {
    session: Session,
    core: Core,
    on_event: EventCallback,
    poll: Option<AbortHandle>,
}

impl LegSession {
    /// Opens a session. `client` is the client's connection if it is on this node.
    ///
    /// # Errors
    ///
    /// [`Refused`] if the node is not serving clients or has reached its session limit.
    pub(crate) fn open(
        core: &Core,
        client: Option<Arc<Line>>,
        address: Option<IpAddr>,
        on_event: EventCallback,
    ) -> Result<Self, Refused> {
        let kind = match client {
            Some(_) => Kind::Home,
            None => Kind::Remote,
        };
        let sink = Arc::new(Sink {
            core: Arc::downgrade(&core.0),
            client,
            address,
            on_event: on_event.clone(),
        });
        let line = Line::new(sink);
        let id = core
            .0
            .with_origin(|origin| origin.enter_as(kind, line.clone()))?;
        let mut session = Session::new(id, line, core.0.clone());
        session.blames_client = false;
        Ok(Self {
            session,
            core: core.clone(),
            on_event,
            poll: None,
        })
    }

    /// Ends the session because the client's connection broke. Its reserved messages count as failed.
    pub(crate) fn disconnect(mut self) {
        self.session.blames_client = true;
    }

    pub(crate) fn session(&self) -> &Session {
        &self.session
    }

    pub(crate) fn handle(&mut self, up: LegRequest) {
        match up {
            LegRequest::Calls(mut calls) => self.session.submit(&mut calls),
            LegRequest::EndWait => {
                let (id, now) = (self.session.id(), crate::now());
                self.core.0.with_origin(|origin| origin.cut_wait(id, now));
            }
            LegRequest::HalfClose => self.session.hung_up(),
            LegRequest::CancelPoll => self.cancel_poll(),
            LegRequest::Poll {
                number,
                tubes,
                waits,
            } => {
                self.cancel_poll();
                let Some(session) = self.id() else { return };
                let (core, on_event) = (self.core.clone(), self.on_event.clone());
                let task = tokio::spawn(async move {
                    let availability = poll(&core, session, tubes, waits).await;
                    on_event(LegEvent::Polled(number, availability));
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

    fn id(&self) -> Option<SessionId> {
        let phase = self.core.0.with_origin(|origin| origin.phase());
        match phase {
            Phase::Open(origin) => Some(SessionId {
                origin,
                connection: self.session.id(),
            }),
            _ => None,
        }
    }
}

impl Drop for LegSession {
    fn drop(&mut self) {
        self.cancel_poll();
    }
}

/// Returns the jobs available to a session, or `None` if no quorum confirms the read.
async fn poll(
    core: &Core,
    session: SessionId,
    tubes: Vec<TubeName>,
    waits: bool,
) -> Option<JobAvailability> {
    if waits {
        // A local read is enough for a hint, because the reserve that follows goes through the log.
        core.0.groups.notifier.wait(session, tubes.clone()).await;
        let now = core.cluster_time().unwrap_or_default();
        return core.look(|machine| availability(machine, session, &tubes, now));
    }
    if tubes.is_empty() {
        // This only checks that the session is still valid. A local read is enough, because this node has
        // applied every reservation that it has reported.
        let now = core.cluster_time().unwrap_or_default();
        return core.look(|machine| availability(machine, session, &tubes, now));
    }
    let at = core.catch_up().await.ok()?;
    core.0.until_departed().await;
    core.look(|machine| availability(machine, session, &tubes, at))
}

fn availability(
    machine: &Machine,
    session: SessionId,
    tubes: &[TubeName],
    at: Timestamp,
) -> JobAvailability {
    let now = at.max(machine.now());
    JobAvailability {
        ready: machine
            .best_ready(tubes)
            .map(|(priority, created)| (priority, now.0.saturating_sub(created.0))),
        holds: machine.holds_any(session),
        soon: machine.warned_at(session).is_some_and(|at| at <= now),
        version: machine.routing_version(),
    }
}

struct Sink {
    core: Weak<Inner>,
    client: Option<Arc<Line>>,
    address: Option<IpAddr>,
    on_event: EventCallback,
}

impl ReplySink for Sink {
    fn deliver(&self, answers: &mut Vec<Answer>) {
        let core = self.core.upgrade();
        let version = core.map_or(0, |core| core.groups.version());
        (self.on_event)(LegEvent::Answers(std::mem::take(answers), version));
    }

    fn close(&self, why: CloseReason) {
        (self.on_event)(LegEvent::Ended(LegEnd::Closed(why)));
    }

    fn address(&self) -> Option<IpAddr> {
        self.address
    }

    fn has_hung_up(&self) -> bool {
        let client = self.client.as_ref();
        client.is_some_and(|client| client.has_hung_up())
    }
}
