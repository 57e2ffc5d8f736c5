//! Delivery leases, which let the leader reassign the jobs of a failed node without using up an
//! attempt.
//!
//! Until the leader notices that a node has failed, the state machine keeps reserving jobs for that
//! node's blocked workers. Releasing those jobs early is safe only if no client received them, and
//! the leader cannot ask the failed node.
//!
//! A node therefore reports a reservation to its client only if the entry that made it has a
//! timestamp within the node's lease. It withholds a later one until the lease covers it. A
//! [valid](super::liveness) reply to a ping extends the lease to [`DELIVERY_LEASE`] after that ping
//! was sent, and opening a forward stream counts as an answered ping. The next ping carries the new
//! expiry.
//!
//! When the leader suspends or ends a node's incarnation, it *revokes* the lease: it stops
//! extending it and the same entry makes the jobs that were reserved after the expiry ready again.
//! If a suspended node responds again, the leader proposes a *resume*.
//!
//! This is not the *node lease*, the much longer time after which an unreachable node's sessions
//! end.
//!
//! Invariants:
//! - An expiry never decreases within a term.
//! - A revoked lease is not extended until a resume has been applied that was proposed after the
//!   latest revocation. The node must apply that entry before it uses the extended lease, so it
//!   never reports a revoked reservation.
//! - Only cluster timestamps are compared. A node's own clock plays no part, so a frozen node is
//!   safe too.
//!
//! The node's side is in `session/delivery_lease.rs`. See design 7.9 and ADR 0008.

#[cfg(feature = "model")]
pub(crate) mod model;

use std::{collections::BTreeMap, time::Duration};

use trellis_consensus::time;
use trellis_types::{IncarnationId, Timestamp};

/// How far the lease extends beyond the timestamp of an answered ping. It spans several ping
/// intervals, and is half the time after which an unresponsive node is suspended.
pub(crate) const DELIVERY_LEASE: Duration = Duration::from_millis(750);

/// The delivery leases that the leader has granted in its term.
#[derive(Clone, Debug, Default, Hash)]
pub(crate) struct DeliveryLeases {
    /// The last timestamp in the log when the term began. Every lease covers at least this, because
    /// an earlier leader may have allowed those reservations to be reported.
    term_start: Timestamp,
    /// The applied index when the term began. It includes all revocations of earlier terms.
    term_start_index: u64,
    leases: BTreeMap<IncarnationId, Lease>,
}

#[derive(Clone, Debug, Hash)]
struct Lease {
    expiry: Timestamp,
    /// The node may use the lease once it has applied this index, and thus all earlier revocations.
    min_applied_index: u64,
    /// Reservations after `expiry` are being revoked, so the lease must not be extended.
    revoked: bool,
    /// Counts revocations, to recognize a resume that was proposed before the latest one.
    revocations: u64,
}

impl DeliveryLeases {
    /// Starts a term whose log ends at the timestamp `term_start` and is applied up to
    /// `term_start_index`.
    pub(crate) fn new(term_start: Timestamp, term_start_index: u64) -> Self {
        Self {
            term_start,
            term_start_index,
            leases: BTreeMap::new(),
        }
    }

    fn get_or_insert(&mut self, incarnation: IncarnationId) -> &mut Lease {
        self.leases.entry(incarnation).or_insert(Lease {
            expiry: self.term_start,
            min_applied_index: self.term_start_index,
            revoked: false,
            revocations: 0,
        })
    }

    /// Extends the lease, unless it is revoked, because the node replied to the ping stamped
    /// `ping_time`.
    pub(crate) fn renew(&mut self, incarnation: IncarnationId, ping_time: Timestamp) {
        let lease = self.get_or_insert(incarnation);
        if !lease.revoked {
            let expiry = ping_time.after_ms(time::millis(DELIVERY_LEASE));
            lease.expiry = lease.expiry.max(expiry);
        }
    }

