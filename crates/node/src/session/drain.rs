//! Applies the [rules of a drain](crate::drain_policy) to this node's sessions.

use std::time::Instant;

use trellis_types::ConnectionId;

use super::{SessionKind, SessionTable, pipeline::SessionState};
use crate::{
    CloseReason,
    drain_policy::{ClientDrain, ConnectionActivity, DrainAction},
};

impl SessionTable {
    /// Starts a drain, or continues the current one, and returns it. Blocked reserves are canceled
    /// and new ones are refused, except in routed sessions, whose router does that.
    pub(crate) fn begin_drain(&mut self, now: Instant) -> ClientDrain {
        let drain = *self
            .drain
            .get_or_insert_with(|| ClientDrain::new(now, self.sessions.len()));
        self.cancel_waits(now, |session| {
            session.kind != SessionKind::Routed && session.is_reserving()
        });
        drain
    }

    /// Refuses new clients from now on, and cancels the blocked pulls of API sessions.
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

    /// Returns the IDs of all sessions, in ascending order.
    pub(crate) fn session_ids(&self) -> Vec<ConnectionId> {
        let mut ids: Vec<_> = self.sessions.keys().copied().collect();
        ids.sort_unstable();
        ids
    }

    /// Applies the drain rules to one session, and returns whether the drain must keep waiting for
    /// it. The caller must have read `has_jobs` after `now`.
    pub(crate) fn advance_drain(&mut self, id: ConnectionId, has_jobs: bool, now: Instant) -> bool {
        self.drain
            .is_some_and(|drain| self.apply_drain_rules(drain, id, has_jobs, now))
    }

    /// Ends the drain for new sessions, and returns it if there was one. Each existing session then
    /// needs [`Self::try_resume`].
    pub(crate) fn cancel_drain(&mut self) -> Option<ClientDrain> {
        self.refuses_clients = false;
        self.drain.take()
    }

    /// Lets a session reserve again after `drain` was canceled, and returns whether it may.
    ///
    /// The rules of the drain still apply to the reserves that it has pending. Their withheld
    /// `TIMED_OUT` would be a wrong reply.
    pub(crate) fn try_resume(
        &mut self,
        drain: ClientDrain,
        id: ConnectionId,
        has_jobs: bool,
        now: Instant,
    ) -> bool {
        let is_held =
            |session: &SessionState| session.quiet_since.is_some() && session.is_reserving();
        if self.sessions.get(&id).is_some_and(is_held) {
            self.apply_drain_rules(drain, id, has_jobs, now);
        }
        match self.sessions.get_mut(&id) {
            Some(session) if is_held(session) => return false,
            Some(session) => session.quiet_since = None,
            None => {}
        }
        true
    }

    fn apply_drain_rules(
        &mut self,
        drain: ClientDrain,
        id: ConnectionId,
        has_jobs: bool,
        now: Instant,
    ) -> bool {
        let Some(session) = self.sessions.get_mut(&id) else {
            return false;
        };
        let kind = session.kind;
        match kind {
            SessionKind::Routed => return true,
            // The remote router reconnects and repeats the unanswered requests, so its client
            // notices nothing.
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

    /// Returns whether a reserve or pull may still be blocked in the state machine.
    pub(crate) fn has_blocked_reserves(&self) -> bool {
        self.sessions.values().any(SessionState::may_be_blocked)
    }
}
