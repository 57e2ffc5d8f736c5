//! Closes the sessions that were open when this node became slow or sharded, each at the first
//! moment at which it has no job and waits for nothing but a job.

use std::time::Instant;

use trellis_queue::Machine;
use trellis_types::{ConnectionId, SessionId};

use super::{Phase, SessionKind, SessionTable, pipeline::SessionState};
use crate::{CloseReason, drain_policy::ClientDrain};

impl SessionTable {
    /// Dismisses the open sessions if the node has become slow at `since`. `None` keeps the rest.
    pub(crate) fn set_dismissal(&mut self, since: Option<Instant>) {
        let spread = since.map(|since| ClientDrain::new(since, self.sessions.len()));
        self.dismissal = spread.map(|spread| (ConnectionId(self.last_connection_id), spread));
    }

    /// Returns the time from which a session may be closed, if it is dismissed. A proxy moves its
    /// sessions itself, and the frontends end those of the API.
    pub(crate) fn dismissed_at(&self, id: ConnectionId) -> Option<Instant> {
        let (last, spread) = self.dismissal?;
        let session = self.sessions.get(&id)?;
        (id <= last && !session.is_resumable && session.kind != SessionKind::Api)
            .then(|| spread.turn_of(id))
    }

    /// Closes the dismissed sessions that can be closed now. Returns whether there were any to
    /// consider.
    pub(crate) fn close_dismissed(&mut self, machine: &Machine, now: Instant) -> bool {
        let Phase::Open(incarnation) = self.phase else {
            return false;
        };
        let mut ids = self.session_ids();
        ids.retain(|id| self.dismissed_at(*id).is_some() || self.is_unrouted(*id));
        for &connection in &ids {
            // No reply tells a session that a reservation has expired.
            if !machine.has_reservations(SessionId {
                incarnation,
                connection,
            }) && let Some(session) = self.sessions.get_mut(&connection)
            {
                session.forget_reservations();
            }
            self.close_if_dismissed(connection, now);
        }
        !ids.is_empty()
    }

    /// Only the router of a routed session knows what its client does in the other groups.
    pub(super) fn close_if_dismissed(&mut self, id: ConnectionId, now: Instant) {
        let is_due = self.dismissed_at(id).is_some_and(|at| at <= now);
        if (is_due && self.sessions[&id].kind != SessionKind::Routed) || self.is_unrouted(id) {
            self.close_if_idle(id);
        }
    }

    fn is_unrouted(&self, id: ConnectionId) -> bool {
        let has_no_router = |session: &SessionState| session.kind == SessionKind::Beanstalk;
        self.dismisses_unrouted && self.sessions.get(&id).is_some_and(has_no_router)
    }

    /// Dismisses the sessions from before the first routing table, and returns whether any is left.
    /// It closes those of proxies, which resume, if `ends_proxied`, and all if `ends_all`.
    pub(crate) fn close_unrouted(
        &mut self,
        machine: &Machine,
        ends_proxied: bool,
        ends_all: bool,
        now: Instant,
    ) -> bool {
        self.dismisses_unrouted = true;
        self.close_dismissed(machine, now);
        for id in self.sessions_of_kind(SessionKind::Beanstalk) {
            let session = &self.sessions[&id];
            if ends_all || (ends_proxied && session.is_resumable) {
                self.close(id, Some(CloseReason::Drained));
            } else if !session.is_worker && !session.may_have_jobs() {
                // A producer may never be idle.
                self.close_gracefully(id, now);
            }
        }
        self.dismisses_unrouted = !self.sessions_of_kind(SessionKind::Beanstalk).is_empty();
        self.dismisses_unrouted
    }

    /// Closes a session if that loses no job, reply or command. A reserve need not be canceled
    /// first, because the close returns the jobs that this node has not seen as undelivered.
    pub(crate) fn close_if_idle(&mut self, id: ConnectionId) {
        if let Some(session) = self.sessions.get(&id)
            && session.slots.len() == usize::from(session.may_be_blocked())
            && !session.may_have_jobs()
            && !session.reply_queue.has_unsubmitted_input()
        {
            self.close(id, Some(CloseReason::Drained));
        }
    }
}
