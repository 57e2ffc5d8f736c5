//! Applies the [rules of a drain](crate::shedding) to this node's sessions.

use std::time::Instant;

use trellis_types::ConnectionId;

use super::{SessionKind, SessionState, SessionTable};
use crate::{
    CloseReason,
    drain_policy::{ClientDrain, ConnectionActivity, DrainAction},
};

impl SessionTable {
    /// Ends all waiting reserves and executes no new ones. Returns the drain, which may have begun earlier.
    pub(crate) fn begin_drain(&mut self, now: Instant) -> ClientDrain {
        let drain = *self
            .drain
            .get_or_insert_with(|| ClientDrain::new(now, self.sessions.len()));
        self.cancel_waits(now, |session| {
            session.kind != SessionKind::Routed && session.is_reserving()
        });
        drain
    }

    /// Refuses new clients, and ends the pulls that wait for a lease.
    pub(crate) fn begin_refusing_clients(&mut self, now: Instant) {
        if !std::mem::replace(&mut self.refuses_clients, true) {
            self.cancel_waits(now, |session| session.kind == SessionKind::Api);
        }
    }

    fn cancel_waits(&mut self, now: Instant, select: impl Fn(&SessionState) -> bool) {
        let waiting = self
            .sessions
            .values()
            .filter(|candidate| candidate.may_be_blocked() && select(candidate));
        for id in waiting.map(|session| session.id).collect::<Vec<_>>() {
            if let Some(session) = self.sessions.get_mut(&id) {
                session.cancel_wait(&mut self.outbound);
            }
            self.drive(id, now, None);
        }
    }

    /// The sessions, in ascending order.
    pub(crate) fn session_ids(&self) -> Vec<ConnectionId> {
        let mut ids: Vec<_> = self.sessions.keys().copied().collect();
        ids.sort_unstable();
        ids
    }

    /// Takes the next step for one session. `has_jobs` was read after `now`. Returns whether the drain has to wait for
    /// the session.
    pub(crate) fn advance_drain(&mut self, id: ConnectionId, has_jobs: bool, now: Instant) -> bool {
        let (Some(drain), Some(session)) = (self.drain, self.sessions.get_mut(&id)) else {
            return false;
        };
        let kind = session.kind;
        match kind {
            SessionKind::Routed => return true,
            // The router reconnects and repeats the unanswered calls, so its client notices nothing.
            SessionKind::Remote if !has_jobs && !session.may_get_a_job(now) => {
                self.close_gracefully(id, now);
                return true;
            }
            SessionKind::Api if session.refused_reserve().is_none() => return has_jobs,
            SessionKind::Beanstalk | SessionKind::Remote | SessionKind::Api => {}
        }
        let activity = ConnectionActivity {
            id,
            quiet_since: *session.quiet_since.get_or_insert(now),
            refused_reserve: session.refused_reserve(),
            unanswered: session.slots.len(),
            has_jobs,
        };
        match drain.next_action(&activity, now) {
            DrainAction::Wait => {}
            DrainAction::Reply(reply) => {
                session.reply_to_refused_reserve(reply);
                self.drive(id, now, None);
            }
            DrainAction::Close => self.close(id, Some(CloseReason::Drained)),
        }
        self.sessions.contains_key(&id) && (has_jobs || kind != SessionKind::Api)
    }

    /// Whether a reserve or pull may still be waiting in the state machine.
    pub(crate) fn has_blocked_reserves(&self) -> bool {
        self.sessions.values().any(SessionState::may_be_blocked)
    }
}
