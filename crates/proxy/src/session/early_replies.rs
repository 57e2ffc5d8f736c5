//! Answers commands about the session's own tubes without waiting for the node (ADR 0022).
//!
//! The command is still sent, and the node's reply must be the same. An early reply is given only
//! while the pipeline is empty, so these replies of the node precede all others. A move repeats
//! none of these commands, because restoring the tubes includes their effect.

use std::{collections::VecDeque, time::Duration};

use tokio::time::Instant;
use trellis_wire::beanstalk::{Reply, Request};

use super::{client_state::Prediction, failure::Failure};

/// A change is answered early only if the same command has succeeded within this time. A node keeps
/// an unused tube for 10 s, so the command does not have to create the tube, which could fail.
pub(super) const REPETITION_WINDOW: Duration = Duration::from_secs(8);

/// Enough for a worker that watches and ignores 32 tubes in turn.
const RECENT_MAX: usize = 64;

/// With this many early replies that the node has not confirmed, the next command waits.
pub(super) const UNCONFIRMED_MAX: usize = 32;

/// The state of the early replies on the connection to one node.
#[derive(Default)]
pub(super) struct EarlyReplies {
    unconfirmed: VecDeque<Reply>,
    /// The latest distinct commands about tubes that have succeeded, oldest first.
    recent: VecDeque<(Request, Instant)>,
}

impl EarlyReplies {
    /// Returns the predicted reply if the client may get it now. Without `may_change`, a command
    /// that changes the session's tubes must wait for the node.
    pub(super) fn admit(
        &mut self,
        request: &Request,
        prediction: Prediction,
        may_change: bool,
        now: Instant,
    ) -> Option<Reply> {
        if self.unconfirmed.len() >= UNCONFIRMED_MAX {
            return None;
        }
        let reply = match prediction {
            Prediction::NoChange(reply) => reply,
            Prediction::Changes(reply) if may_change && self.is_repetition(request, now) => reply,
            Prediction::Changes(_) => return None,
        };
        self.unconfirmed.push_back(reply.clone());
        Some(reply)
    }

    fn is_repetition(&self, request: &Request, now: Instant) -> bool {
        self.recent
            .iter()
            .any(|(recent, at)| recent == request && now < *at + REPETITION_WINDOW)
    }

    /// Records a reply that the client gets, whether early or not.
    pub(super) fn on_reply(&mut self, request: &Request, reply: &Reply, now: Instant) {
        if matches!(reply, Reply::Using(_) | Reply::Watching(_)) {
            self.recent.retain(|(recent, _)| recent != request);
            if self.recent.len() == RECENT_MAX {
                self.recent.pop_front();
            }
            self.recent.push_back((request.clone(), now));
        } else if matches!(reply, Reply::OutOfMemory | Reply::InternalError) {
            // The node may now also refuse a command that has succeeded before.
            self.recent.clear();
        }
    }

    pub(super) fn has_unconfirmed(&self) -> bool {
        !self.unconfirmed.is_empty()
    }

    /// Compares the node's next reply with the one that the client has received.
    pub(super) fn confirm(&mut self, reply: &Reply) -> Result<(), Failure> {
        if self.unconfirmed.pop_front().as_ref() == Some(reply) {
            Ok(())
        } else {
            Err(Failure::TubeRefused)
        }
    }
}
