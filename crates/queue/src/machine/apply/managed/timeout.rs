//! Determines how long a worker may keep a message: its own time to run (TTR), or the queue's
//! processing timeout.

use trellis_types::{JobId, Seconds};

use crate::{
    TubeId,
    machine::{Machine, state::Job},
};

/// A TTR with this value means that each delivery uses the queue's current processing timeout.
pub(super) const FOLLOWS_QUEUE: Seconds = Seconds(0);

impl Machine {
    pub(super) fn processing_timeout(&self, tube: TubeId) -> Seconds {
        let timeout = self
            .managed(tube)
            .map(|managed| managed.config.policy.processing_timeout);
        timeout.unwrap_or_default().max(Seconds(1))
    }

    /// Returns the job's own TTR, or `None` if it follows its queue's processing timeout.
    pub fn own_ttr(&self, id: JobId) -> Option<Seconds> {
        let ttr = self.jobs.get(id)?.ttr;
        (ttr != FOLLOWS_QUEUE).then_some(ttr)
    }

    /// Returns the job's own TTR or, if it has none, its queue's processing timeout.
    pub(crate) fn ttr_of(&self, job: &Job) -> Seconds {
        match job.ttr {
            FOLLOWS_QUEUE => self.processing_timeout(job.tube),
            own => own,
        }
    }

    /// Returns the timeout for a pull that does not specify one.
    ///
    /// Below feature level 3, a send copied the queue's timeout into the message, and that copy
    /// cannot be distinguished from the TTR of a put. A message created below level 3 therefore
    /// gets the longer of its TTR and the current timeout.
    pub(super) fn pull_timeout(&self, job: &Job) -> Seconds {
        if job.id.0 < self.meta.first_level_3_job {
            job.ttr.max(self.processing_timeout(job.tube))
        } else {
            self.ttr_of(job)
        }
    }

    /// Returns the length to which a reservation is extended if the worker specifies none: its
    /// original length if that is recorded, and otherwise the job's TTR.
    pub(crate) fn reservation_length(&self, id: JobId) -> Option<Seconds> {
        match self.reservations.get(&id)?.initial_ttr {
            Seconds(0) => self.jobs.get(id).map(|job| self.ttr_of(job)),
            length => Some(length),
        }
    }
}
