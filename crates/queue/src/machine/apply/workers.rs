//! Tracks which worker holds or waits for a job.
//!
//! A beanstalkd session identifies its worker once, which keeps its reserve commands small. A pull
//! names its worker every time, because a message lease outlives its session.

use std::sync::Arc;

use trellis_types::{JobId, SessionId};

use crate::{
    Feature, Key, WorkerInfo,
    machine::{Machine, state::sizes::PULL_WORKER_BYTES},
};

impl Machine {
    pub(super) fn identify(&mut self, session: SessionId, worker: &Arc<WorkerInfo>) {
        if self.has(Feature::WorkerIdentity) {
            self.mark_dirty(Key::Worker(session));
            self.set_worker(session, worker.clone());
        }
    }

    /// Sets the session's worker. Returns `false` if the incarnation is not open, or if this
    /// replaced an earlier worker.
    pub(crate) fn set_worker(&mut self, session: SessionId, worker: Arc<WorkerInfo>) -> bool {
        self.incarnations
            .get_mut(&session.incarnation)
            .is_some_and(|state| {
                let session_state = state.sessions.entry(session.connection).or_default();
                session_state.worker.replace(worker).is_none()
            })
    }

    pub(super) fn clear_worker(&mut self, session: SessionId) {
        if self
            .session(session)
            .is_none_or(|current| current.worker.is_none())
        {
            return;
        }
        self.mark_dirty(Key::Worker(session));
        let state = self.incarnations.get_mut(&session.incarnation);
        if let Some(session_state) =
            state.and_then(|state| state.sessions.get_mut(&session.connection))
        {
            session_state.worker = None;
        }
        self.remove_session_if_idle(session);
    }

    /// Records the worker of a reservation that has just begun or was orphaned. If memory is short,
    /// the worker is omitted, so that the delivery need not be refused.
    pub(super) fn set_pull_worker(&mut self, job: JobId, worker: Option<&Arc<WorkerInfo>>) {
        if let Some(worker) = worker
            && self.has(Feature::WorkerIdentity)
            && self.has_memory_for_pull_worker()
        {
            self.account_memory(0, PULL_WORKER_BYTES);
            self.reservation_workers.insert(job, worker.clone());
        }
    }

    pub(super) fn clear_pull_worker(&mut self, job: JobId) {
        if self.reservation_workers.remove(&job).is_some() {
            self.account_memory(PULL_WORKER_BYTES, 0);
        }
    }
}
