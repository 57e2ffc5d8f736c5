//! How much time a worker gets for a message.

use trellis_types::{JobId, Seconds};

use super::super::{Machine, jobs::Job};
use crate::TubeId;

/// The time to run of a message that has its queue's processing timeout at the time of each delivery.
pub(super) const FOLLOWS_QUEUE: Seconds = Seconds(0);

impl Machine {
    pub(super) fn processing_timeout(&self, tube: TubeId) -> Seconds {
        let timeout = self
            .managed(tube)
            .map(|managed| managed.config.policy.processing_timeout);
        timeout.unwrap_or_default().max(Seconds(1))
    }

    /// A job's own time to run, or else that of its queue.
    pub(in super::super) fn ttr_of(&self, job: &Job) -> Seconds {
        match job.ttr {
            FOLLOWS_QUEUE => self.processing_timeout(job.tube),
            own => own,
        }
    }

    /// The time that a pull gets if it names none. Below level 3 a send copied the queue's timeout, and the
    /// copy cannot be told from the time to run of a put. Such a message gets the longer of the two.
    pub(super) fn pull_timeout(&self, job: &Job) -> Seconds {
        match job.id.0 < self.meta.first_level_3_job {
            true => job.ttr.max(self.processing_timeout(job.tube)),
            false => self.ttr_of(job),
        }
    }

    /// The time by which a hold is extended if the worker names none.
    pub(in super::super) fn reservation_length(&self, id: JobId) -> Option<Seconds> {
        match self.reservations.get(&id)?.initial_ttr {
            Seconds(0) => self.jobs.get(id).map(|job| self.ttr_of(job)),
            length => Some(length),
        }
    }
}
