//! Log messages about nodes that become unreachable or recover.

use tracing::{info, warn};
use trellis_consensus::Membership;
use trellis_queue::LeaderCommand;

pub(crate) fn log_liveness_changes(commands: &[LeaderCommand], membership: &Membership) {
    for command in commands {
        let (LeaderCommand::SuspendIncarnation(incarnation)
        | LeaderCommand::ResumeIncarnation(incarnation)
        | LeaderCommand::ExpireIncarnation(incarnation)) = command
        else {
            continue;
        };
        let member = membership.members.get(&incarnation.node);
        let name = member.map_or_else(
            || incarnation.node.to_string(),
            |member| member.name.clone(),
        );
        match command {
            LeaderCommand::SuspendIncarnation(_) => {
                warn!(
                    "{name} is unreachable: its waiting workers receive no jobs until it responds again"
                )
            }
            LeaderCommand::ResumeIncarnation(_) => info!("{name} is reachable again"),
            _ => warn!(
                "{name} was unreachable for longer than node_lease_ms: ending its clients' sessions"
            ),
        }
    }
}
