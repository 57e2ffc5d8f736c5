//! Log messages about nodes that become unreachable or recover.

use tracing::{info, warn};
use trellis_cluster::timeouts::LIVE_AGE_MAX;
use trellis_consensus::Consensus;
use trellis_queue::LeaderCommand;

pub(crate) fn log_liveness_changes(commands: &[LeaderCommand], consensus: &Consensus) {
    let (membership, metrics) = (consensus.membership(), consensus.metrics());
    for command in commands {
        let (LeaderCommand::SuspendIncarnation(incarnation)
        | LeaderCommand::ResumeIncarnation(incarnation)
        | LeaderCommand::ExpireIncarnation(incarnation)) = command
        else {
            continue;
        };
        // After a restore or a recovery, the state still has incarnations of the old cluster's
        // nodes. They are not expected to respond, and the leader is about to retire them.
        let Some(member) = membership.members.get(&incarnation.node) else {
            continue;
        };
        let name = &member.name;
        let responds = metrics.peers.iter().any(|peer| {
            peer.node == incarnation.node && peer.ack_age.is_some_and(|age| age < LIVE_AGE_MAX)
        });
        match command {
            LeaderCommand::ResumeIncarnation(_) => info!("{name} is reachable again"),
            _ if responds && metrics.needs_snapshot(incarnation.node) => {
                info!("{name} serves no clients until it has installed a snapshot")
            }
            LeaderCommand::SuspendIncarnation(_) => {
                warn!(
                    "{name} is unreachable: its waiting workers receive no jobs until it responds again"
                )
            }
            _ => warn!(
                "{name} was unreachable for longer than node_lease_ms: ending its clients' sessions"
            ),
        }
    }
}
