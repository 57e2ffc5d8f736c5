//! Writes the findings of the fault detector to the log (ADR 0015).

use trellis_queue::{IncarnationView, LeaderCommand, Machine};
use trellis_types::Timestamp;

use super::{LeaderTask, ProposalKind};
use crate::incidents::Faults;

impl LeaderTask {
    /// Records pending faults. If a delivery has timed out and the leader has observed the cluster
    /// up to that time, it also confirms this, so that the state machine can decide whether the
    /// timeout counts as a failure.
    pub(super) async fn check_health(&mut self, incarnations: &[IncarnationView]) {
        let now = self.next_timestamp();
        let active = incarnations.iter().filter(|view| !view.suspended);
        let active: Vec<_> = active.filter_map(|view| view.open).collect();
        self.faults.track(&active, now);

        let through = self
            .faults
            .observed_through(now, self.context.sharding.table().is_some());
        let next = self
            .consensus
            .with_machine(Machine::next_unconfirmed_timeout);
        let confirmed = next.is_some_and(|at| at <= through).then_some(through);
        if !self.confirmation_in_flight && (confirmed.is_some() || self.fault_proposals == 0) {
            self.propose_health(confirmed).await;
        }
    }

    pub(super) async fn propose_health(&mut self, confirmed: Option<Timestamp>) {
        let confirms = confirmed.is_some();
        // A confirmation must not rely on an earlier proposal, which may still fail.
        let mut faults = self.faults.take_pending();
        if confirms {
            faults.add(self.uncommitted_faults.clone());
        }
        let mut commands = self
            .consensus
            .with_machine(|machine| fault_commands(&faults, machine));
        let is_fault = !commands.is_empty();
        if is_fault {
            self.uncommitted_faults.add(faults);
        }
        commands.extend(confirmed.map(LeaderCommand::ConfirmHealth));
        if !commands.is_empty() {
            self.fault_proposals += usize::from(is_fault);
            self.confirmation_in_flight |= confirms;
            self.propose(
                Vec::new(),
                commands,
                ProposalKind::Health { is_fault, confirms },
            )
            .await;
        }
    }
}

/// The commands that record `faults` in this group.
fn fault_commands(faults: &Faults, machine: &Machine) -> Vec<LeaderCommand> {
    if !machine.records_faults() {
        return Vec::new();
    }
    if faults.cluster {
        return vec![LeaderCommand::RecordFault];
    }
    let own = faults.queues.iter().filter(|name| machine.is_queue(name));
    own.cloned().map(LeaderCommand::RecordQueueFault).collect()
}
