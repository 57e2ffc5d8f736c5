//! Queries about the sessions and workers that hold or wait for jobs.

use std::sync::Arc;

use trellis_types::{JobId, SessionId, TubeName};

use crate::{WorkerInfo, machine::Machine};

impl Machine {
    /// Returns the session that has reserved the job, if its incarnation is open and not suspended.
    pub fn active_holder(&self, job: JobId) -> Option<SessionId> {
        let holder = self.reservations.get(&job)?.holder;
        let incarnation = self.incarnations.get(&holder.incarnation)?;
        (!incarnation.suspended).then_some(holder)
    }

    /// Returns the session that has reserved the job, and the reservation's sequence number.
    pub fn holder_and_sequence(&self, job: JobId) -> Option<(SessionId, u64)> {
        let reservation = self.reservations.get(&job)?;
        Some((reservation.holder, reservation.sequence))
    }

    /// Returns the worker that holds the job, if it is known.
    pub fn worker_of(&self, job: JobId) -> Option<&Arc<WorkerInfo>> {
        let session_worker = || {
            self.session(self.reservations.get(&job)?.holder)?
                .worker
                .as_ref()
        };
        self.reservation_workers.get(&job).or_else(session_worker)
    }

    /// Returns the sessions with an ID of at least `from` that have reservations, are blocked, or
    /// have identified their worker. Each comes with its worker, if that is known, and the tubes on
    /// which it is blocked.
    pub fn sessions_from(
        &self,
        from: SessionId,
    ) -> impl Iterator<Item = (SessionId, Option<&Arc<WorkerInfo>>, &[TubeName])> {
        self.incarnations
            .range(from.incarnation..)
            .flat_map(move |(&incarnation, state)| {
                let first = (incarnation == from.incarnation).then_some(from.connection);
                let sessions = state.sessions.range(first.unwrap_or_default()..);
                sessions.map(move |(&connection, session)| {
                    let blocked = session.blocked_reserve.as_ref();
                    let pull_worker =
                        blocked.and_then(|blocked| blocked.pull.as_ref()?.worker.as_ref());
                    (
                        SessionId {
                            incarnation,
                            connection,
                        },
                        pull_worker.or(session.worker.as_ref()),
                        blocked.map_or(&[][..], |blocked| &blocked.tubes),
                    )
                })
            })
    }
}
