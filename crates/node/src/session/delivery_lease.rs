//! The node's side of delivery leases, which limit the reservations that it may report to clients.
//!
//! When the leader suspends an unresponsive node, it revokes the reservations made after that
//! node's lease expired, on the assumption that no client has seen them. The node makes this true:
//! it withholds a reply that delivers a job until its lease covers the term and timestamp of the
//! entry that reserved the job. The leader's pings extend the lease. No local clock is involved.
//!
//! The leader's side is in `leader/leases.rs`. See design 7.9 and ADR 0008.

use std::time::Instant;

use trellis_queue::Machine;
use trellis_types::{ConnectionId, Timestamp};

/// Permission to report the reservations made by entries up to `term` and up to the cluster time
/// `expiry`. The leader may revoke later reservations until it extends the lease.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct DeliveryLease {
    /// The term of the leader that granted the lease.
    pub(crate) term: u64,
    /// The latest entry timestamp that the lease covers.
    pub(crate) expiry: Timestamp,
}

impl DeliveryLease {
    /// No lease covers a reply that requires this one.
    pub(super) const NEVER: Self = Self {
        term: u64::MAX,
        expiry: Timestamp(u64::MAX),
    };
}

/// An incarnation's delivery lease, and the sessions that are waiting for it to be extended.
#[derive(Clone, Debug, Default, Hash)]
pub(crate) struct DeliveryState {
    lease: DeliveryLease,
    /// The lease needed to report the reservations of the most recently processed entry.
    required: DeliveryLease,
    /// The sequence number that the state machine gives its next reservation, as of that entry.
    next_sequence: u64,
    /// The sessions that may have a withheld reply.
    pub(super) withholding_sessions: Vec<ConnectionId>,
    /// When this node last applied an entry after it had learned of later commits, and its estimate
    /// of cluster time at that moment.
    pub(super) behind_at: Option<(Instant, Timestamp)>,
}

impl DeliveryState {
    /// Drops the lease, because a new incarnation starts without one.
    pub(super) fn reset(&mut self) {
        self.lease = DeliveryLease::default();
        self.withholding_sessions.clear();
    }

    /// Records that `machine` has just applied an entry of `term`.
    pub(super) fn on_entry_applied(&mut self, term: u64, machine: &Machine) {
        let expiry = machine.now();
        self.required = DeliveryLease { term, expiry };
        self.sync_with_machine(machine);
    }

    /// Copies the values that come from the state machine, after an entry or a snapshot.
    pub(super) fn sync_with_machine(&mut self, machine: &Machine) {
        self.next_sequence = machine.next_sequence();
    }

    /// Returns the lease that the latest entry's reservations require, or `None` if they may be
    /// reported now.
    pub(super) fn missing_lease(&self) -> Option<DeliveryLease> {
        (!self.covers(self.required)).then_some(self.required)
    }

    pub(super) fn covers(&self, required: DeliveryLease) -> bool {
        required.term <= self.lease.term && required.expiry <= self.lease.expiry
    }

    /// Returns whether the lease is still running at the cluster time `now`. Before it ends, the
    /// leader suspends the node only if its connections to the node are refused.
    pub(super) fn is_running(&self, now: Timestamp) -> bool {
        now < self.lease.expiry
    }

    /// No client has been sent a reservation with this sequence number or a later one.
    pub(super) fn next_sequence(&self) -> u64 {
        self.next_sequence
    }

    pub(super) fn lease(&self) -> DeliveryLease {
        self.lease
    }

    /// Adopts `lease` if it is newer than the current one, and returns whether it was.
    pub(super) fn extend(&mut self, lease: DeliveryLease) -> bool {
        let is_newer = lease > self.lease;
        if is_newer {
            self.lease = lease;
        }
        is_newer
    }
}