    /// Returns the values for the next ping: the lease's expiry, and the index that the node must
    /// apply before using it.
    pub(crate) fn current(&mut self, incarnation: IncarnationId) -> (Timestamp, u64) {
        let lease = self.get_or_insert(incarnation);
        (lease.expiry, lease.min_applied_index)
    }

    /// Stops extending the lease and returns its expiry. No client has received a reservation made
    /// after that time.
    pub(crate) fn revoke(&mut self, incarnation: IncarnationId) -> Timestamp {
        let lease = self.get_or_insert(incarnation);
        lease.revoked = true;
        lease.revocations += 1;
        lease.expiry
    }

    pub(crate) fn is_revoked(&self, incarnation: IncarnationId) -> bool {
        self.leases
            .get(&incarnation)
            .is_some_and(|lease| lease.revoked)
    }

    /// The counter to pass to [`Self::on_resume_applied`] for a resume that is proposed now.
    pub(crate) fn revocations(&self, incarnation: IncarnationId) -> u64 {
        self.leases
            .get(&incarnation)
            .map_or(0, |lease| lease.revocations)
    }

    /// Makes the lease renewable again, now that a resume has been applied at `index`.
    ///
    /// `revocations` is the value that the lease's counter had when the resume was proposed.
    pub(crate) fn on_resume_applied(
        &mut self,
        incarnation: IncarnationId,
        revocations: u64,
        index: u64,
    ) {
        let lease = self.get_or_insert(incarnation);
        // A higher counter means that the leader revoked the lease again while the resume was in
        // flight. Renewing it would let the node report reservations that a later entry revokes.
        if lease.revocations == revocations {
            lease.revoked = false;
            lease.min_applied_index = lease.min_applied_index.max(index);
        }
    }

    /// Drops the leases of the incarnations for which `keep` returns false.
    pub(crate) fn retain(&mut self, keep: impl Fn(IncarnationId) -> bool) {
        self.leases.retain(|incarnation, _| keep(*incarnation));
    }
}

#[cfg(test)]
mod tests {
    use trellis_types::{Epoch, NodeId};

    use super::*;

    const INCARNATION: IncarnationId = IncarnationId {
        node: NodeId(7),
        epoch: Epoch(3),
    };
    const LEASE_MS: u64 = DELIVERY_LEASE.as_millis() as u64;

    #[test]
    fn a_lease_follows_the_latest_ping_and_never_shrinks() {
        let mut leases = DeliveryLeases::new(Timestamp(5_000), 40);
        assert_eq!(leases.current(INCARNATION), (Timestamp(5_000), 40));
        leases.renew(INCARNATION, Timestamp(6_000));
        leases.renew(INCARNATION, Timestamp(5_500));
        assert_eq!(leases.current(INCARNATION).0, Timestamp(6_000 + LEASE_MS));
    }

    /// A node that responds between the decision to suspend it and that entry must not report the
    /// reservations that are about to be revoked.
    #[test]
    fn a_revoked_lease_is_not_renewed_until_a_later_resume_is_applied() {
        let mut leases = DeliveryLeases::new(Timestamp(0), 0);
        leases.renew(INCARNATION, Timestamp(1_000));
        let expiry = leases.revoke(INCARNATION);
        let early = leases.revocations(INCARNATION);
        leases.renew(INCARNATION, Timestamp(3_000));
        assert_eq!(leases.current(INCARNATION), (expiry, 0));

        assert_eq!(leases.revoke(INCARNATION), expiry);
        leases.on_resume_applied(INCARNATION, early, 8);
        assert!(
            leases.is_revoked(INCARNATION),
            "that resume preceded the second revocation"
        );
        let late = leases.revocations(INCARNATION);
        leases.on_resume_applied(INCARNATION, late, 9);
        leases.renew(INCARNATION, Timestamp(4_000));
        assert_eq!(
            leases.current(INCARNATION),
            (Timestamp(4_000 + LEASE_MS), 9)
        );
    }
}
