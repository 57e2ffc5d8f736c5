//! Disconnects the clients that connected before the cluster was sharded.

use std::{sync::Arc, time::Duration};

use trellis_consensus::time;

use crate::{
    CloseReason,
    context::NodeContext,
    drain_policy::CHECK_INTERVAL,
    session::{Phase, SessionKind},
};

/// Clients that connected before the node had a routing table have no router, and must reconnect.
/// After this time, only direct clients with a running job are left. A proxy resumes its sessions.
pub(crate) const RECONNECT_GRACE: Duration = Duration::from_secs(3);

/// Disconnects the clients that have no router, so that they reconnect and get one. A client with a
/// reservation gets up to the drain timeout to finish it.
pub(crate) async fn close_unrouted_clients(context: Arc<NodeContext>) {
    let start = time::now();
    loop {
        let unrouted =
            context.with_sessions(|sessions| sessions.sessions_of_kind(SessionKind::Beanstalk));
        let mut without_jobs = unrouted.clone();
        context.retain_without_jobs(&mut without_jobs);
        let now = time::now();
        let has_more = context.with_sessions(|sessions| {
            for id in without_jobs {
                sessions.close_gracefully(id, now);
            }
            for &id in &unrouted {
                let limit = if sessions.is_resumable(id) {
                    RECONNECT_GRACE
                } else {
                    context.settings.drain_timeout.max(RECONNECT_GRACE)
                };
                if now >= start + limit {
                    sessions.close(id, Some(CloseReason::Drained));
                }
            }
            // A busy worker has its next job before this task looks again.
            sessions.dismisses_unrouted =
                !unrouted.is_empty() && matches!(sessions.phase(), Phase::Open(_));
            sessions.dismisses_unrouted
        });
        if !has_more {
            return;
        }
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}
