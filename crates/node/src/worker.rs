//! Long-lived sessions for workers that do not use the beanstalkd protocol, such as WebSocket
//! workers and webhooks.

use std::{sync::Arc, time::Duration};

use tokio::sync::mpsc;
use trellis_queue::Command;
use trellis_types::Seconds;

use crate::{
    DataPlane, OpenSessionError, Session, SessionReply, SessionRequest, SubmitError,
    data_plane::submit::{CallbackSink, LATE_REPLY_TIMEOUT, SinkEvent, to_submit_result},
    session::{EndCause, SessionKind},
};

/// A session that executes one command at a time and can reserve messages.
///
/// If the worker is dropped or this node fails, its messages return to their queues without a
/// failure being counted. [`Self::disconnect`] counts one.
pub struct Worker {
    session: Session,
    replies: mpsc::UnboundedReceiver<SinkEvent>,
    commit_timeout: Duration,
}

impl DataPlane {
    /// Opens a worker session. Fails if the node is not serving clients or has reached its limit of
    /// API sessions.
    pub fn worker(&self) -> Result<Worker, OpenSessionError> {
        let (sender, replies) = mpsc::unbounded_channel();
        // Sending fails only if the worker has been dropped.
        let sink = CallbackSink(move |event| drop(sender.send(event)));
        let mut session = Session::open(&self.0, SessionKind::Api, Arc::new(sink))?;
        session.drop_cause = EndCause::ByCluster;
        Ok(Worker {
            session,
            replies,
            commit_timeout: self.0.settings.commit_timeout,
        })
    }
}

impl Worker {
    /// Ends the session because its client's connection broke. Its reserved messages count as
    /// failed.
    pub fn disconnect(mut self) {
        self.session.drop_cause = EndCause::Disconnected;
    }

    /// Executes one command and returns its reply. The worker should be discarded after an error.
    ///
    /// If the future is dropped before the reply arrives, the worker must be dropped too. Otherwise
    /// the next command would receive that reply.
    pub async fn submit(&mut self, command: Command) -> Result<SessionReply, SubmitError> {
        let wait = match &command {
            // This pull has no timeout. It waits for a message or for the end of the session.
            Command::Pull(pull) if pull.wait.is_none() => None,
            Command::Pull(pull) => pull.wait,
            _ => Some(Seconds(0)),
        };
        self.session
            .submit(&mut vec![SessionRequest::Command(Box::new(command))]);
        let event = match wait {
            None => self.replies.recv().await,
            Some(wait) => {
                let timeout = Duration::from_secs(wait.0.into())
                    + 2 * self.commit_timeout
                    + LATE_REPLY_TIMEOUT;
                let event = tokio::time::timeout(timeout, self.replies.recv()).await;
                event.unwrap_or(None)
            }
        };
        if !matches!(event, Some(Ok(_))) {
            // The session has ended, so a further command must fail at once instead of waiting for
            // its timeout.
            self.replies.close();
        }
        to_submit_result(event)
    }

    /// Executes a pull, and cancels it when `cancel` resolves. Messages that are assigned before
    /// the cancellation takes effect are still returned. Also returns the worker, unless the
    /// cancellation failed.
    pub(crate) async fn submit_cancelable(
        mut self,
        pull: Command,
        cancel: impl Future<Output = ()>,
    ) -> (Option<Self>, Result<SessionReply, SubmitError>) {
        let result = tokio::select! {
            // Poll `submit` first, so that the pull is submitted even if `cancel` has already
            // resolved.
            biased;
            reply = self.submit(pull) => Some(reply),
            () = cancel => None,
        };
        match result {
            Some(reply) => (Some(self), reply),
            None => match self.end_wait().await {
                Ok((reply, worker)) => (Some(worker), Ok(reply)),
                Err(error) => (None, Err(error)),
            },
        }
    }

    /// Cancels the blocked pull of an abandoned [`Self::submit`] and returns its reply, which may
    /// still contain messages.
    async fn end_wait(mut self) -> Result<(SessionReply, Self), SubmitError> {
        self.session.on_hang_up();
        let event = tokio::time::timeout(LATE_REPLY_TIMEOUT, self.replies.recv()).await;
        to_submit_result(event.unwrap_or(None)).map(|reply| (reply, self))
    }
}
