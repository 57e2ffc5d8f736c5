//! Executes single commands and read barriers for callers without a connection, such as the HTTP
//! and SQS frontends. Each command gets a temporary session.

use std::{
    sync::{Arc, Weak},
    time::Duration,
};

use parking_lot::Mutex;
use tokio::sync::oneshot;
use trellis_queue::Command;
use trellis_types::{Seconds, Timestamp};

use super::{DataPlane, UndeliveredLeases};
use crate::{
    CloseReason, OpenSessionError, ReplySink, Session, SessionReply, SessionRequest,
    reply_queue::ReplyQueue, session::SessionKind, tasks::read_index::read_index,
};

/// A request ended without a reply. The variant determines whether a retry is safe.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SubmitError {
    /// The node is not serving clients, or has reached its session limit. The request had no
    /// effect.
    #[error("{0}")]
    Unavailable(#[from] OpenSessionError),
    /// No leader with a majority was reachable within `commit_timeout`. The request had no effect.
    #[error("no majority of the nodes is reachable")]
    NoMajority,
    /// A leader may have received the command, so it may still be applied. Retry only if it is
    /// idempotent.
    #[error("the outcome is unknown")]
    OutcomeUnknown,
}

/// How long to wait for the reply to a canceled pull. It is also the margin that is added to the
/// timeout of a command.
pub(crate) const LATE_REPLY_TIMEOUT: Duration = Duration::from_secs(10);
/// The delay between attempts to get a read index.
const READ_RETRY_DELAY: Duration = Duration::from_millis(50);

impl DataPlane {
    /// Executes one command in a temporary session and returns its reply.
    ///
    /// Dropping the future cancels a blocked pull. After that or an error, any messages that are
    /// leased to the pull are released. If it has an idempotency key, they stay leased, so that a
    /// retry receives them.
    pub async fn submit(&self, command: Command) -> Result<SessionReply, SubmitError> {
        let (reply, leases) = self.submit_with_leases(command).await?;
        leases.disarm();
        Ok(reply)
    }

    /// Like [`Self::submit`], but the leases of a pull are also released if the caller drops them.
    pub(crate) async fn submit_with_leases(
        &self,
        command: Command,
    ) -> Result<(SessionReply, UndeliveredLeases), SubmitError> {
        let wait = match &command {
            Command::Pull(pull) => pull.wait.unwrap_or(Seconds(u32::MAX)),
            _ => Seconds(0),
        };
        let is_pull = matches!(command, Command::Pull(_));
        let request = SessionRequest::Command(Box::new(command));
        // The session table owns the sink, which must not keep the node alive in return.
        let releases_in = request
            .is_unrepeatable_pull()
            .then(|| Arc::downgrade(&self.0));
        let (sender, receiver) = oneshot::channel();
        let sender = Mutex::new(Some(sender));
        // Only the first event is passed on, and the caller may have stopped waiting for it.
        let sink = Arc::new(CallbackSink(move |event: SinkEvent| {
            let Some(sender) = sender.lock().take() else {
                return;
            };
            let leases = match (&event, releases_in.as_ref().and_then(Weak::upgrade)) {
                (Ok(SessionReply::Pulled(delivered)), Some(context)) => {
                    UndeliveredLeases::of(&Self(context), delivered)
                }
                _ => UndeliveredLeases::default(),
            };
            let _ = sender.send((event, leases));
        }));
        let reply_queue = ReplyQueue::new(sink);
        let id = self.0.with_sessions(|sessions| {
            if is_pull && sessions.refuses_clients {
                return Err(OpenSessionError::NotServing);
            }
            sessions.open_session(SessionKind::Api, reply_queue.clone())
        })?;
        let session = Session::new(id, reply_queue, self.0.clone());
        session.submit(&mut vec![request]);
        // The state machine times out a blocked pull, but only while there is a majority. This
        // local timeout covers the other case.
        let timeout = Duration::from_secs(wait.0.into())
            + 2 * self.0.settings.commit_timeout
            + LATE_REPLY_TIMEOUT;
        let Ok(Ok((event, leases))) = tokio::time::timeout(timeout, receiver).await else {
            return Err(SubmitError::OutcomeUnknown);
        };
        Ok((to_submit_result(Some(event))?, leases))
    }

    /// Returns whether this node refuses all commands, because it is stopping or has fenced itself.
    pub fn refuses_requests(&self) -> bool {
        self.0.sessions.lock().refuses_requests()
    }

    /// Returns the cluster time at which this node's delivery lease ends, which is shortly after
    /// the last ping that it received (design 7.9).
    pub fn delivery_lease_end(&self) -> Timestamp {
        self.0.sessions.lock().delivery_lease_end()
    }

    /// A read barrier: waits until this node has applied every entry that was committed before the
    /// call. Returns the leader's cluster time, or [`SubmitError::NoMajority`] after
    /// `commit_timeout`.
    pub async fn catch_up(&self) -> Result<Timestamp, SubmitError> {
        let running = self.0.running.get().ok_or(SubmitError::NoMajority)?;
        let timeout = self.0.settings.commit_timeout;
        let caught_up = async {
            loop {
                // Retry during an election, so that a read waits for a new leader as a command
                // does.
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

/// What a [`ReplySink`] receives: a reply, or the reason why the session was closed.
pub(crate) type SinkEvent = Result<SessionReply, CloseReason>;

/// Converts an event into the result of a command. `None` means that nothing arrived in time.
pub(crate) fn to_submit_result(event: Option<SinkEvent>) -> Result<SessionReply, SubmitError> {
    match event {
        // An API session gets this error only if the command had no effect. If the outcome is
        // unknown, it is closed instead.
        Some(Ok(SessionReply::InternalError)) => Err(SubmitError::NoMajority),
        // The pull found no message.
        Some(Ok(SessionReply::TimedOut)) => Ok(SessionReply::Pulled(Vec::new())),
        Some(Ok(reply)) => Ok(reply),
        Some(Err(_)) | None => Err(SubmitError::OutcomeUnknown),
    }
}

/// A sink that passes each reply, and the close of the session, to a function.
pub(crate) struct CallbackSink<F>(pub(crate) F);

impl<F: Fn(SinkEvent) + Send + Sync + 'static> ReplySink for CallbackSink<F> {
    fn deliver(&self, replies: &mut Vec<SessionReply>) {
        replies.drain(..).map(Ok).for_each(&self.0);
    }

    fn close(&self, reason: CloseReason) {
        (self.0)(Err(reason));
    }
}
