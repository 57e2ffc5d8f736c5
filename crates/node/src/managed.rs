//! Typed commands for the managed queues of this group. Each command type has its own reply type.

use std::io;

use bytes::Bytes;
use trellis_consensus::{PinnedBody, blocking};
use trellis_queue::{
    Command,
    managed::{
        BulkCommand, DropQueue, ManagedReply, PullCommand, QueueError, ReplaceDocument,
        SendCommand, SendOutcome, SetQueue, SettleCommand, SettleOutcome,
    },
};
use trellis_types::{JobId, Seconds, TubeName};

use crate::{DataPlane, DeliveredMessage, SessionReply, SubmitError, UndeliveredLeases, Worker};

/// The reason why a managed command failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CommandError {
    /// The state machine rejected the command, and nothing changed.
    #[error("refused: {0:?}")]
    Refused(QueueError),
    /// The command ended without a reply from the state machine.
    #[error(transparent)]
    Submit(#[from] SubmitError),
    /// This node is in drain mode (SIGUSR1) and accepts no new messages.
    #[error("this node is draining")]
    Draining,
    /// The reply does not belong to this kind of command, which is a bug.
    #[error("unexpected reply")]
    UnexpectedReply,
    /// Every attempt at a change conflicted with a concurrent one.
    #[error("other requests keep changing the resource")]
    Contended,
}

impl From<QueueError> for CommandError {
    fn from(error: QueueError) -> Self {
        Self::Refused(error)
    }
}

/// A command for a managed queue, together with the type of its reply.
pub trait ManagedCommand {
    /// The result of a successful command.
    type Reply;

    /// Converts this into the command that goes into the log.
    fn into_command(self) -> Command;

    /// Extracts the typed reply. Returns `None` if `reply` is of another kind.
    fn reply(reply: SessionReply) -> Option<Self::Reply>;

    /// Converts the result of submitting the command into its typed reply or an error.
    fn result(reply: Result<SessionReply, SubmitError>) -> Result<Self::Reply, CommandError> {
        let reply = reply?;
        if let SessionReply::Managed(managed) = &reply
            && let ManagedReply::Refused(error) = **managed
        {
            return Err(error.into());
        }
        match reply {
            SessionReply::Draining => Err(CommandError::Draining),
            SessionReply::WrongGroup => Err(QueueError::WrongGroup.into()),
            reply => Self::reply(reply).ok_or(CommandError::UnexpectedReply),
        }
    }
}

macro_rules! commands {
    ($($name:ident as $variant:ident -> $reply:ty: $managed:pat => $value:expr;)+) => {$(
        impl ManagedCommand for $name {
            type Reply = $reply;

            fn into_command(self) -> Command {
                Command::$variant(Box::new(self))
            }

            fn reply(reply: SessionReply) -> Option<$reply> {
                let SessionReply::Managed(managed) = reply else { return None };
                match *managed {
                    $managed => Some($value),
                    _ => None,
                }
            }
        }
    )+};
}

commands! {
    SendCommand as Send -> Vec<SendOutcome>: ManagedReply::Sent(sent) => sent;
    SettleCommand as Settle -> Vec<SettleOutcome>: ManagedReply::Settled(settled) => settled;
    SetQueue as SetQueue -> u64: ManagedReply::QueueSet { version } => version;
    DropQueue as DropQueue -> (): ManagedReply::QueueDropped => ();
    BulkCommand as Bulk -> u32: ManagedReply::BulkApplied(count) => count;
    ReplaceDocument as ReplaceDocument -> Option<SendOutcome>: ManagedReply::DocumentReplaced { sent, .. } => sent;
}

impl ManagedCommand for PullCommand {
    type Reply = Vec<DeliveredMessage>;

    fn into_command(self) -> Command {
        Command::Pull(Box::new(self))
    }

    fn reply(reply: SessionReply) -> Option<Self::Reply> {
        match reply {
            SessionReply::Pulled(messages) => Some(messages),
            _ => None,
        }
    }
}

/// Pauses a queue or plain tube. The reply is whether it exists.
#[derive(Debug)]
pub struct PauseTube {
    /// The queue or tube.
    pub tube: TubeName,
    /// The length of the pause; 0 resumes delivery.
    pub delay: Seconds,
    /// See [`Command::PauseTube`].
    pub lasting: bool,
}

impl ManagedCommand for PauseTube {
    type Reply = bool;

    fn into_command(self) -> Command {
        let Self {
            tube,
            delay,
            lasting,
        } = self;
        Command::PauseTube {
            tube,
            delay,
            lasting,
        }
    }

    fn reply(reply: SessionReply) -> Option<bool> {
        match reply {
            SessionReply::Paused => Some(true),
            SessionReply::NotFound => Some(false),
            _ => None,
        }
    }
}

/// Puts a job into a tube or queue, as a beanstalkd client does. The reply is `None` if a limit
/// refuses it.
#[derive(Debug)]
pub struct PutJob(pub Command);

impl ManagedCommand for PutJob {
    type Reply = Option<JobId>;

    fn into_command(self) -> Command {
        self.0
    }

    fn reply(reply: SessionReply) -> Option<Option<JobId>> {
        match reply {
            SessionReply::Inserted(job) => Some(Some(job)),
            SessionReply::OutOfMemory => Some(None),
            _ => None,
        }
    }
}

impl DataPlane {
    /// Executes one command. Dropping the future cancels a pull, as with [`Self::submit`].
    pub async fn execute<C: ManagedCommand>(&self, command: C) -> Result<C::Reply, CommandError> {
        C::result(self.submit(command.into_command()).await)
    }

    /// Executes a pull whose leases are released unless the caller delivers them.
    pub async fn lease(
        &self,
        pull: PullCommand,
    ) -> Result<(Vec<DeliveredMessage>, UndeliveredLeases), CommandError> {
        let (reply, leases) = self.submit_with_leases(pull.into_command()).await?;
        Ok((PullCommand::result(Ok(reply))?, leases))
    }
}

/// The result of [`Worker::pull`]. The worker is `None` if the pull was canceled and the
/// cancellation failed.
pub type PullOutcome = (Option<Worker>, Result<Vec<DeliveredMessage>, CommandError>);

impl Worker {
    /// Waits for messages until `cancel` resolves. Messages that are assigned before the
    /// cancellation takes effect are still returned.
    pub async fn pull(self, pull: PullCommand, cancel: impl Future<Output = ()>) -> PullOutcome {
        let (worker, reply) = self.submit_cancelable(pull.into_command(), cancel).await;
        (worker, PullCommand::result(reply))
    }

    /// Settles deliveries in this worker's session.
    pub async fn settle(
        &mut self,
        settle: SettleCommand,
    ) -> Result<Vec<SettleOutcome>, CommandError> {
        SettleCommand::result(self.submit(settle.into_command()).await)
    }
}

/// Returns a message's body, reading it from disk if necessary.
pub async fn load_body(body: PinnedBody) -> io::Result<Bytes> {
    match body.in_memory() {
        Some(body) => Ok(body),
        None => blocking(move || body.read()).await,
    }
}
