//! Provisional leases (ADR 0025).
//!
//! A pull can be served after its node has failed, and nothing else would end its leases before
//! their timeout. If there is no recent sign that the node will respond, a lease is therefore held
//! by [`SessionId::PROVISIONAL`] and ends after [`limits::PROVISIONAL_LEASE`]. The node must
//! confirm it before it responds, so a provisional lease that expires has reached no client.

use trellis_types::{JobId, Seconds, SessionId, limits};

use crate::{
    Feature, TubeId,
    machine::Machine,
    managed::{SettleOutcome, Settlement},
};

impl Machine {
    /// Returns the holder of a lease that is granted for `timeout`. A short lease is never
    /// provisional, because it ends soon enough.
    pub(super) fn lease_holder(&self, is_provisional: bool, timeout: Seconds) -> SessionId {
        if is_provisional
            && timeout > limits::PROVISIONAL_LEASE
            && self.has(Feature::ProvisionalLeases)
        {
            SessionId::PROVISIONAL
        } else {
            SessionId::default()
        }
    }

    pub(crate) fn is_provisional(&self, job: JobId) -> bool {
        self.reservation_of(SessionId::PROVISIONAL, job).is_some()
    }

    /// Gives provisional leases their full timeout, unless one of `items` has ended. A part of a
    /// pull is not confirmed, because it could overtake the earlier messages of an ordered key.
    pub(super) fn confirm_leases(&mut self, queue: TubeId, items: &[Settlement]) -> SettleOutcome {
        // The deadline decides, because the timers of one pull can fire in different entries.
        let is_current = |item: &Settlement| {
            let job = self.jobs.get(item.job);
            job.is_some_and(|job| job.tube == queue && job.reserves == item.attempt)
                && self.deadline(item.job) >= Some(self.meta.now)
        };
        if !items.iter().all(is_current) {
            return SettleOutcome::Unknown;
        }
        for item in items {
            // A replay may have delivered the lease, and its worker may have extended it since.
            if self.is_provisional(item.job)
                && let Some(timeout) = self.reservation_length(item.job)
            {
                self.extend_reservation(item.job, timeout);
            }
        }
        SettleOutcome::Applied
    }
}
