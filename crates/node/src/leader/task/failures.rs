//! Suspends the origins of nodes whose process is known to have ended, without waiting for their silence.
//!
//! A stream also closes at every election, so its end only prompts a question to the node. The leader proposes nothing
//! until it has the answer, because the next entry could give a job to a worker of the dead node.

use std::time::Duration;

use futures::future::join_all;
use tokio::time::timeout;
use tonic::Code;
use trellis_queue::LeaderCommand;
use trellis_types::{ConnectionId, OriginId, SessionId};

use super::LeaderTask;
use crate::{PeerCalls, leader::told::tell};

/// A dead process is refused within a round trip. Silence is left to `Presence`.
const PROBE_TIMEOUT: Duration = Duration::from_millis(150);

impl LeaderTask {
    /// Asks the nodes of the selected origins whether they still exist, and suspends those that do not.
    pub(super) async fn suspend_dead(&mut self, select: impl Fn(OriginId) -> bool) {
        let Some(peers) = self.core.peers().filter(|_| !self.silent()) else {
            return;
        };
        let active: Vec<OriginId> = self.consensus.with_machine(|machine| {
            let active = machine.origins().filter(|view| !view.suspended);
            active.filter_map(|view| view.open).collect()
        });
        let suspects = active
            .into_iter()
            .filter(|origin| origin.node != self.core.me && select(*origin));
        let probes = suspects.map(async |origin| {
            let is_dead = timeout(PROBE_TIMEOUT, is_dead(&*peers, origin)).await;
            is_dead.unwrap_or(false).then_some(origin)
        });
        let dead: Vec<OriginId> = join_all(probes).await.into_iter().flatten().collect();
        if dead.is_empty() {
            return;
        }
        for origin in &dead {
            self.presence.lost(*origin);
        }
        let commands: Vec<_> = dead.into_iter().map(LeaderCommand::SuspendOrigin).collect();
        tell(&commands, &self.consensus.membership());
        self.propose_for_origins(commands).await;
    }
}

/// Asks twice, because the first request can fail on a connection that broke earlier.
async fn is_dead(peers: &dyn PeerCalls, origin: OriginId) -> bool {
    let connection = ConnectionId(0);
    for _ in 0..2 {
        match peers.has_session(SessionId { origin, connection }).await {
            Ok(reply) => return !reply.origin_exists,
            Err(status) if status.code() == Code::Unimplemented => return false,
            Err(_) => {}
        }
    }
    true
}
