#[cfg(feature = "model")]
pub(crate) mod model;

use std::{collections::BTreeMap, time::Duration};

use trellis_types::{
    IncarnationId, Timestamp,
    seeded::{Bug, planted},
};

/// How long an origin that was heard may go on telling its clients of what they are given: longer than
/// two pings are apart, and half of the silence after which it is suspended.
pub(crate) const DELIVERY_LEASE: Duration = Duration::from_millis(750);

/// The delivery leases that a leader has given in its term.
///
/// A node tells its clients only of jobs that were reserved within its lease. So what it was given after
/// that can be taken back when it is suspended, and nobody has two jobs or one job twice. Everything here
/// is cluster time, as entries bear it: no clock of the node is asked. Source: docs/adr/0008.
#[derive(Clone, Debug, Default, Hash)]
pub(crate) struct DeliveryLeases {
    /// What stood in the log before this term may be told of, whoever it went to.
    term_start: Timestamp,
    /// Everything up to here was applied when the term began.
    term_start_index: u64,
    leases: BTreeMap<IncarnationId, Lease>,
}

#[derive(Clone, Debug, Hash)]
struct Lease {
    expiry: Timestamp,
    min_applied_index: u64,
    /// What was given after it is being taken back: it is not extended before a resume behind that is
    /// applied.
    revoked: bool,
    /// Counts withdrawals, so that a resume before the last one is told from one behind it.
    revocations: u64,
}

impl DeliveryLeases {
    /// The log ends at `began` and is applied up to `behind`.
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

    /// The origin has answered what was sent at `at`.
    pub(crate) fn renew(&mut self, incarnation: IncarnationId, ping_time: Timestamp) {
        let lease = self.get_or_insert(incarnation);
        if !lease.revoked || planted(Bug::LeaseOutlivesItsEnd) {
            let expiry =
                ping_time.after_ms(u64::try_from(DELIVERY_LEASE.as_millis()).unwrap_or(u64::MAX));
            lease.expiry = lease.expiry.max(expiry);
        }
    }

    /// What the origin may be told: until when, and behind which entry that counts.
    pub(crate) fn current(&mut self, incarnation: IncarnationId) -> (Timestamp, u64) {
        let lease = self.get_or_insert(incarnation);
        (lease.expiry, lease.min_applied_index)
    }

    /// The origin is not heard: its lease ends where it is. Nobody was told of what it was given after
    /// the moment that this returns.
    pub(crate) fn revoke(&mut self, incarnation: IncarnationId) -> Timestamp {
        let lease = self.get_or_insert(incarnation);
        lease.revoked = true;
        lease.revocations += 1;
        lease.expiry
    }

    /// Whether the lease ended and no resume has been applied since.
    pub(crate) fn is_revoked(&self, incarnation: IncarnationId) -> bool {
        self.leases
            .get(&incarnation)
            .is_some_and(|lease| lease.revoked)
    }

    /// What [`Self::resumed`] is to be called with, of a resume that is proposed now.
    pub(crate) fn revocations(&self, incarnation: IncarnationId) -> u64 {
        self.leases
            .get(&incarnation)
            .map_or(0, |lease| lease.revocations)
    }

    /// A resume of the origin is applied at `index`. It was proposed after so many withdrawals.
    pub(crate) fn on_resume_applied(
        &mut self,
        incarnation: IncarnationId,
        revocations: u64,
        index: u64,
    ) {
        let lease = self.get_or_insert(incarnation);
        if lease.revocations == revocations {
            lease.revoked = false;
            lease.min_applied_index = lease.min_applied_index.max(index);
        }
    }

    /// Forgets origins for which `keep` is false: they are over.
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

    /// What comes back between the decision and its entry must not be told what is about to be taken.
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
