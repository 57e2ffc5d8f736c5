//! What this node's clients may be told of jobs that were reserved for them. Source: docs/adr/0008.

use trellis_queue::Machine;
use trellis_types::{
    ConnectionId, Timestamp,
    seeded::{Bug, planted},
};

/// From this feature level on a node needs a delivery lease.
const DELIVERY_LEASE_LEVEL: u32 = 2;

/// Which jobs a node may tell its clients of: those that were reserved by entries of a term up to `term`
/// and of a cluster time up to `until`. What comes later may be taken back until the leader says that it
/// still hears this node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct DeliveryLease {
    /// In which term the leader leads who gave it.
    pub(crate) term: u64,
    /// Cluster time.
    pub(crate) expiry: Timestamp,
}

/// What an origin knows of it.
#[derive(Clone, Debug, Default, Hash)]
pub(crate) struct DeliveryState {
    lease: DeliveryLease,
    /// What the entry needs whose events are being heard, or were last.
    required: DeliveryLease,
    /// The number of the next hold behind it.
    next_sequence: u64,
    /// Whether the cluster is at a level at which a lease is needed.
    is_enabled: bool,
    /// Who has a withheld answer.
    pub(super) withholding_sessions: Vec<ConnectionId>,
}

impl DeliveryState {
    /// A new origin: nobody has promised it anything.
    pub(super) fn reset(&mut self) {
        self.lease = DeliveryLease::default();
        self.withholding_sessions.clear();
    }

    /// `machine` has applied an entry of that term.
    pub(super) fn on_entry_applied(&mut self, term: u64, machine: &Machine) {
        let expiry = machine.now();
        self.required = DeliveryLease { term, expiry };
        self.sync_with_machine(machine);
    }

    /// A snapshot took the place of all entries so far.
    pub(super) fn sync_with_machine(&mut self, machine: &Machine) {
        self.next_sequence = machine.next_sequence();
        self.is_enabled = machine.feature_level() >= DELIVERY_LEASE_LEVEL;
    }

    /// Whether a hold that no client is told of counts for nothing.
    pub(super) fn is_enabled(&self) -> bool {
        self.is_enabled
    }

    /// The lease that clients have to wait for before they are told what the present entry gave them.
    pub(super) fn missing_lease(&self) -> Option<DeliveryLease> {
        (self.is_enabled && !self.covers(self.required)).then_some(self.required)
    }

    pub(super) fn covers(&self, required: DeliveryLease) -> bool {
        let covers = required.term <= self.lease.term && required.expiry <= self.lease.expiry;
        covers || planted(Bug::DeliversWithoutLease)
    }

    /// The number from which on no client can have been told of a hold.
    pub(super) fn next_sequence(&self) -> u64 {
        self.next_sequence
    }

    #[cfg(feature = "model")]
    pub(super) fn lease(&self) -> DeliveryLease {
        self.lease
    }

    /// Whether that is news.
    pub(super) fn extend(&mut self, lease: DeliveryLease) -> bool {
        let is_newer = lease > self.lease;
        if is_newer {
            self.lease = lease;
        }
        is_newer
    }
}
