//! Suspends the incarnations of nodes whose process appears to have ended, without waiting for
//! missed pings.
//!
//! A stream also closes at every election, so a closed stream only triggers a probe of the node. A
//! new leader also probes the other nodes, unless they are suspended or have no open incarnation.
//! The leader proposes nothing until the probe completes, because the next entry could give a job
//! to a worker of the dead node.

use std::time::Duration;

use futures::future::join_all;
use tokio::time::timeout;
use trellis_queue::LeaderCommand;
use trellis_types::{ConnectionId, IncarnationId, SessionId};

use super::LeaderTask;
use crate::{PeerCalls, leader::liveness_log::log_liveness_changes};

/// The host of a dead process refuses the connection within a round trip. A node that does not
/// respond at all is left to the liveness check.
const PROBE_TIMEOUT: Duration = Duration::from_millis(150);

impl LeaderTask {
    /// Probes the nodes of the selected incarnations, and suspends the incarnations that no longer
    /// exist.
    pub(super) async fn suspend_dead(&mut self, select: impl Fn(IncarnationId) -> bool) {
        let Some(peers) = self.context.peers().filter(|_| !self.quorum_lost()) else {
            return;
        };
        let active: Vec<IncarnationId> = self.consensus.with_machine(|machine| {
            let active = machine.incarnations().filter(|view| !view.suspended);
            active.filter_map(|view| view.open).collect()
        });
        let suspects = active
            .into_iter()
            .filter(|incarnation| incarnation.node != self.context.node_id && select(*incarnation));
        let probes = suspects.map(async |incarnation| {
            let is_dead = timeout(PROBE_TIMEOUT, is_dead(&*peers, incarnation)).await;
            is_dead.unwrap_or(false).then_some(incarnation)
        });
        let dead: Vec<IncarnationId> = join_all(probes).await.into_iter().flatten().collect();
        if dead.is_empty() {
            return;
        }
        for incarnation in &dead {
            self.liveness.on_process_ended(*incarnation);
        }
        let commands: Vec<_> = dead
            .into_iter()
            .map(LeaderCommand::SuspendIncarnation)
            .collect();
        log_liveness_changes(&commands, &self.consensus);
        self.propose_commands(commands, None).await;
    }
}

/// Returns true if the node no longer has the incarnation, or if requests to it fail at once. Tries
/// twice, because the first request can fail on a connection that broke earlier.
async fn is_dead(peers: &dyn PeerCalls, incarnation: IncarnationId) -> bool {
    let connection = ConnectionId(0);
    for _ in 0..2 {
        let session = SessionId {
            incarnation,
            connection,
        };
        if let Ok(reply) = peers.has_session(session).await {
            return !reply.incarnation_exists;
        }
    }
    true
}
