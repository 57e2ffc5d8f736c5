//! Records what the clients of the model checker receive.

use std::sync::Arc;

use parking_lot::Mutex;
use trellis_types::ConnectionId;

use crate::{CloseReason, ReplySink, SessionReply};

/// Something that a client receives from the node.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum ClientOutput {
    /// A reply: its protocol keyword, and its job ID or watch count (0 if it has neither).
    Reply(&'static str, u64),
    /// The end of the session.
    Closed(CloseReason),
}

pub(super) struct RecordingSink {
    pub(super) connection: ConnectionId,
    pub(super) outputs: Arc<Mutex<Vec<(ConnectionId, ClientOutput)>>>,
}

impl ReplySink for RecordingSink {
    fn deliver(&self, replies: &mut Vec<SessionReply>) {
        self.outputs.lock().extend(replies.drain(..).map(|reply| {
            let (keyword, job) = summarize_reply(&reply);
            (self.connection, ClientOutput::Reply(keyword, job))
        }));
    }

    fn close(&self, reason: CloseReason) {
        self.outputs
            .lock()
            .push((self.connection, ClientOutput::Closed(reason)));
    }
}

/// Reduces a reply to its protocol keyword and its job ID or watch count.
pub(crate) fn summarize_reply(reply: &SessionReply) -> (&'static str, u64) {
    match reply {
        SessionReply::Inserted(job) => ("INSERTED", job.0),
        SessionReply::Reserved { job, .. } => ("RESERVED", job.0),
        SessionReply::Found { job, .. } => ("FOUND", job.0),
        SessionReply::Using(_) => ("USING", 0),
        SessionReply::Watching(count) => ("WATCHING", *count as u64),
        SessionReply::DeadlineSoon => ("DEADLINE_SOON", 0),
        SessionReply::TimedOut => ("TIMED_OUT", 0),
        SessionReply::Deleted => ("DELETED", 0),
        SessionReply::Released => ("RELEASED", 0),
        SessionReply::Buried => ("BURIED", 0),
        SessionReply::NotFound => ("NOT_FOUND", 0),
        SessionReply::OutOfMemory => ("OUT_OF_MEMORY", 0),
        SessionReply::InternalError => ("INTERNAL_ERROR", 0),
        SessionReply::Draining => ("DRAINING", 0),
        _ => ("another word", 0),
    }
}
