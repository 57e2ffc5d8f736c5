//! The ways in which a session ends.

use std::time::Instant;

use trellis_types::ConnectionId;

use super::{
    SessionKind, SessionTable,
    batches::{INTERNAL_ITEM_BYTES, PendingItem, internal_item},
    tube_refs::TubeRefKind,
};
use crate::CloseReason;

/// What ended a session. This decides what becomes of its reservations.
#[derive(Clone, Copy, PartialEq, Eq)]
enum EndCause {
    /// The client is done, so they are released.
    Finished,
    /// The connection ended without a `quit`, which counts as a failed delivery in a managed queue.
    Disconnected,
    /// The client may still be working, so they are orphaned.
    ByCluster,
}

impl SessionTable {
    /// The client is gone. What it had submitted is still carried out.
    pub(crate) fn disconnect(&mut self, id: ConnectionId) {
        let cause = match self.shutting_down {
            true => EndCause::Finished,
            false => EndCause::Disconnected,
        };
        self.end_session(id, None, cause);
    }

    /// Ends a session that its owner has dropped through no fault of the client.
    pub(crate) fn abandon(&mut self, id: ConnectionId) {
        self.end_session(id, None, EndCause::ByCluster);
    }

    pub(crate) fn close(&mut self, id: ConnectionId, reason: Option<CloseReason>) {
        let cause = match reason {
            None | Some(CloseReason::Quit) => EndCause::Finished,
            Some(CloseReason::HalfClosed) => EndCause::Disconnected,
            Some(CloseReason::OutcomeUnknown | CloseReason::Fenced | CloseReason::Drained) => {
                EndCause::ByCluster
            }
        };
        self.end_session(id, reason, cause);
    }

    /// Every session ends now.
    pub(crate) fn close_all(&mut self, reason: CloseReason) {
        let ids: Vec<ConnectionId> = self.sessions.keys().copied().collect();
        for id in ids {
            self.close(id, Some(reason));
        }
    }

    /// Whether the reservations of a session that the cluster ends are orphaned.
    pub(crate) fn orphans_reservations(&self) -> bool {
        self.outbound.supports_orphans && self.orphan_ms > 0
    }

    fn end_session(&mut self, id: ConnectionId, reason: Option<CloseReason>, cause: EndCause) {
        let Some(mut session) = self.sessions.remove(&id) else {
            return;
        };
        match session.kind {
            SessionKind::Api => self.api_sessions -= 1,
            SessionKind::Remote => self.remote_sessions -= 1,
            SessionKind::Beanstalk | SessionKind::Routed => {
                self.counters.connections -= 1;
                self.counters.producers -= u64::from(session.is_producer);
                self.counters.workers -= u64::from(session.is_worker);
            }
        }
        let mut remove_ref = |tube, kind| match cause {
            EndCause::ByCluster => self.outbound.abandon_tube_ref(tube, kind),
            EndCause::Finished | EndCause::Disconnected => {
                self.outbound.remove_tube_ref(tube, kind)
            }
        };
        for (tube, kind) in &session.routed_tube_refs {
            remove_ref(tube, *kind);
        }
        if session.kind == SessionKind::Beanstalk {
            remove_ref(&session.used, TubeRefKind::Use);
            for tube in &session.watched {
                remove_ref(tube, TubeRefKind::Watch);
            }
        }
        if session.is_reading() {
            self.active_reads.retain(|(_, reader, _)| *reader != id);
        }
        self.undelivered_leases
            .extend(session.withheld_lease_queue());
        if session.is_replicated {
            let orphans = cause == EndCause::ByCluster
                && session.kind != SessionKind::Api
                && self.orphans_reservations();
            let pending = PendingItem::CloseSession {
                connection: id,
                undelivered: session.undelivered(&self.delivery),
                lost: cause == EndCause::Disconnected,
                orphan_ms: if orphans { self.orphan_ms } else { 0 },
            };
            self.pending_closes.insert(id, None);
            self.outbound
                .push(&internal_item(&pending), pending, None, INTERNAL_ITEM_BYTES);
        }
        session.reply_queue.set_full(false);
        let mut must_deliver = session.enqueue_replies();
        if let Some(reason) = reason {
            must_deliver |= session.reply_queue.push_close(reason);
        }
        if must_deliver {
            self.effects.reply_queues.push(session.reply_queue);
        }
        self.wake_forwarder_if_ready();
    }

    /// Every session is to end as soon as what it has submitted is answered; waits are not waited
    /// for. No new ones.
    pub(crate) fn begin_shutdown(&mut self, now: Instant) {
        self.shutting_down = true;
        let ids: Vec<ConnectionId> = self.sessions.keys().copied().collect();
        // Waits end before any hold returns, or they would swallow what returns.
        for id in &ids {
            self.mark_closing(*id);
        }
        for id in ids {
            self.drive(id, now, None);
        }
    }

    /// As [`Self::leave`], of one session.
    pub(crate) fn close_gracefully(&mut self, id: ConnectionId, now: Instant) {
        self.mark_closing(id);
        self.drive(id, now, None);
    }

    /// The session is to end, and waits for no job any more.
    fn mark_closing(&mut self, id: ConnectionId) {
        let Some(session) = self.sessions.get_mut(&id) else {
            return;
        };
        session.closing = true;
        if session.may_be_blocked() {
            match session.can_close() {
                true => self.close(id, Some(CloseReason::Drained)),
                false => session.on_hang_up(&mut self.outbound),
            }
        }
    }
}
