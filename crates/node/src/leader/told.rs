use tracing::{info, warn};
use trellis_consensus::Membership;
use trellis_queue::LeaderCommand;

/// Says in the log what a leader does about members that fall silent and come back.
pub(super) fn tell(commands: &[LeaderCommand], membership: &Membership) {
    for command in commands {
        let (LeaderCommand::SuspendOrigin(origin)
        | LeaderCommand::ResumeOrigin(origin)
        | LeaderCommand::ExpireOrigin(origin)) = command
        else {
            continue;
        };
        let member = membership.members.get(&origin.node);
        let name = member.map_or_else(|| origin.node.to_string(), |member| member.name.clone());
        match command {
            LeaderCommand::SuspendOrigin(_) => {
                warn!(
                    "{name} is unreachable: its waiting workers receive no jobs until it responds again"
                )
            }
            LeaderCommand::ResumeOrigin(_) => info!("{name} is reachable again"),
            _ => warn!(
                "{name} was unreachable for longer than node_lease_ms: ending its clients' sessions"
            ),
        }
    }
}
