//! Tracks sessions that have ended locally, until their `CloseSession` command is applied.
//!
//! Until then, the state machine still treats their jobs as reserved. A zero-timeout reserve on
//! this node therefore waits for those jobs to be released before it reports `TIMED_OUT`. A
//! connection that sent `quit` is closed only after the release, so that the client then finds the
//! jobs through any node. Both waits are limited by `commit_timeout`. See design 6.4.

use std::{sync::Arc, time::Instant};

use trellis_types::{ConnectionId, IncarnationId, SessionId};

#[cfg(feature = "model")]
use super::table::PendingCloses;
use super::{Phase, SessionTable};
use crate::{CloseReason, reply_queue::ReplyQueue};

impl SessionTable {
    /// Ends a session whose client sent `quit`. All earlier requests are answered.
    pub(super) fn quit(&mut self, id: ConnectionId, now: Instant) {
        let reply_queue = self
            .sessions
            .get(&id)
            .filter(|session| session.is_replicated && !self.may_defer_close(session));
        let Some(reply_queue) = reply_queue.map(|session| session.reply_queue.clone()) else {
            self.close(id, Some(CloseReason::Quit));
            return;
        };
        self.close(id, None);
        self.pending_closes.insert(id, Some((reply_queue, now)));
    }

    /// Completes the close of a session whose `CloseSession` command was applied.
    pub(super) fn on_close_applied(&mut self, id: ConnectionId) {
        self.forget_failed_pull(id);
        if let Some(Some((reply_queue, _))) = self.pending_closes.remove(&id) {
            self.finish_quit(reply_queue);
        }
    }

    /// Closes the connections that have been waiting after `quit` since `cutoff` or longer.
    pub(super) fn expire_pending_quits(&mut self, cutoff: Instant) {
        let mut expired = Vec::new();
        for pending_quit in self.pending_closes.values_mut() {
            if pending_quit
                .as_ref()
                .is_some_and(|(_, quit_at)| *quit_at <= cutoff)
            {
                expired.extend(pending_quit.take());
            }
        }
        for (reply_queue, _) in expired {
            self.finish_quit(reply_queue);
        }
    }

    /// Closes all connections that are waiting after `quit`, because the node is fencing itself.
    pub(super) fn clear_pending_closes(&mut self) {
        for (reply_queue, _) in std::mem::take(&mut self.pending_closes)
            .into_values()
            .flatten()
        {
            self.finish_quit(reply_queue);
        }
    }

    /// Copies the pending closes for the model checker, giving each a new reply queue.
    #[cfg(feature = "model")]
    pub(super) fn fork_pending_closes(
        &self,
        new_queue: impl Fn(ConnectionId) -> Arc<ReplyQueue>,
    ) -> PendingCloses {
        let closes = self.pending_closes.iter();
        closes
            .map(|(id, pending_quit)| {
                let quit_at = pending_quit.as_ref().map(|(_, quit_at)| *quit_at);
                (*id, quit_at.map(|quit_at| (new_queue(*id), quit_at)))
            })
            .collect()
    }

    fn finish_quit(&mut self, reply_queue: Arc<ReplyQueue>) {
        if reply_queue.push_close(CloseReason::Quit) {
            self.effects.reply_queues.push(reply_queue);
        }
    }

    /// Returns the sessions whose `CloseSession` command is not applied yet.
    pub(crate) fn sessions_pending_close(&self) -> Vec<SessionId> {
        let incarnation = match self.phase {
            Phase::Open(incarnation) => incarnation,
            _ => IncarnationId::default(),
        };
        let sessions = self.pending_closes.keys();
        sessions
            .map(|connection| SessionId {
                incarnation,
                connection: *connection,
            })
            .collect()
    }
}
