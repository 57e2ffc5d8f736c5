//! Exposes [`DeliveryLeases`] to the model checker.

use trellis_types::{IncarnationId, Timestamp};

use crate::leader::DeliveryLeases;

/// A public wrapper that the model checker can clone and hash. Each method delegates to the one of
/// the same name.
#[derive(Clone, Debug, Default, Hash)]
pub struct ModelDeliveryLeases(DeliveryLeases);

impl ModelDeliveryLeases {
    pub fn new(term_start: Timestamp, term_start_index: u64) -> Self {
        Self(DeliveryLeases::new(term_start, term_start_index))
    }

    pub fn renew(&mut self, incarnation: IncarnationId, ping_time: Timestamp) {
        self.0.renew(incarnation, ping_time);
    }

    pub fn current(&mut self, incarnation: IncarnationId) -> (Timestamp, u64) {
        self.0.current(incarnation)
    }

    pub fn revoke(&mut self, incarnation: IncarnationId) -> Timestamp {
        self.0.revoke(incarnation)
    }

    pub fn is_revoked(&self, incarnation: IncarnationId) -> bool {
        self.0.is_revoked(incarnation)
    }

    pub fn revocations(&self, incarnation: IncarnationId) -> u64 {
        self.0.revocations(incarnation)
    }

    pub fn on_resume_applied(&mut self, incarnation: IncarnationId, revocations: u64, index: u64) {
        self.0.on_resume_applied(incarnation, revocations, index);
    }
}
