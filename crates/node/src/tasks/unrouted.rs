//! Disconnects the clients that connected before the cluster was sharded.

use std::{sync::Arc, time::Duration};

use trellis_consensus::time;

use crate::{context::NodeContext, drain_policy::CHECK_INTERVAL};

/// Clients that connected before the node had a routing table have no router, and must reconnect.
/// After this time, only direct clients with a running job are left. A proxy resumes its sessions.
pub(crate) const RECONNECT_GRACE: Duration = Duration::from_secs(3);

/// Disconnects the clients that have no router, so that they reconnect and get one. A client with a
/// reservation gets up to the drain timeout to finish it.
pub(crate) async fn close_unrouted_clients(context: Arc<NodeContext>) {
    let start = time::now();
    let limit = context.settings.drain_timeout.max(RECONNECT_GRACE);
    while let Some(consensus) = context.consensus() {
        let (now, elapsed) = (time::now(), time::since(start));
        // The state machine stays locked, so that no session gets a job between the check and the
        // close.
        let (has_more, effects) = consensus.with_machine(|machine| {
            let mut sessions = context.sessions.lock();
            let has_more =
                sessions.close_unrouted(machine, elapsed >= RECONNECT_GRACE, elapsed >= limit, now);
            (has_more, sessions.take_effects())
        });
        context.run_effects(effects);
        if !has_more {
            return;
        }
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}
