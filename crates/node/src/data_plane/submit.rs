//! One question, one answer: for doors whose clients have no connection that would stand for them.

use std::{sync::Arc, time::Duration};

use parking_lot::Mutex;
use tokio::sync::oneshot;
use trellis_queue::{
    Command,
    managed::{Disposition, QueuePosition, SettleCommand, Settlement},
};
use trellis_types::{Seconds, Timestamp, TubeName};

use super::{DataPlane, reads::read_index};
use crate::{
    CloseReason, OpenSessionError, ReplyQueue, ReplySink, Session, SessionReply, SessionRequest,
};

/// Why there is no answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SubmitError {
    /// This node serves nobody now, or has as many requests as it may have. Nothing was done.
    #[error("{0}")]
    Unavailable(#[from] OpenSessionError),
    /// There was no majority in time. Nothing was done.
    #[error("no majority of the nodes is reachable")]
    NoMajority,
    /// It may or may not have been done.
    #[error("the outcome is unknown")]
    OutcomeUnknown,
}

/// How long somebody who has gone is still waited for.
pub(super) const LATE_REPLY_TIMEOUT: Duration = Duration::from_secs(10);
/// Between two looks for a leader.
const READ_RETRY_DELAY: Duration = Duration::from_millis(50);

impl DataPlane {
    /// Has one command carried out. If the caller goes away before the answer, a wait ends, and messages
    /// that were leased for it are given back, unless the request has a name by which it can be repeated.
    ///
    /// # Errors
    ///
    /// [`Unanswered`]
    pub async fn submit(&self, command: Command) -> Result<SessionReply, SubmitError> {
        let wait = match &command {
            Command::Pull(pull) => pull.wait.unwrap_or(Seconds(u32::MAX)),
            _ => Seconds(0),
        };
        let leased_queue = match &command {
            Command::Pull(pull) if pull.lease && pull.idempotency_key.is_none() => {
                Some(pull.tube.clone())
            }
            _ => None,
        };
        let (sender, receiver) = oneshot::channel();
        let sink = Arc::new(OneshotSink(Mutex::new(Some(sender))));
        let reply_queue = ReplyQueue::new(sink);
        *self.0.last_arrival.lock() = Some(crate::now());
        let id = self.0.with_sessions(|sessions| match command {
            Command::Pull(_) if sessions.refuses_clients => Err(OpenSessionError::NotServing),
            _ => sessions.open_api_session(reply_queue.clone()),
        })?;
        let session = Session::new(id, reply_queue, self.0.clone());
        session.submit(&mut vec![SessionRequest::Command(Box::new(command))]);
        let mut guard = CancelGuard {
            data_plane: self.clone(),
            pending: Some((session, receiver)),
            leased_queue,
        };
        // Who waits is told by the machine when his time is up; without a majority nobody is.
        let timeout = Duration::from_secs(wait.0.into())
            + 2 * self.0.settings.commit_timeout
            + LATE_REPLY_TIMEOUT;
        let Some((_, receiver)) = &mut guard.pending else {
            return Err(SubmitError::OutcomeUnknown);
        };
        let event = tokio::time::timeout(timeout, receiver).await;
        guard.pending = None;
        to_submit_result(event.ok().and_then(Result::ok))
    }

    /// Waits until this node has applied all that any client was told of before this was called. The
    /// cluster's time then.
    ///
    /// # Errors
    ///
    /// [`Unanswered::NoMajority`]
    pub async fn catch_up(&self) -> Result<Timestamp, SubmitError> {
        let running = self.0.running.get().ok_or(SubmitError::NoMajority)?;
        let timeout = self.0.settings.commit_timeout;
        let caught_up = async {
            loop {
                // While there is no leader for a moment, one waits as a command does.
                if let Ok((index, timestamp)) = read_index(&self.0, running).await {
                    let applied = running.consensus.wait_applied(index, timeout).await;
                    return applied
                        .map(|()| timestamp)
                        .map_err(|_| SubmitError::NoMajority);
                }
                tokio::time::sleep(READ_RETRY_DELAY).await;
            }
        };
        let caught_up = tokio::time::timeout(timeout, caught_up).await;
        caught_up.unwrap_or(Err(SubmitError::NoMajority))
    }
}

/// What comes to somebody who has no connection: an answer, or the end.
pub(super) type SinkEvent = Result<SessionReply, CloseReason>;

/// What that means to who asked; `None` is nothing in time.
pub(super) fn to_submit_result(event: Option<SinkEvent>) -> Result<SessionReply, SubmitError> {
    match event {
        Some(Ok(SessionReply::InternalError)) => Err(SubmitError::NoMajority),
        // A look that found nothing.
        Some(Ok(SessionReply::TimedOut)) => Ok(SessionReply::Pulled(Vec::new())),
        Some(Ok(reply)) => Ok(reply),
        Some(Err(_)) | None => Err(SubmitError::OutcomeUnknown),
    }
}

/// A question under way.
struct CancelGuard {
    data_plane: DataPlane,
    pending: Option<(Session, oneshot::Receiver<SinkEvent>)>,
    /// Of which queue messages may come that would have to be given back.
    leased_queue: Option<TubeName>,
}

impl Drop for CancelGuard {
    fn drop(&mut self) {
        let Some((session, receiver)) = self.pending.take() else {
            return;
        };
        let Some(queue) = self.leased_queue.take() else {
            return;
        };
        let data_plane = self.data_plane.clone();
        let Ok(runtime) = tokio::runtime::Handle::try_current() else {
            return;
        };
        runtime.spawn(async move {
            session.on_hang_up();
            let Ok(Ok(Ok(SessionReply::Pulled(delivered)))) =
                tokio::time::timeout(LATE_REPLY_TIMEOUT, receiver).await
            else {
                return;
            };
            drop(session);
            let items: Vec<_> = delivered
                .iter()
                .map(|delivered| Settlement {
                    job: delivered.message.job,
                    attempt: delivered.message.attempt,
                    response: None,
                    disposition: Disposition::Release {
                        delay_ms: 0,
                        position: QueuePosition::Default,
                        priority: None,
                    },
                })
                .collect();
            if !items.is_empty() {
                let settle = SettleCommand {
                    tube: queue.clone(),
                    items,
                };
                // Otherwise they return when their leases expire, which is no fault of a worker.
                if data_plane
                    .submit(Command::Settle(Box::new(settle)))
                    .await
                    .is_err()
                {
                    data_plane.report_queue_incident(&queue);
                }
            }
        });
    }
}

/// Takes the one answer.
struct OneshotSink(Mutex<Option<oneshot::Sender<SinkEvent>>>);

impl OneshotSink {
    fn send(&self, event: SinkEvent) {
        if let Some(sender) = self.0.lock().take() {
            // Nobody may be there any more.
            let _ = sender.send(event);
        }
    }
}

impl ReplySink for OneshotSink {
    fn deliver(&self, replies: &mut Vec<SessionReply>) {
        if let Some(reply) = replies.drain(..).next() {
            self.send(Ok(reply));
        }
    }

    fn close(&self, reason: CloseReason) {
        self.send(Err(reason));
    }
}
