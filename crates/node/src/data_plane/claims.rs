//! Decides a command for a job that a session of another node has reserved (docs/adr/0021).
//!
//! Client libraries reconnect and repeat a command within milliseconds, before anybody knows that their node has failed.
//! The command therefore waits until the holder's node confirms the session, or the log shows that it has lost the job.

use std::{future::pending, sync::Arc, time::Duration};

use tokio::time::{sleep, timeout};
use trellis_types::{JobId, SessionId};

use super::{NodeContext, RunningParts};
use crate::{SessionReply, session::PendingRead};

const QUERY_TIMEOUT: Duration = Duration::from_secs(1);
const QUERY_INTERVAL: Duration = Duration::from_millis(100);

/// Answers the ticket with `NOT_FOUND` or has its command submitted again. The origin answers it if it is overdue.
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
        () = lost_job => context.with_sessions(|sessions| sessions.retry_claim(&read, crate::now())),
        () = confirmed => context.with_sessions(|sessions| sessions.complete_read(&read, SessionReply::NotFound, crate::now())),
    }
}
