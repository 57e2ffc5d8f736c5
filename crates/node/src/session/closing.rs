//! Sessions that are over here while the log does not know it yet. Who polls meanwhile waits for what they
//! held, and who said `quit` hears the end of its connection only when its holds are free.

use std::{sync::Arc, time::Instant};

use trellis_types::{ConnectionId, IncarnationId, SessionId};

use super::{Phase, SessionTable};
use crate::{CloseReason, ReplyQueue};

/// The connection of who has said `quit`, and when.
type PendingQuit = Option<(Arc<ReplyQueue>, Instant)>;

/// By connection.
pub(super) type PendingCloses = rustc_hash::FxHashMap<ConnectionId, PendingQuit>;

impl SessionTable {
    /// The client has said `quit` and everything before it is answered.
    pub(super) fn quit(&mut self, id: ConnectionId, now: Instant) {
        let reply_queue = self
            .sessions
            .get(&id)
            .filter(|session| session.is_replicated);
        let Some(reply_queue) = reply_queue.map(|session| session.reply_queue.clone()) else {
            self.close(id, Some(CloseReason::Quit));
            return;
        };
        self.close(id, None);
        self.pending_closes.insert(id, Some((reply_queue, now)));
    }

    /// The log knows that this session is over.
    pub(super) fn on_close_applied(&mut self, id: ConnectionId) {
        if let Some(Some((reply_queue, _))) = self.pending_closes.remove(&id) {
            self.finish_quit(reply_queue);
        }
    }

    /// Who has waited since `limit` for the end of its connection waits no longer.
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

    /// Nobody will tell any more.
    pub(super) fn clear_pending_closes(&mut self) {
        for (reply_queue, _) in std::mem::take(&mut self.pending_closes)
            .into_values()
            .flatten()
        {
            self.finish_quit(reply_queue);
        }
    }

    /// The same with other ways out.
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

    /// The sessions that are over here and not in the log.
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
