//! Tracks the jobs that restricted sessions have currently reserved. A session's command for its
//! own reserved job is allowed without looking up the job's tube.
//!
//! A session's own list of jobs cannot serve this purpose, because it keeps expired reservations.
//! A job whose reservation has expired may have moved to a tube on which the client has no rights.

use rustc_hash::FxHashMap;
use trellis_queue::{Change, Key, Machine};
use trellis_types::{ConnectionId, JobId, SessionId};

/// The maximum number of reserved jobs that are tracked. A command for an untracked job still
/// works, but its permission check must look up the job's tube.
const HELD_JOBS_MAX: usize = 65_536;

#[derive(Default)]
pub(crate) struct HeldJobs(FxHashMap<JobId, SessionId>);

impl HeldJobs {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn is_held_by(&self, job: JobId, connection: ConnectionId) -> bool {
        self.0
            .get(&job)
            .is_some_and(|holder| holder.connection == connection)
    }

    /// Records that the local session `holder` has reserved `job`, unless the log entry that made
    /// the reservation has also ended it.
    pub(crate) fn insert(&mut self, job: JobId, holder: SessionId, machine: &Machine) {
        if self.0.len() < HELD_JOBS_MAX && machine.active_holder(job) == Some(holder) {
            self.0.insert(job, holder);
        }
    }

    /// Forgets the reservations that an entry has ended.
    pub(crate) fn remove_ended(&mut self, changes: &[Change], machine: &Machine) {
        for change in changes {
            if let Change::Row(Key::Job(job)) = change
                && let Some(holder) = self.0.get(job)
                && machine.active_holder(*job) != Some(*holder)
            {
                self.0.remove(job);
            }
        }
    }
}
