//! Who has a job (feature level 3). A beanstalkd session identifies itself once, so that a reserve stays small. A pull
//! names its worker each time, because a lease outlives its session.

use std::sync::Arc;

use trellis_types::{JobId, SessionId, TubeName};

use super::{Machine, managed::HOLDER_BYTES};
use crate::{Key, WorkerInfo};

impl Machine {
    pub(super) fn identify(&mut self, session: SessionId, worker: &Arc<WorkerInfo>) {
        if self.at_level_3() {
            self.touch(Key::Worker(session));
            self.set_worker(session, worker.clone());
        }
    }

    /// Returns false if the origin is not open or the session had a worker.
    pub(super) fn set_worker(&mut self, session: SessionId, worker: Arc<WorkerInfo>) -> bool {
        self.origins.get_mut(&session.origin).is_some_and(|live| {
            let known = live.sessions.entry(session.connection).or_default();
            known.worker.replace(worker).is_none()
        })
    }

    pub(super) fn forget_worker(&mut self, session: SessionId) {
        if self.session(session).is_none_or(|it| it.worker.is_none()) {
            return;
        }
        self.touch(Key::Worker(session));
        let live = self.origins.get_mut(&session.origin);
        if let Some(known) = live.and_then(|live| live.sessions.get_mut(&session.connection)) {
            known.worker = None;
        }
        self.drop_idle(session);
    }

    /// Names the worker of a hold that has just begun. A delivery is never refused for lack of memory for this.
    pub(super) fn name_holder(&mut self, job: JobId, worker: Option<&Arc<WorkerInfo>>) {
        if let Some(worker) = worker.filter(|_| self.at_level_3() && self.has_memory_for_holder()) {
            self.resize(0, HOLDER_BYTES);
            self.holders.insert(job, worker.clone());
        }
    }

    pub(super) fn forget_holder(&mut self, job: JobId) {
        if self.holders.remove(&job).is_some() {
            self.resize(HOLDER_BYTES, 0);
        }
    }

    /// The worker that holds a job, if it is known.
    pub fn worker_of(&self, job: JobId) -> Option<&Arc<WorkerInfo>> {
        let of_session = || self.session(self.holds.get(&job)?.holder)?.worker.as_ref();
        self.holders.get(&job).or_else(of_session)
    }

    /// The sessions from `from` on that hold, wait or have identified themselves: each with its worker, if that is
    /// known, and the tubes for which it waits.
    pub fn waiters(
        &self,
        from: SessionId,
    ) -> impl Iterator<Item = (SessionId, Option<&Arc<WorkerInfo>>, &[TubeName])> {
        self.origins
            .range(from.origin..)
            .flat_map(move |(&origin, live)| {
                let first = (origin == from.origin).then_some(from.connection);
                let sessions = live.sessions.range(first.unwrap_or_default()..);
                sessions.map(move |(&connection, session)| {
                    let wait = session.wait.as_ref();
                    let of_pull = wait.and_then(|wait| wait.pull.as_ref()?.worker.as_ref());
                    (
                        SessionId { origin, connection },
                        of_pull.or(session.worker.as_ref()),
                        wait.map_or(&[][..], |wait| &wait.tubes),
                    )
                })
            })
    }
}
