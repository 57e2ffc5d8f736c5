//! Proposes leader commands, with those that must precede a change of an incarnation.

use std::time::Duration;

use tokio::sync::oneshot;
use trellis_consensus::time;
use trellis_queue::{LeaderCommand, Machine, UnconfirmedJobs};
use trellis_types::IncarnationId;

use super::{LeaderTask, ProposalKind};

const OPEN_RETRY_INTERVAL: Duration = Duration::from_millis(300);

impl LeaderTask {
    /// Proposes `commands` in one entry. Before an incarnation is suspended or ended, the entry
    /// revokes the reservations that none of its clients can have received, and before it is ended,
    /// it orphans the others. `done` receives the result.
    #[deny(
        clippy::wildcard_enum_match_arm,
        clippy::match_wildcard_for_single_variants
    )]
    pub(super) async fn propose_commands(
        &mut self,
        commands: Vec<LeaderCommand>,
        done: Option<oneshot::Sender<Result<u64, String>>>,
    ) {
        let mut expanded = Vec::with_capacity(commands.len());
        let mut resumed = Vec::new();
        for command in commands {
            match command {
                LeaderCommand::SuspendIncarnation(incarnation) => {
                    self.revoke_reservations(incarnation, &mut expanded)
                }
                LeaderCommand::ExpireIncarnation(incarnation) => {
                    self.revoke_reservations(incarnation, &mut expanded);
                    self.orphan_reservations(incarnation, &mut expanded);
                }
                LeaderCommand::OpenIncarnation(IncarnationId { node, .. })
                | LeaderCommand::RetireNode(node) => {
                    let previous = self
                        .consensus
                        .with_machine(|machine| machine.incarnation(node));
                    if let Some(previous) = previous.and_then(|view| view.open) {
                        self.revoke_reservations(previous, &mut expanded);
                        self.orphan_reservations(previous, &mut expanded);
                    }
                }
                LeaderCommand::ResumeIncarnation(incarnation) => {
                    resumed.push((incarnation, self.leases.revocations(incarnation)));
                }
                LeaderCommand::OrphanReservations { .. }
                | LeaderCommand::RevokeReservations { .. }
                | LeaderCommand::SetLag { .. }
                | LeaderCommand::Tick
                | LeaderCommand::EndOutage
                | LeaderCommand::Set(_)
                | LeaderCommand::JoinGroups(_)
                | LeaderCommand::SetRouting(_)
                | LeaderCommand::RecordFault
                | LeaderCommand::ConfirmHealth(_)
                | LeaderCommand::RecordQueueFault(_)
                | LeaderCommand::SkipIds(_)
                | LeaderCommand::RecordReplaced(_) => {}
            }
            if !expanded.contains(&command) {
                expanded.push(command);
            }
        }
        self.propose(
            Vec::new(),
            expanded,
            ProposalKind::Commands { resumed, done },
        )
        .await;
    }

    fn revoke_reservations(
        &mut self,
        incarnation: IncarnationId,
        commands: &mut Vec<LeaderCommand>,
    ) {
        let lease_expiry = self.leases.revoke(incarnation);
        // Suspend first, or the revoked jobs would go back to the same node's waiters.
        commands.push(LeaderCommand::SuspendIncarnation(incarnation));
        commands.push(LeaderCommand::RevokeReservations {
            incarnation,
            after: lease_expiry,
        });
    }

    /// Lets the reservations of an incarnation that is about to end outlive it, so that its workers
    /// can reconnect and finish them, for as long as `keep_reservations` allows.
    fn orphan_reservations(
        &mut self,
        incarnation: IncarnationId,
        commands: &mut Vec<LeaderCommand>,
    ) {
        let age = self.liveness.age(incarnation, time::now());
        let settings = &self.context.settings;
        let level = self.consensus.with_machine(Machine::feature_level);
        let periods =
            settings.orphan_periods(&self.consensus.membership(), level, age.unwrap_or_default());
        if periods.interrupted_ms > 0 {
            commands.push(LeaderCommand::OrphanReservations {
                incarnation,
                until: self.next_timestamp().after_ms(periods.interrupted_ms),
                unconfirmed: Some(UnconfirmedJobs {
                    from_sequence: self.confirmed.first_unconfirmed(incarnation),
                    keep_ms: periods.doubtful_ms,
                }),
            });
        }
    }

    /// Proposes to open an incarnation that has a stream, unless the state machine has already
    /// opened this epoch or a later one, or the node is retired.
    ///
    /// A node that needs a snapshot must install it first. It could not apply the entry, so its
    /// incarnation would expire, and that would count as a cluster fault each time.
    pub(super) async fn open_incarnation(&mut self, incarnation: IncarnationId) {
        let (is_new, retired) = self.consensus.with_machine(|machine| {
            let highest = machine
                .incarnation(incarnation.node)
                .map(|view| view.highest_epoch);
            (
                highest.is_none_or(|epoch| epoch < incarnation.epoch),
                machine.is_retired(incarnation.node),
            )
        });
        let now = time::now();
        if !is_new || retired || self.consensus.metrics().needs_snapshot(incarnation.node) {
            self.open_proposed_at.remove(&incarnation);
            return;
        }
        if self
            .open_proposed_at
            .get(&incarnation)
            .is_none_or(|at| now.saturating_duration_since(*at) >= OPEN_RETRY_INTERVAL)
        {
            self.open_proposed_at.insert(incarnation, now);
            self.propose_commands(vec![LeaderCommand::OpenIncarnation(incarnation)], None)
                .await;
        }
    }
}
