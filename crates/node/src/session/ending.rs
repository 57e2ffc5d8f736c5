//! The ways in which a session ends, and what each means for its reservations (design 7.1 and
//! 7.10).

use std::time::Instant;

use trellis_queue::{Machine, UnconfirmedJobs};
use trellis_types::{ConnectionId, JobId, limits};

use super::{
    Phase, SessionKind, SessionTable, batches::PendingItem, pipeline::SessionState,
    tube_refs::TubeRefKind,
};
use crate::CloseReason;

/// What ended a session. This determines what happens to its reservations.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum EndCause {
    /// The client sent `quit`. The reservations are released.
    Finished,
    /// The connection ended without `quit`. The reservations are released, or orphaned if
    /// `keep_reservations` asks for it. In a managed queue, that counts as a failed delivery unless
    /// the node is stopping.
    Disconnected,
    /// The client is not at fault and may still be working, so the reservations are orphaned where
    /// that is supported.
    ByCluster,
    /// The connection from a proxy broke. The reservations are orphaned for the node lease, so that
    /// the proxy can resume them or, if it has crashed, the worker can take them over.
    Detached,
}

impl SessionTable {
    #[cfg(any(test, feature = "model"))]
    pub(crate) fn disconnect(&mut self, id: ConnectionId) {
        self.end(id, EndCause::Disconnected);
    }

    /// Ends a session whose owner has dropped it.
    ///
    /// Its queued requests are dropped. Those that are already in a batch still run, unless
    /// [`Self::check_timeouts`] rebuilds that batch before it is sent.
    pub(crate) fn end(&mut self, id: ConnectionId, cause: EndCause) {
        self.end_session(id, None, cause);
    }

    /// Records that the node of another group has passed `job` to the session's client.
    pub(crate) fn confirm_job(&mut self, id: ConnectionId, job: JobId, machine: &Machine) {
        if let Some((holder, sequence)) = machine.holder_and_sequence(job)
            && holder.connection == id
            && self.phase == Phase::Open(holder.incarnation)
            && let Some(session) = self.sessions.get_mut(&id)
        {
            session.confirmed_sequence = session.confirmed_sequence.max(sequence + 1);
        }
    }

    /// Records that the session's client is a proxy (ADR 0022).
    pub(crate) fn make_resumable(&mut self, id: ConnectionId) {
        if let Some(session) = self.sessions.get_mut(&id) {
            session.is_resumable = true;
        }
    }

    /// Ends a session whose connection was cut, although its client may still be working.
    pub(crate) fn interrupt(&mut self, id: ConnectionId, cause: EndCause) {
        self.end_session(id, Some(CloseReason::Fenced), cause);
    }

    /// Ends a session. If there is a `reason`, the frontend receives it after the replies that are
    /// ready.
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

    pub(crate) fn close_all(&mut self, reason: CloseReason) {
        let ids: Vec<ConnectionId> = self.sessions.keys().copied().collect();
        for id in ids {
            self.close(id, Some(reason));
        }
    }

    /// Returns the command that ends `session` in the state machine.
    fn close_item(&self, session: &SessionState, cause: EndCause) -> PendingItem {
        let periods = self.orphan_periods;
        let orphan_ms = match cause {
            _ if session.kind == SessionKind::Api => 0,
            EndCause::Finished => 0,
            // A period would keep the record of every proxied producer's session.
            EndCause::Disconnected if session.is_known_idle() => 0,
            EndCause::Disconnected => periods.disconnected_ms,
            EndCause::Detached => (periods.doubtful_ms)
                .max(periods.disconnected_ms)
                .max(limits::RESUMABLE_GRACE_MS),
            // Zero would also delete the session's record.
            EndCause::ByCluster if session.is_resumable => {
                periods.interrupted_ms.max(limits::RESUMABLE_GRACE_MS)
            }
            EndCause::ByCluster => periods.interrupted_ms,
        };
        let is_remote = session.kind == SessionKind::Remote;
        PendingItem::CloseSession {
            connection: session.id,
            undelivered: session.undelivered(&self.delivery),
            lost: match cause {
                EndCause::Disconnected => !self.shutting_down,
                // A proxy also leaves a slow node, and cannot resume the jobs of another group.
                EndCause::Detached => !is_remote,
                EndCause::Finished | EndCause::ByCluster => false,
            },
            orphan_ms,
            unconfirmed: is_remote.then_some(UnconfirmedJobs {
                from_sequence: session.confirmed_sequence,
                keep_ms: periods.doubtful_ms,
            }),
        }
    }

