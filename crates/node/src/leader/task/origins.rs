//! Proposes to open, suspend, resume and end origins.

use std::time::Duration;

use trellis_queue::{LEVEL_4, LeaderCommand, Machine};
use trellis_types::OriginId;

use super::{LeaderTask, What};

/// The feature level from which on jobs can be taken back.
const TAKE_BACK_FROM: u32 = 2;
/// An OpenOrigin is proposed again after this time.
const OPEN_INTERVAL: Duration = Duration::from_millis(300);

impl LeaderTask {
    /// Proposes what is to become of origins. Before one is given up for a while or for good, what no
    /// client of it was told of goes to others.
    pub(super) async fn propose_for_origins(&mut self, commands: Vec<LeaderCommand>) {
        let mut all = Vec::with_capacity(commands.len());
        let mut resumed = Vec::new();
        for command in commands {
            match command {
                LeaderCommand::SuspendOrigin(origin) => self.take_back(origin, &mut all),
                LeaderCommand::ExpireOrigin(origin) => {
                    self.take_back(origin, &mut all);
                    self.orphan(origin, &mut all);
                }
                LeaderCommand::OpenOrigin(OriginId { node, .. }) => {
                    let before = self.consensus.with_machine(|machine| machine.origin(node));
                    if let Some(before) = before.and_then(|view| view.open) {
                        self.take_back(before, &mut all);
                        self.orphan(before, &mut all);
                    }
                }
                LeaderCommand::ResumeOrigin(origin) => {
                    resumed.push((origin, self.deliveries.withdrawals(origin)));
                }
                _ => {}
            }
            if !all.contains(&command) {
                all.push(command);
            }
        }
        self.propose(Vec::new(), all, What::Origins(resumed)).await;
    }

    fn take_back(&mut self, origin: OriginId, commands: &mut Vec<LeaderCommand>) {
        let after = self.deliveries.withdraw(origin);
        // Suspended first, or it would get its own jobs back.
        commands.push(LeaderCommand::SuspendOrigin(origin));
        let level = self.consensus.with_machine(Machine::feature_level);
        if level >= TAKE_BACK_FROM {
            commands.push(LeaderCommand::TakeBack { origin, after });
        }
    }

    /// Keeps the reservations of an origin that is about to end, if they have time left.
    fn orphan(&mut self, origin: OriginId, commands: &mut Vec<LeaderCommand>) {
        let age = self.presence.age(origin, crate::now());
        let keep_ms = self.core.keep_ms(age.unwrap_or_default());
        if keep_ms > 0 && self.consensus.with_machine(Machine::feature_level) >= LEVEL_4 {
            let until = self.stamp().after_ms(keep_ms);
            commands.push(LeaderCommand::OrphanOrigin { origin, until });
        }
    }

    /// Proposes to open an origin that has a stream and that the machine does not know yet.
    pub(super) async fn open_origin(&mut self, origin: OriginId) {
        let (new, retired) = self.consensus.with_machine(|machine| {
            let known = machine.origin(origin.node).map(|view| view.highest_run);
            (
                known.is_none_or(|run| run < origin.run),
                machine.is_retired(origin.node),
            )
        });
        let now = crate::now();
        if !new || retired {
            self.proposed_open.remove(&origin);
            return;
        }
        if self
            .proposed_open
            .get(&origin)
            .is_none_or(|at| now.saturating_duration_since(*at) >= OPEN_INTERVAL)
        {
            self.proposed_open.insert(origin, now);
            self.propose_for_origins(vec![LeaderCommand::OpenOrigin(origin)])
                .await;
        }
    }
}
