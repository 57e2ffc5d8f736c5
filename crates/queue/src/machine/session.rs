use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use trellis_types::{
    JobId, SessionId, Timestamp, TubeName,
    seeded::{self, Bug, planted},
};

use super::{Machine, managed::Abandonment};
use crate::{
    Answer, Event, Outcome, Unseen, WaitRow, WorkerInfo, level,
    managed::{AttemptOutcome, PullTerms, Told},
};

/// A client, as long as it holds, waits or has identified itself.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Session {
    pub(super) wait: Option<Wait>,
    pub(super) worker: Option<Arc<WorkerInfo>>,
    /// Its holds in order of reservation.
    pub(super) holds: BTreeMap<u64, JobId>,
    /// Its holds by deadline.
    pub(super) deadlines: BTreeSet<(Timestamp, JobId)>,
}

/// A parked reserve.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Wait {
    /// Its place in line.
    pub(super) sequence: u64,
    /// What it watches; no name twice.
    pub(super) tubes: Box<[TubeName]>,
    /// When it times out.
    pub(super) until: Option<Timestamp>,
    /// When it ends with `DEADLINE_SOON`; follows from the session's holds.
    pub(super) margin: Option<Timestamp>,
    /// What it waits for if it is a pull.
    pub(super) pull: Option<PullTerms>,
}

impl Wait {
    pub(super) fn row(&self, session: SessionId) -> WaitRow {
        WaitRow {
            session,
            sequence: self.sequence,
            tubes: self.tubes.to_vec(),
            until: self.until,
            pull: self.pull.clone(),
        }
    }
}

impl Session {
    pub(super) fn is_idle(&self) -> bool {
        self.wait.is_none() && self.holds.is_empty() && self.worker.is_none()
    }
}

impl Machine {
    pub(super) fn session(&self, id: SessionId) -> Option<&Session> {
        self.origins.get(&id.origin)?.sessions.get(&id.connection)
    }

    pub(super) fn is_parked(&self, id: SessionId) -> bool {
        self.session(id)
            .is_some_and(|session| session.wait.is_some())
    }

    /// Forgets a session of which there is nothing left to know.
    pub(super) fn drop_idle(&mut self, id: SessionId) {
        if let Some(live) = self.origins.get_mut(&id.origin)
            && live
                .sessions
                .get(&id.connection)
                .is_some_and(Session::is_idle)
        {
            live.sessions.remove(&id.connection);
        }
    }

    /// Ends a wait, if there is one, with `answer`: its time is up, a hold of its session enters
    /// the safety margin, or the client has half-closed and will be sent no job any more.
    ///
    /// Source: protocol 1.10, 6.6 and 6.7.
    pub(super) fn end_wait(&mut self, session: SessionId, answer: Answer, out: &mut Outcome) {
        if let Some(wait) = self.unpark(session) {
            let answer = match wait.pull {
                Some(_) => Answer::Told(Box::new(Told::Pulled(Vec::new()))),
                None => answer,
            };
            out.events.push(Event::Deferred { session, answer });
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
        unseen: &Unseen,
        lost: bool,
        keep_ms: u64,
        out: &mut Outcome,
    ) {
        if !planted(Bug::GrantToDeadSession) {
            self.unpark(session);
        }
        let mut holds: Vec<(u64, JobId)> = self
            .session(session)
            .map(|session| session.holds.iter().map(|(at, job)| (*at, *job)).collect())
            .unwrap_or_default();
        seeded::map_order(&mut holds);
        let counts = self.meta.feature_level >= level::UNSEEN_FROM;
        for (sequence, job) in holds {
            let unseen =
                unseen.from.is_some_and(|from| sequence >= from) || unseen.jobs.contains(&job);
            if unseen && counts {
                self.make_ready_unseen(job, out);
            } else if self.orphan(job, self.meta.now.after_ms(keep_ms)) {
                continue;
            } else if lost && self.queue_of(job).is_some() {
                self.abandon(job, Abandonment::Disconnected, |_| {}, out);
            } else {
                self.record_attempt(job, AttemptOutcome::Released);
                self.make_ready(job, out);
            }
        }
        self.forget_worker(session);
    }
}