    fn end_session(&mut self, id: ConnectionId, reason: Option<CloseReason>, cause: EndCause) {
        let Some(mut session) = self.sessions.remove(&id) else {
            return;
        };
        let reason = reason.map(|reason| session.close_reason(reason));
        match session.kind {
            SessionKind::Api => self.api_sessions -= 1,
            SessionKind::Remote => self.remote_sessions -= 1,
            SessionKind::Beanstalk | SessionKind::Routed => {
                self.counters.connections -= 1;
                self.counters.producers -= u64::from(session.is_producer);
                self.counters.workers -= u64::from(session.is_worker);
            }
        }
        for slot in &session.slots {
            slot.leave_permit(&mut self.outbound);
        }
        let mut remove_ref = |tube, kind| match cause {
            EndCause::ByCluster | EndCause::Detached => self.outbound.abandon_tube_ref(tube, kind),
            EndCause::Finished | EndCause::Disconnected => {
                self.outbound.remove_tube_ref(tube, kind)
            }
        };
        for (tube, kind) in &session.listed_tube_refs {
            remove_ref(tube, *kind);
        }
        if !session.lists_tube_refs() {
            remove_ref(&session.used, TubeRefKind::Use);
            for tube in &session.watched {
                remove_ref(tube, TubeRefKind::Watch);
            }
        }
        if session.is_reading() {
            self.active_reads.retain(|(_, reader, _)| *reader != id);
        }
        if !self.on_pull_failed(&session) {
            self.undelivered_message_queues
                .extend(session.withheld_lease_queue());
        }
        if session.is_replicated {
            let pending = self.close_item(&session, cause);
            // A request with an unknown outcome may still reserve a job, now or after blocking.
            if reason != Some(CloseReason::OutcomeUnknown) && self.may_defer_close(&session) {
                self.outbound.batches.defer(pending);
            } else {
                self.pending_closes.insert(id, None);
                self.outbound.batches.push_internal(pending);
            }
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

    /// Refuses new sessions, and closes each existing one once its requests are answered. Blocked
    /// reserves are aborted.
    pub(crate) fn begin_shutdown(&mut self, now: Instant) {
        self.shutting_down = true;
        self.stop_deferring_cleanup();
        let ids: Vec<ConnectionId> = self.sessions.keys().copied().collect();
        // All waits must end before any reservation is released, or the closing sessions would
        // receive each other's jobs.
        for id in &ids {
            self.mark_closing(*id);
        }
        for id in ids {
            self.drive(id, now, None);
        }
    }

    /// Closes one session once its requests are answered. A blocked reserve is aborted.
    pub(crate) fn close_gracefully(&mut self, id: ConnectionId, now: Instant) {
        self.mark_closing(id);
        self.drive(id, now, None);
    }

    /// Stops accepting the session's requests. If a reserve may be blocked, this closes the session
    /// or cancels the reserve.
    fn mark_closing(&mut self, id: ConnectionId) {
        let Some(session) = self.sessions.get_mut(&id) else {
            return;
        };
        session.closing = true;
        if session.may_be_blocked() {
            if session.can_close() {
                self.close(id, Some(CloseReason::Drained))
            } else {
                session.on_hang_up(&mut self.outbound)
            }
        }
    }
}
