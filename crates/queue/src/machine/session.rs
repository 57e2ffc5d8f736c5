use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use trellis_types::{
    JobId, SessionId, Timestamp, TubeName,
    seeded::{self, Bug, planted},
};

use super::{Machine, managed::AbandonReason};
use crate::{
    BlockedReserveRow, CommandReply, Event, Outcome, UndeliveredJobs, WorkerInfo, level,
    managed::{AttemptOutcome, ManagedReply, PullOptions},
};

/// A client, as long as it holds, waits or has identified itself.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Session {
    pub(super) blocked_reserve: Option<BlockedReserve>,
    pub(super) worker: Option<Arc<WorkerInfo>>,
    /// Its holds in order of reservation.
    pub(super) reservations: BTreeMap<u64, JobId>,
    /// Its holds by deadline.
    pub(super) deadlines: BTreeSet<(Timestamp, JobId)>,
}

/// A parked reserve.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct BlockedReserve {
    /// Its place in line.
    pub(super) sequence: u64,
    /// What it watches; no name twice.
    pub(super) tubes: Box<[TubeName]>,
    /// When it times out.
    pub(super) timeout_at: Option<Timestamp>,
    /// When it ends with `DEADLINE_SOON`; follows from the session's holds.
    pub(super) deadline_soon_at: Option<Timestamp>,
    /// What it waits for if it is a pull.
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

    /// Forgets a session of which there is nothing left to know.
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

    /// Ends a wait, if there is one, with `answer`: its time is up, a hold of its session enters
    /// the safety margin, or the client has half-closed and will be sent no job any more.
    ///
    /// Source: protocol 1.10, 6.6 and 6.7.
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

    /// The client is gone: its wait goes first, so that it gets none of its own jobs back; then
    /// its holds return in order of reservation, each offered before the next.
    ///
    /// Of `unseen` it was never told. If the connection was `lost` the rest has failed, in a queue: else a
    /// message that ends its worker would come back for ever. With `keep_ms` it is orphaned instead.
    ///
    /// Source: design 7; protocol 6.9.
    pub(super) fn close_session(
        &mut self,
        session: SessionId,
        undelivered: &UndeliveredJobs,
        lost: bool,
        keep_ms: u64,
        out: &mut Outcome,
    ) {
        if !planted(Bug::GrantToDeadSession) {
            self.unblock(session);
        }
        let mut reservations: Vec<(u64, JobId)> = self
            .session(session)
            .map(|session| {
                session
                    .reservations
                    .iter()
                    .map(|(seq, job)| (*seq, *job))
                    .collect()
            })
            .unwrap_or_default();
        seeded::map_order(&mut reservations);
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
