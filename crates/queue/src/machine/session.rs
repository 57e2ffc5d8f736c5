//! The replicated state of client sessions, and the command that closes one.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use trellis_types::{JobId, SessionId, Timestamp, TubeName};

use super::{Machine, managed::AbandonReason};
use crate::{
    BlockedReserveRow, CommandReply, Event, Outcome, UndeliveredJobs, WorkerInfo, level,
    managed::{AttemptOutcome, ManagedReply, PullOptions},
};

/// The replicated state of a client session. It exists only while the session has reservations, is blocked, or has
/// identified its worker.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Session {
    pub(super) blocked_reserve: Option<BlockedReserve>,
    pub(super) worker: Option<Arc<WorkerInfo>>,
    /// The reserved jobs by sequence number, and thus in reservation order.
    pub(super) reservations: BTreeMap<u64, JobId>,
    /// The reserved jobs by deadline.
    pub(super) deadlines: BTreeSet<(Timestamp, JobId)>,
}

/// A reserve or pull that waits for a job.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct BlockedReserve {
    /// The position in the wait queues. Lower numbers are served first.
    pub(super) sequence: u64,
    /// The watched tubes, without duplicates.
    pub(super) tubes: Box<[TubeName]>,
    /// `None` if the reserve has no timeout.
    pub(super) timeout_at: Option<Timestamp>,
    /// When the reserve gets `DEADLINE_SOON`. It is derived from the session's earliest deadline, and is `None` for a
    /// pull.
    pub(super) deadline_soon_at: Option<Timestamp>,
    /// The options of a pull, or `None` for a beanstalkd reserve.
    pub(super) pull: Option<PullOptions>,
}

impl BlockedReserve {
    pub(super) fn row(&self, session: SessionId) -> BlockedReserveRow {
        BlockedReserveRow {
            session,
            sequence: self.sequence,
            tubes: self.tubes.to_vec(),
            timeout_at: self.timeout_at,
            pull: self.pull.clone(),
        }
    }
}

impl Session {
    pub(super) fn is_idle(&self) -> bool {
        self.blocked_reserve.is_none() && self.reservations.is_empty() && self.worker.is_none()
    }
}

impl Machine {
    pub(super) fn session(&self, id: SessionId) -> Option<&Session> {
        self.incarnations
            .get(&id.incarnation)?
            .sessions
            .get(&id.connection)
    }

    pub(super) fn is_blocked(&self, id: SessionId) -> bool {
        self.session(id)
            .is_some_and(|session| session.blocked_reserve.is_some())
    }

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

    /// Completes the session's blocked reserve, if it has one, without a job. A reserve gets `reply`, and a pull gets
    /// an empty result.
    ///
    /// This happens on a timeout, on `DEADLINE_SOON`, and when the client half-closes (protocol 1.10, 6.6 and 6.7).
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
    /// Its blocked reserve is removed first, so that it cannot receive its own jobs. Its reservations then end in the
    /// order in which they were made. The first rule that applies decides how:
    /// - A reservation in `undelivered` is released, and does not count as an attempt.
    /// - If `keep_ms` is positive, an eligible reservation is orphaned.
    /// - If the connection was `lost`, a message of a managed queue fails, unless a cluster fault excuses it. A message
    ///   that crashes its worker would otherwise be retried forever.
    /// - Any other job is released.
    pub(super) fn close_session(
        &mut self,
        session: SessionId,
        undelivered: &UndeliveredJobs,
        lost: bool,
        keep_ms: u64,
        out: &mut Outcome,
    ) {
        self.unblock(session);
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
        let tracks_undelivered = self.meta.feature_level >= level::UNDELIVERED_MIN_LEVEL;
        for (sequence, job) in reservations {
            let undelivered = undelivered
                .from_sequence
                .is_some_and(|first_undelivered| sequence >= first_undelivered)
                || undelivered.jobs.contains(&job);
            if undelivered && tracks_undelivered {
                self.make_ready_undelivered(job, out);
            } else if self.orphan(job, self.meta.now.after_ms(keep_ms)) {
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
