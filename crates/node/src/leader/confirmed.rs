//! Tracks which reservations each node has passed to its clients (ADR 0021).
//!
//! Until the leader notices that a node has failed, the node's idle workers are still assigned
//! jobs. Those within its delivery lease cannot be revoked, but they must not wait for their whole
//! TTR either. Each pong therefore says which reservations the node has applied. The later ones
//! are *unconfirmed*, and are orphaned only for the node lease.

use std::collections::BTreeMap;

use trellis_types::IncarnationId;

/// The reservations that the nodes have confirmed in this leader's term.
#[derive(Debug)]
pub(crate) struct ConfirmedReservations {
    /// The next sequence number when the term began. The earlier reservations count as confirmed,
    /// because only the previous leader knew more.
    inherited: u64,
    by_incarnation: BTreeMap<IncarnationId, u64>,
}

impl ConfirmedReservations {
    pub(crate) fn new(next_sequence: u64) -> Self {
        Self {
            inherited: next_sequence,
            by_incarnation: BTreeMap::new(),
        }
    }

    /// Records that the node has applied the reservations before `next_sequence`.
    pub(crate) fn on_pong(&mut self, incarnation: IncarnationId, next_sequence: u64) {
        let confirmed = self.by_incarnation.entry(incarnation).or_default();
        *confirmed = next_sequence.max(*confirmed);
    }

    /// Returns the lowest sequence number that the incarnation has not confirmed.
    pub(crate) fn first_unconfirmed(&self, incarnation: IncarnationId) -> u64 {
        let confirmed = self.by_incarnation.get(&incarnation).copied();
        confirmed.unwrap_or_default().max(self.inherited)
    }

    /// Forgets the incarnations for which `keep` returns false.
    pub(crate) fn retain(&mut self, keep: impl Fn(IncarnationId) -> bool) {
        self.by_incarnation
            .retain(|incarnation, _| keep(*incarnation));
    }
}
