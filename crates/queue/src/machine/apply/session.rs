//! Ends blocked reserves, and closes client sessions.

use trellis_types::{JobId, SessionId};

use super::managed::faults::AbandonReason;
use crate::{
    CommandReply, Event, Feature, Outcome, UnconfirmedJobs, UndeliveredJobs,
    machine::{Machine, state::Session},
    managed::{AttemptOutcome, ManagedReply},
};

impl Machine {
    /// Removes the session's entry if it has no reservations, blocked reserve or worker.
    pub(super) fn remove_session_if_idle(&mut self, id: SessionId) {
        if let Some(state) = self.incarnations.get_mut(&id.incarnation)
            && state
                .sessions
                .get(&id.connection)
                .is_some_and(Session::is_idle)
        {
            state.sessions.remove(&id.connection);
        }
    }

    /// Completes the session's blocked reserve, if it has one, without a job. A reserve gets
    /// `reply`, and a pull gets an empty result.
    ///
    /// This happens on a timeout, on `DEADLINE_SOON`, when the client half-closes (protocol 1.10,
    /// 6.6 and 6.7), and when a retry replaces a blocked pull.
    pub(super) fn finish_blocked_reserve(
        &mut self,
        session: SessionId,
        reply: CommandReply,
        out: &mut Outcome,
    ) {
        if let Some(blocked) = self.unblock(session) {
            let reply = match blocked.pull {
                Some(_) => CommandReply::Managed(Box::new(ManagedReply::Pulled(Vec::new()))),
                None => reply,
            };
            out.events.push(Event::DeferredReply { session, reply });
        }
    }

    /// Closes a session (design 7; protocol 6.9).
    ///
    /// Its blocked reserve is removed first, so that it cannot receive its own jobs. Its
    /// reservations then end in the order in which they were made. The first rule that applies
    /// decides how:
    /// - A reservation in `undelivered` is released, and does not count as an attempt.
    /// - If `keep_ms` is positive, an eligible reservation is orphaned.
    /// - If the connection was `lost`, a message of a managed queue fails, unless a cluster fault
    ///   excuses it. A message that crashes its worker would otherwise be retried forever.
    /// - Any other job is released.
    pub(super) fn close_session(
        &mut self,
        session: SessionId,
        undelivered: &UndeliveredJobs,
        lost: bool,
        keep_ms: u64,
        unconfirmed: Option<UnconfirmedJobs>,
        out: &mut Outcome,
    ) {
        self.unblock(session);
        let first_own = self.first_own_sequence(session);
        let period = self.orphan_period(self.meta.now.after_ms(keep_ms), unconfirmed);
        let period = self.orphan_period_of(session, period);
        match keep_ms {
            0 => self.finish_resumable(session),
            _ => self.detach_resumable(session, period.until, lost),
        }
        let reservations: Vec<(u64, JobId)> = self
            .session(session)
            .map(|session| {
                session
                    .reservations
                    .iter()
                    .map(|(seq, job)| (*seq, *job))
                    .collect()
            })
            .unwrap_or_default();
        let tracks_undelivered = self.has(Feature::UndeliveredReservations);
        for (sequence, job) in reservations {
            let undelivered = undelivered
                .from_sequence
                .is_some_and(|first_undelivered| sequence >= first_undelivered.max(first_own))
                || undelivered.jobs.contains(&job);
            if undelivered && tracks_undelivered {
                self.make_ready_undelivered(job, out);
            } else if self.orphan(job, period, lost) {
                continue;
            } else if lost && self.queue_of(job).is_some() {
                self.abandon(job, AbandonReason::Disconnected, |_| {}, out);
            } else {
                self.record_attempt(job, AttemptOutcome::Released);
                self.make_ready(job, out);
            }
        }
        self.clear_worker(session);
    }
}
