//! Proposes to open, suspend, resume and end origins.

use std::time::Duration;

use trellis_queue::{LEVEL_4, LeaderCommand, Machine};
use trellis_types::IncarnationId;

use super::{LeaderTask, ProposalKind};

/// The feature level from which on jobs can be taken back.
const REVOCATION_LEVEL: u32 = 2;
/// An OpenOrigin is proposed again after this time.
const OPEN_RETRY_INTERVAL: Duration = Duration::from_millis(300);

impl LeaderTask {
    /// Proposes what is to become of origins. Before one is given up for a while or for good, what no
    /// client of it was told of goes to others.
    pub(super) async fn propose_incarnation_changes(&mut self, commands: Vec<LeaderCommand>) {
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
                LeaderCommand::OpenIncarnation(IncarnationId { node, .. }) => {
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
                _ => {}
            }
            if !expanded.contains(&command) {
                expanded.push(command);
            }
        }
        self.propose(Vec::new(), expanded, ProposalKind::Incarnations(resumed))
            .await;
    }

    fn revoke_reservations(
        &mut self,
        incarnation: IncarnationId,
        commands: &mut Vec<LeaderCommand>,
    ) {
        let lease_expiry = self.leases.revoke(incarnation);
        // Suspended first, or it would get its own jobs back.
        commands.push(LeaderCommand::SuspendIncarnation(incarnation));
        let level = self.consensus.with_machine(Machine::feature_level);
        if level >= REVOCATION_LEVEL {
            commands.push(LeaderCommand::RevokeReservations {
                incarnation,
                after: lease_expiry,
            });
        }
    }

    /// Keeps the reservations of an origin that is about to end, if they have time left.
    fn orphan_reservations(
        &mut self,
        incarnation: IncarnationId,
        commands: &mut Vec<LeaderCommand>,
    ) {
        let age = self.liveness.age(incarnation, crate::now());
        let keep_ms = self.context.orphan_ms(age.unwrap_or_default());
        if keep_ms > 0 && self.consensus.with_machine(Machine::feature_level) >= LEVEL_4 {
            let until = self.next_timestamp().after_ms(keep_ms);
            commands.push(LeaderCommand::OrphanReservations { incarnation, until });
        }
    }

    /// Proposes to open an origin that has a stream and that the machine does not know yet.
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
        let now = crate::now();
        if !is_new || retired {
            self.open_proposed_at.remove(&incarnation);
            return;
        }
        if self
            .open_proposed_at
            .get(&incarnation)
            .is_none_or(|at| now.saturating_duration_since(*at) >= OPEN_RETRY_INTERVAL)
        {
            self.open_proposed_at.insert(incarnation, now);
            self.propose_incarnation_changes(vec![LeaderCommand::OpenIncarnation(incarnation)])
                .await;
        }
    }
}
