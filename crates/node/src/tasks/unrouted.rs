//! Disconnects the clients that connected before the cluster was sharded.

use std::{sync::Arc, time::Duration};

use trellis_consensus::time;

use crate::{
    CloseReason,
    context::NodeContext,
    session::{Phase, SessionKind},
};

/// Clients that connected before the node had a routing table have no router, and must reconnect.
/// This is how long those with a reservation may take to finish it.
pub(crate) const RECONNECT_GRACE: Duration = Duration::from_secs(3);

const RECONNECT_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// Disconnects the clients that have no router, so that they reconnect and get one. A client with a
/// reservation gets up to [`RECONNECT_GRACE`] to finish it.
pub(crate) async fn close_unrouted_clients(context: Arc<NodeContext>) {
    let start = time::now();
    loop {
        let grace_ended = time::since(start) >= RECONNECT_GRACE;
        let mut unrouted =
            context.with_sessions(|sessions| sessions.sessions_of_kind(SessionKind::Beanstalk));
        if unrouted.is_empty() {
            return;
        }
        if !grace_ended {
            context.retain_without_jobs(&mut unrouted);
        }
        let now = time::now();
        context.with_sessions(|sessions| {
            for id in unrouted {
                if grace_ended {
                    sessions.close(id, Some(CloseReason::Drained))
                } else {
                    sessions.close_gracefully(id, now)
                }
            }
        });
        if !matches!(
            context.with_sessions(|sessions| sessions.phase()),
            Phase::Open(_)
        ) {
            return;
        }
        tokio::time::sleep(RECONNECT_CHECK_INTERVAL).await;
    }
}
