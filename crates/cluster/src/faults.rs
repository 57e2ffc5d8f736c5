//! What can be wrong with this node, and what follows from it.
//!
//! [`Fault`] has one method for each consequence, so the differences between faults are in one
//! place. The readiness checks in `health::checks` describe the same state to an operator.

use std::{sync::atomic::Ordering, time::Duration};

use tracing::{error, info, warn};
use trellis_api::{assessment::WarningKind, phrases};
use trellis_consensus::{blocking, time};
use trellis_queue::SERVING_LEVEL;
use trellis_types::manual_link;

use crate::{
    ClusterContext, election::campaign::Fitness, membership::plan::Successor, startup::missing,
};

/// How long a follower keeps serving clients during an unresolved divergence. The next reports
/// usually resolve it.
const DIVERGENCE_GRACE: Duration = Duration::from_secs(2);

/// How long a write of the clock checkpoint may hang or keep failing on a working disk.
const WRITE_TIME_MAX: Duration = Duration::from_secs(10);

/// A reason why this node cannot do all of its work. Several may apply at once.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fault {
    /// Its state differs from that of a majority.
    Quarantined,
    /// It is alone, and another cluster expects a member with its name at its address.
    ExpectedElsewhere,
    /// It is a follower whose state differs from the leader's, and no majority shows which is
    /// correct. The leader keeps serving, so that clients see one state.
    Diverged,
    /// It has recently resigned as the leader (`election::resignation`).
    Resigned,
    /// It is low on disk space while a majority is not.
    LowOnDisk,
    /// Its grace period for [`Self::LowOnDisk`] has ended, so the cluster continues without it.
    Excluded,
    /// Its log writer or `apply` makes no progress, although entries commit. If none commit, the
    /// other disks are no better, and an election would need them.
    StalledAlone,
    /// Its log writer or `apply` has stalled within the last seconds.
    RecentlyStalled,
    /// Its writes of the clock checkpoint hang or fail.
    CannotWrite,
    /// Damage was found in data that it has not needed yet.
    Damaged,
    /// Its peers would refuse its certificate at the next connection.
    CertificateRefused,
    /// The leader has judged it to be slow.
    Slow,
    /// It is draining, and the cluster can do without it.
    Draining,
    /// It has not applied [`SERVING_LEVEL`] yet (`upgrade::serving`).
    BelowServingLevel,
}

impl Fault {
    /// All faults. If several have a consequence, the first one decides.
    const ALL: [Self; 14] = [
        Self::Quarantined,
        Self::ExpectedElsewhere,
        Self::Diverged,
        Self::Resigned,
        Self::LowOnDisk,
        Self::Excluded,
        Self::StalledAlone,
        Self::RecentlyStalled,
        Self::CannotWrite,
        Self::Damaged,
        Self::CertificateRefused,
        Self::Slow,
        Self::Draining,
        Self::BelowServingLevel,
    ];

    /// How far the fault lowers the node's rank in an election.
    fn fitness(self) -> Option<Fitness> {
        match self {
            Self::Quarantined => Some(Fitness::Quarantined),
            Self::Resigned => Some(Fitness::Resigned),
            Self::Excluded | Self::StalledAlone | Self::RecentlyStalled | Self::Damaged => {
                Some(Fitness::DiskFault)
            }
            Self::Slow => Some(Fitness::Slow),
            Self::Draining => Some(Fitness::Draining),
            // A leader needs only its log and its open connections, and these faults affect
            // neither. A log that cannot be written shows as a stall.
            Self::ExpectedElsewhere
            | Self::Diverged
            | Self::LowOnDisk
            | Self::CannotWrite
            | Self::CertificateRefused
            | Self::BelowServingLevel => None,
        }
    }

    /// Who must be available before a leader with this fault hands over (`election::handover`).
    /// The more harm the leader does by staying, the less it asks of its successor.
    fn successor(self) -> Option<Successor> {
        match self {
            // It can neither serve clients nor send snapshots.
            Self::Quarantined => Some(Successor::Any),
            // It has to refuse puts for as long as it leads.
            Self::LowOnDisk => Some(Successor::NotDraining),
            // It still orders the log, and an unfit voter might hand leadership straight back.
            Self::StalledAlone | Self::Draining => Some(Successor::Fit),
            // It works normally, except that it cannot send a snapshot. That does not justify a
            // transfer that may fail, for example to a voter that cannot open connections.
            Self::Damaged => Some(Successor::Counting),
            // Its own network may be at fault, so it asks the followers to choose the successor.
            Self::Resigned => None,
            // Only a follower is judged slow or diverged. A node that is alone has no successor.
            Self::Slow | Self::Diverged | Self::ExpectedElsewhere => None,
            // `LowOnDisk` and `StalledAlone` apply while these two call for a transfer.
            Self::Excluded | Self::RecentlyStalled => None,
            // The node is still fit.
            Self::CannotWrite | Self::CertificateRefused | Self::BelowServingLevel => None,
        }
    }

