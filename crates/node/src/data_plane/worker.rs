//! Somebody who takes messages, keeps them while he works, and says what became of them, without a connection of
//! beanstalkd's protocol.

use std::{sync::Arc, time::Duration};

use tokio::sync::mpsc;
use trellis_queue::Command;
use trellis_types::Seconds;

use super::{
    DataPlane,
    submit::{LATE_REPLY_TIMEOUT, SinkEvent, SubmitError, to_submit_result},
};
use crate::{
    CloseReason, OpenSessionError, ReplyQueue, ReplySink, Session, SessionReply, SessionRequest,
};

/// A session for one command after the other. What it holds returns when it is dropped, and when this node dies;
/// that is no failure of the message. [`Self::disconnect`] makes it one.
pub struct Worker {
    session: Session,
    replies: mpsc::UnboundedReceiver<SinkEvent>,
    commit_timeout: Duration,
}

impl DataPlane {
    /// Begins a session that may hold messages.
    ///
    /// # Errors
    ///
    /// [`Refused`]: this node serves nobody now, or has as many requests and workers as it may have.
    pub fn worker(&self) -> Result<Worker, OpenSessionError> {
        let (sender, replies) = mpsc::unbounded_channel();
        let reply_queue = ReplyQueue::new(Arc::new(ChannelSink(sender)));
        let id = self
            .0
            .with_sessions(|sessions| sessions.open_api_session(reply_queue.clone()))?;
        let mut session = Session::new(id, reply_queue, self.0.clone());
        session.drop_is_disconnect = false;
        Ok(Worker {
            session,
            replies,
            commit_timeout: self.0.settings.commit_timeout,
        })
    }
}

impl Worker {
    /// Ends the session because its client's connection broke: the messages that it holds have failed.
    pub fn disconnect(mut self) {
        self.session.drop_is_disconnect = true;
    }

    /// Has one command carried out. If the future is dropped before the answer, the worker has to be dropped, too:
    /// the answer would be taken for that to the next command.
    ///
    /// # Errors
    ///
    /// [`Unanswered`]; after that the worker is of no use any more.
    pub async fn submit(&mut self, command: Command) -> Result<SessionReply, SubmitError> {
        let wait = match &command {
            // Without end: whoever waits so long is told when the node lets him go.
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
            // The session has ended, so a further command must fail at once instead of waiting for its timeout.
            self.replies.close();
        }
        to_submit_result(event)
    }

    /// Waits for messages until some come, or it is `over`. What comes in that moment comes all the same. The worker is
    /// gone if its session is.
    pub(crate) async fn submit_cancelable(
        mut self,
        pull: Command,
        cancel: impl Future<Output = ()>,
    ) -> (Option<Self>, Result<SessionReply, SubmitError>) {
        let result = tokio::select! {
            // It is to be in line before anything else is done.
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

    /// Ends a wait that [`Self::ask`] began and that was given up, and returns what came of it in the last moment.
    async fn end_wait(mut self) -> Result<(SessionReply, Self), SubmitError> {
        self.session.on_hang_up();
        let event = tokio::time::timeout(LATE_REPLY_TIMEOUT, self.replies.recv()).await;
        to_submit_result(event.unwrap_or(None)).map(|reply| (reply, self))
    }
}

struct ChannelSink(mpsc::UnboundedSender<SinkEvent>);

impl ReplySink for ChannelSink {
    fn deliver(&self, replies: &mut Vec<SessionReply>) {
        for reply in replies.drain(..) {
            // Nobody may be there any more.
            let _ = self.0.send(Ok(reply));
        }
    }

    fn close(&self, reason: CloseReason) {
        let _ = self.0.send(Err(reason));
    }
}
