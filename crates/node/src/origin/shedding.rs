//! Applies the [rules of a drain](crate::shedding) to this node's sessions.

use std::time::Instant;

use trellis_types::ConnectionId;

use super::{Connection, Kind, Origin};
use crate::{
    CloseReason,
    shedding::{Activity, Shedding, Step},
};

impl Origin {
    /// Ends all waiting reserves and executes no new ones. Returns the drain, which may have begun earlier.
    pub(crate) fn begin_shedding(&mut self, now: Instant) -> Shedding {
        let shedding = *self
            .shedding
            .get_or_insert_with(|| Shedding::new(now, self.sessions.len()));
        self.cut_waits(now, |session| {
            session.kind != Kind::Home && session.is_reserving()
        });
        shedding
    }

    /// Refuses new clients, and ends the pulls that wait for a lease.
    pub(crate) fn begin_closing(&mut self, now: Instant) {
        if !std::mem::replace(&mut self.is_closing, true) {
            self.cut_waits(now, |session| session.kind == Kind::Guest);
        }
    }

    fn cut_waits(&mut self, now: Instant, select: impl Fn(&Connection) -> bool) {
        let waiting = self
            .sessions
            .values()
            .filter(|it| it.may_be_parked() && select(it));
        for id in waiting.map(|session| session.id).collect::<Vec<_>>() {
            if let Some(session) = self.sessions.get_mut(&id) {
                session.cut_wait(&mut self.outbound);
            }
            self.pump(id, now, None);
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
    pub(crate) fn shed(&mut self, id: ConnectionId, has_jobs: bool, now: Instant) -> bool {
        let (Some(shedding), Some(session)) = (self.shedding, self.sessions.get_mut(&id)) else {
            return false;
        };
        let kind = session.kind;
        match kind {
            Kind::Home => return true,
            // The router reconnects and repeats the unanswered calls, so its client notices nothing.
            Kind::Remote if !has_jobs && !session.may_get_a_job(now) => {
                self.let_go(id, now);
                return true;
            }
            Kind::Guest if session.refused_reserve().is_none() => return has_jobs,
            Kind::Client | Kind::Remote | Kind::Guest => {}
        }
        let activity = Activity {
            id,
            quiet_since: *session.quiet_since.get_or_insert(now),
            refused_reserve: session.refused_reserve(),
            unanswered: session.slots.len(),
            has_jobs,
        };
        match shedding.step(&activity, now) {
            Step::Wait => {}
            Step::Reply(answer) => {
                session.reply_to_refused_reserve(answer);
                self.pump(id, now, None);
            }
            Step::Close => self.close(id, Some(CloseReason::Drained)),
        }
        self.sessions.contains_key(&id) && (has_jobs || kind != Kind::Guest)
    }

    /// Whether a reserve or pull may still be waiting in the state machine.
    pub(crate) fn has_waits(&self) -> bool {
        self.sessions.values().any(Connection::may_be_parked)
    }
}