    /// What the node's self-check tells the leader, as a phrase that follows the node's name. The
    /// node then does not count in the assessment.
    fn impairment(self) -> Option<&'static str> {
        match self {
            Self::Excluded => Some("is low on disk space"),
            Self::StalledAlone | Self::RecentlyStalled => {
                Some("has stalled while it writes or applies entries")
            }
            Self::CannotWrite => Some("cannot write to its data directory"),
            Self::Damaged => Some("has damaged data"),
            Self::CertificateRefused => Some("has a certificate that its peers would refuse"),
            Self::Draining => Some(phrases::DRAINING),
            // The leader knows of these without being told.
            Self::Quarantined | Self::Diverged | Self::LowOnDisk | Self::Slow => None,
            // These do not keep the node from storing entries.
            Self::ExpectedElsewhere | Self::Resigned => None,
            // All voters have this fault at once. If none counted, an operator could not remove the
            // lost member that keeps the level from rising.
            Self::BelowServingLevel => None,
        }
    }

    /// Why the node disconnects and refuses all clients.
    pub(crate) fn client_block(self) -> Option<&'static str> {
        match self {
            Self::Quarantined => Some("quarantined"),
            Self::ExpectedElsewhere => {
                Some("another cluster has a member with this name and address")
            }
            Self::Diverged => Some("the state differs from the leader's"),
            Self::Excluded => Some("low on disk space"),
            Self::BelowServingLevel => Some("waiting for the feature level to rise"),
            // The node's replies are still correct. A slow or draining node lets each client finish
            // its jobs first.
            Self::Resigned
            | Self::LowOnDisk
            | Self::StalledAlone
            | Self::RecentlyStalled
            | Self::CannotWrite
            | Self::Damaged
            | Self::CertificateRefused
            | Self::Slow
            | Self::Draining => None,
        }
    }

    fn applies_to(self, context: &ClusterContext) -> bool {
        let faults = &context.faults;
        match self {
            Self::Quarantined => faults.quarantine_reason.get().is_some(),
            Self::ExpectedElsewhere => missing::client_refusal(context).is_some(),
            Self::Diverged => {
                let divergence = faults.unresolved_divergence.lock().clone();
                divergence.is_some_and(|(since, _)| time::since(since) >= DIVERGENCE_GRACE)
                    && context.role().leader_term().is_none()
            }
            Self::Resigned => {
                let minority = context.membership().minority();
                let verdicts = context.verdicts.borrow();
                verdicts.has_resigned(context.id(), minority)
            }
            Self::LowOnDisk => faults.is_low_on_disk.load(Ordering::Relaxed),
            Self::Excluded => faults.excluded.load(Ordering::Relaxed),
            Self::StalledAlone => faults.is_stalled_alone.load(Ordering::Relaxed),
            Self::RecentlyStalled => faults.has_stalled.load(Ordering::Relaxed),
            Self::CannotWrite => context.cannot_write_for().is_some(),
            Self::Damaged => context.disk.scrub_record().damage.is_some(),
            Self::CertificateRefused => {
                let mut warnings = context.assessment.inspector_warnings().into_iter();
                warnings.any(|warning| warning.is(WarningKind::CertificateRefused))
            }
            Self::Slow => context.verdicts.borrow().slow.contains_key(&context.id()),
            Self::Draining => context.is_draining() && !context.drain_progress.lock().is_needed,
            Self::BelowServingLevel => *context.watch_level().borrow() < SERVING_LEVEL,
        }
    }
}

impl ClusterContext {
    /// Returns the faults that apply and have this `consequence`, in the order of [`Fault::ALL`].
    fn faults_with<T>(
        &self,
        consequence: fn(Fault) -> Option<T>,
    ) -> impl Iterator<Item = (Fault, T)> {
        let with_consequence = move |fault| Some((fault, consequence(fault)?));
        let faults = Fault::ALL.into_iter().filter_map(with_consequence);
        faults.filter(|(fault, _)| fault.applies_to(self))
    }

    /// Returns the fault that asks the least of a successor, if any calls for a transfer.
    pub(crate) fn reason_to_hand_over(&self) -> Option<(Fault, Successor)> {
        let faults = self.faults_with(Fault::successor);
        faults.min_by_key(|(_, successor)| *successor)
    }

