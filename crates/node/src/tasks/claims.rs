//! Resolves a *claim*, such as `delete` or `touch`, of a job that a session on another node has
//! reserved (ADR 0021).
//!
//! When a node fails, client libraries reconnect to another one and repeat their command within
//! milliseconds, before the cluster has noticed the failure. An immediate `NOT_FOUND` would make
//! the job run twice. The command therefore waits until the holder's node confirms that the session
//! exists, or the log shows that the holder is suspended or has lost the job.

use std::{future::pending, sync::Arc, time::Duration};

use tokio::time::{sleep, timeout};
use trellis_consensus::time;
use trellis_types::{JobId, SessionId};

use crate::{
    SessionReply,
    context::{NodeContext, RunningParts},
    session::PendingRead,
};

const QUERY_TIMEOUT: Duration = Duration::from_secs(1);
const QUERY_INTERVAL: Duration = Duration::from_millis(100);

/// Replies `NOT_FOUND` once the holder is confirmed, or resubmits the claim once it is no longer
/// the active holder. If neither happens within `commit_timeout`, the session table replies
/// instead.
pub(super) async fn await_holder(
    context: Arc<NodeContext>,
    running: RunningParts,
    read: PendingRead,
    job: JobId,
    holder: SessionId,
) {
    let lost_job = async {
        let consensus = &running.consensus;
        let mut applied = consensus.applied();
        while consensus.with_machine(|machine| machine.active_holder(job)) == Some(holder) {
            if applied.changed().await.is_err() {
                pending::<()>().await;
            }
        }
    };
    let confirmed = async {
        while context.with_sessions(|sessions| sessions.is_read_pending(&read)) {
            let reply = timeout(QUERY_TIMEOUT, running.peers.has_session(holder)).await;
            if matches!(reply, Ok(Ok(reply)) if reply.exists) {
                return;
            }
            sleep(QUERY_INTERVAL).await;
        }
    };
    tokio::select! {
        biased;
        () = lost_job => context.with_sessions(|sessions| sessions.retry_claim(&read, time::now())),
        () = confirmed => context.with_sessions(|sessions| sessions.complete_read(&read, SessionReply::NotFound, time::now())),
    }
}
