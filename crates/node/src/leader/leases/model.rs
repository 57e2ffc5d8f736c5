use trellis_types::{IncarnationId, Timestamp};

use super::DeliveryLeases;

/// The delivery leases of a leader: the product's own, for worlds that are tried out.
#[derive(Clone, Debug, Default, Hash)]
pub struct ModelDeliveryLeases(DeliveryLeases);

impl ModelDeliveryLeases {
    /// Those of a term that finds the log at `began`, applied up to `behind`.
    pub fn new(term_start: Timestamp, term_start_index: u64) -> Self {
        Self(DeliveryLeases::new(term_start, term_start_index))
    }

    /// The origin has answered what was sent at `at`.
    pub fn renew(&mut self, incarnation: IncarnationId, ping_time: Timestamp) {
        self.0.renew(incarnation, ping_time);
    }

    /// Until when the origin may tell its clients, and behind which entry that counts.
    pub fn current(&mut self, incarnation: IncarnationId) -> (Timestamp, u64) {
        self.0.current(incarnation)
    }

    /// The origin is not heard; what it was given after this moment is to be taken back.
    pub fn revoke(&mut self, incarnation: IncarnationId) -> Timestamp {
        self.0.revoke(incarnation)
    }

    /// Whether a resume is needed.
    pub fn is_revoked(&self, incarnation: IncarnationId) -> bool {
        self.0.is_revoked(incarnation)
    }

    /// How often it was withdrawn.
    pub fn revocations(&self, incarnation: IncarnationId) -> u64 {
        self.0.revocations(incarnation)
    }

    /// A resume that was proposed after so many withdrawals is applied at `index`.
    pub fn on_resume_applied(&mut self, incarnation: IncarnationId, revocations: u64, index: u64) {
        self.0.on_resume_applied(incarnation, revocations, index);
    }
}
