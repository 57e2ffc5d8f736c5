//! The ways in which a session ends.

use std::time::Instant;

use trellis_types::ConnectionId;

use super::{
    Kind, Origin,
    batches::{OWN_BYTES, Rider, own_item},
    tubes::Way,
};
use crate::CloseReason;

/// What ended a session. This decides what becomes of its reservations.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Cause {
    /// The client is done, so they are released.
    Finished,
    /// The connection ended without a `quit`, which counts as a failed delivery in a managed queue.
    Lost,
    /// The client may still be working, so they are orphaned.
    Cluster,
}

impl Origin {
    /// The client is gone. What it had submitted is still carried out.
    pub(crate) fn disconnect(&mut self, id: ConnectionId) {
        let cause = match self.leaving {
            true => Cause::Finished,
            false => Cause::Lost,
        };
        self.end(id, None, cause);
    }

    /// Ends a session that its owner has dropped through no fault of the client.
    pub(crate) fn abandon(&mut self, id: ConnectionId) {
        self.end(id, None, Cause::Cluster);
    }

    pub(crate) fn close(&mut self, id: ConnectionId, why: Option<CloseReason>) {
        let cause = match why {
            None | Some(CloseReason::Quit) => Cause::Finished,
            Some(CloseReason::HalfClosed) => Cause::Lost,
            Some(CloseReason::OutcomeUnknown | CloseReason::Fenced | CloseReason::Drained) => {
                Cause::Cluster
            }
        };
        self.end(id, why, cause);
    }

    /// Every session ends now.
    pub(crate) fn close_all(&mut self, why: CloseReason) {
        let all: Vec<ConnectionId> = self.sessions.keys().copied().collect();
        for id in all {
            self.close(id, Some(why));
        }
    }

    /// Whether the reservations of a session that the cluster ends are orphaned.
    pub(crate) fn orphans_reservations(&self) -> bool {
        self.outbound.has_orphans && self.keep_ms > 0
    }

    fn end(&mut self, id: ConnectionId, why: Option<CloseReason>, cause: Cause) {
        let Some(mut connection) = self.sessions.remove(&id) else {
            return;
        };
        match connection.kind {
            Kind::Guest => self.guests -= 1,
            Kind::Remote => self.remotes -= 1,
            Kind::Client | Kind::Home => {
                self.counters.connections -= 1;
                self.counters.producers -= u64::from(connection.producer);
                self.counters.workers -= u64::from(connection.worker);
            }
        }
        let mut lose = |tube, way| match cause {
            Cause::Cluster => self.outbound.abandon(tube, way),
            Cause::Finished | Cause::Lost => self.outbound.lose(tube, way),
        };
        for (tube, way) in &connection.refers {
            lose(tube, *way);
        }
        if connection.kind == Kind::Client {
            lose(&connection.used, Way::Uses);
            for tube in &connection.watched {
                lose(tube, Way::Watches);
            }
        }
        if connection.is_reading() {
            self.reading.retain(|(_, reader, _)| *reader != id);
        }
        self.undelivered_leases.extend(connection.withheld_lease());
        if connection.known {
            let orphans = cause == Cause::Cluster
                && connection.kind != Kind::Guest
                && self.orphans_reservations();
            let rider = Rider::CloseSession {
                connection: id,
                unseen: connection.unseen(&self.delivery),
                lost: cause == Cause::Lost,
                keep_ms: if orphans { self.keep_ms } else { 0 },
            };
            self.departing.insert(id, None);
            self.outbound
                .push(&own_item(&rider), rider, None, OWN_BYTES);
        }
        connection.line.set_full(false);
        let mut queue = connection.deliver();
        if let Some(why) = why {
            queue |= connection.line.end(why);
        }
        if queue {
            self.effects.lines.push(connection.line);
        }
        self.wake();
    }

    /// Every session is to end as soon as what it has submitted is answered; waits are not waited
    /// for. No new ones.
    pub(crate) fn leave(&mut self, now: Instant) {
        self.leaving = true;
        let all: Vec<ConnectionId> = self.sessions.keys().copied().collect();
        // Waits end before any hold returns, or they would swallow what returns.
        for id in &all {
            self.end_wait(*id);
        }
        for id in all {
            self.pump(id, now, None);
        }
    }

    /// As [`Self::leave`], of one session.
    pub(crate) fn let_go(&mut self, id: ConnectionId, now: Instant) {
        self.end_wait(id);
        self.pump(id, now, None);
    }

    /// The session is to end, and waits for no job any more.
    fn end_wait(&mut self, id: ConnectionId) {
        let Some(connection) = self.sessions.get_mut(&id) else {
            return;
        };
        connection.left = true;
        if connection.may_be_parked() {
            match connection.rests() {
                true => self.close(id, Some(CloseReason::Drained)),
                false => connection.half_close(&mut self.outbound),
            }
        }
    }
}