    /// Returns how suitable this node is as the leader.
    pub(crate) fn fitness(&self) -> Fitness {
        let fault = self.faults_with(Fault::fitness).next();
        fault.map_or(Fitness::Fit, |(_, fitness)| fitness)
    }

    /// Returns why the cluster cannot rely on this node, as far as the node itself knows.
    pub(crate) fn impairment(&self) -> Option<&'static str> {
        let fault = self.faults_with(Fault::impairment).next();
        fault.map(|(_, impairment)| impairment)
    }

    /// Returns for how long [`Fault::CannotWrite`] has applied, if it does.
    pub(crate) fn cannot_write_for(&self) -> Option<Duration> {
        let started_at = (*self.faults.unconfirmed_write.lock())?;
        time::since(started_at).checked_sub(WRITE_TIME_MAX)
    }

    /// Blocks clients for the most serious reason that applies, or lifts the block if none does.
    pub(crate) fn update_client_block(&self) {
        let Some(data_plane) = self.data_plane.get() else {
            return;
        };
        let _turn = self.faults.block_turn.lock();
        let fault = self.faults_with(Fault::client_block).next();
        data_plane.block_clients(fault.map(|(_, reason)| reason));
    }

    /// Quarantines this node, because its state differs from that of a majority (ADR 0005). Its log
    /// and vote are intact, so it remains a follower, but it serves no clients.
    pub(crate) async fn quarantine(&self, reason: String) {
        if self.faults.quarantine_reason.set(reason.clone()).is_err() {
            return;
        }
        error!(
            why = reason,
            "this node is quarantined: it cannot serve clients or become leader, and its data directory is \
             preserved. Run `trellis rebuild` on it to copy the state from the other nodes ({})",
            manual_link("docs/operations/troubleshooting.md#a-node-is-quarantined")
        );
        self.enforce_quarantine();
        let disk = self.disk.clone();
        if let Err(error) = blocking(move || disk.quarantine(&reason)).await {
            error!(%error, "cannot record the quarantine; it will not survive a restart");
        }
    }

    /// Stops this node from campaigning, sending snapshots and serving clients.
    pub(crate) fn enforce_quarantine(&self) {
        if let Some(consensus) = self.consensus.get() {
            consensus.mark_state_diverged();
        }
        self.update_client_block();
    }

    /// Records or clears an unresolved divergence, and then updates whether clients are blocked.
    ///
    /// If the divergence lasts for [`DIVERGENCE_GRACE`], a follower blocks its clients and leaves
    /// the leader to serve. Clients then see one consistent state, even if it may be the wrong one.
    pub(crate) fn set_unresolved_divergence(&self, reason: Option<String>) {
        if self.faults.quarantine_reason.get().is_some() {
            return;
        }
        let mut divergence = self.faults.unresolved_divergence.lock();
        let resolved = match (reason, divergence.take()) {
            (None, before) => before.is_some(),
            (Some(reason), Some((since, _))) => {
                *divergence = Some((since, reason));
                false
            }
            (Some(reason), None) => {
                error!(
                    why = reason,
                    "two replicas differ and no majority can decide which is correct: restart the other members ({})",
                    manual_link("docs/operations/troubleshooting.md#a-node-is-quarantined")
                );
                *divergence = Some((time::now(), reason));
                false
            }
        };
        if resolved {
            info!("the state matches the other replicas again, or a majority has confirmed it");
        }
        drop(divergence);
        self.update_client_block();
    }

    /// Sets whether the cluster continues without this node because it is low on disk space
    /// (ADR 0009).
    pub(crate) fn set_excluded(&self, excluded: bool) {
        if self.faults.excluded.swap(excluded, Ordering::Relaxed) == excluded {
            return;
        }
        if excluded {
            warn!(
                "this node is low on disk space and the others are not; the cluster continues without it until \
                 space is freed"
            );
        } else {
            info!(
                "this node is participating again, because it has disk space or the cluster needs it"
            );
        }
        self.update_client_block();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_fault_is_the_worst_for_a_leader() {
        assert!(
            Fault::ALL
                .into_iter()
                .filter_map(Fault::fitness)
                .is_sorted()
        );
    }

    /// The tolerance includes a voter that reports its drain, so that must hide no other fault.
    #[test]
    fn a_drain_is_reported_only_if_nothing_else_is_wrong() {
        let last = Fault::ALL
            .into_iter()
            .filter_map(Fault::impairment)
            .next_back();
        assert_eq!(last, Some(phrases::DRAINING));
    }
}
