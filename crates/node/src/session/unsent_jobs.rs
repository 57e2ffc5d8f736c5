//! Tracks the [`Reservation`] of each reply that may still be on this node.

use rustc_hash::FxHashMap;
use trellis_types::{JobId, SessionId};

use crate::Reservation;

/// Below this many entries, those of sent replies are not worth removing early.
const PRUNED_LENGTH_MIN: usize = 256;

/// The reservations whose replies may be unsent. Pruning keeps their number below twice the most
/// that were unsent at once, which the pipelines bound.
#[derive(Default)]
pub(super) struct UnsentJobs {
    pub(super) by_job: FxHashMap<JobId, (SessionId, Reservation)>,
    prune_at: usize,
}

impl UnsentJobs {
    pub(super) fn insert(&mut self, job: JobId, holder: SessionId, reservation: Reservation) {
        if self.by_job.len() >= self.prune_at {
            self.by_job
                .retain(|_, (_, reservation)| reservation.is_shared());
            self.prune_at = PRUNED_LENGTH_MIN.max(2 * self.by_job.len());
        }
        self.by_job.insert(job, (holder, reservation));
    }
}
