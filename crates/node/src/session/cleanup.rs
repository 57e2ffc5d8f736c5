//! Defers the cleanup that no client is waiting for, so that it needs no log entry of its own.
//!
//! There are two kinds: clearing an [idle tube reference](super::tube_refs), and closing a session
//! without jobs, of which the state machine remembers only the worker's address. Such a close joins
//! the node's next batch. Whatever is left after [`IDLE_TIMEOUT`] is submitted.

use std::time::Instant;

use trellis_queue::Machine;
use trellis_types::TubeName;

use super::{SessionTable, pipeline::SessionState, tube_refs::IDLE_TIMEOUT};

impl SessionTable {
    fn defers_cleanup(&self) -> bool {
        !self.shutting_down
    }

    /// Decides from the state machine whether cleanup may be deferred.
    pub(super) fn sync_cleanup_policy(&mut self, machine: &Machine) {
        let kept_max = if self.defers_cleanup() {
            machine.idle_references_allowed()
        } else {
            0
        };
        if std::mem::replace(&mut self.outbound.tubes.kept_max, kept_max) > kept_max {
            self.submit_all_cleanup();
        }
    }

    /// Submits the deferred cleanup, and defers no more, because the node is shutting down.
    pub(super) fn stop_deferring_cleanup(&mut self) {
        self.outbound.tubes.kept_max = 0;
        self.submit_all_cleanup();
    }

    pub(super) fn submit_all_cleanup(&mut self) {
        self.outbound.submit_deferred();
        let idle = self.outbound.tubes.idle().map(|(tube, _)| tube.clone());
        self.clear_idle_refs(&idle.collect::<Vec<_>>());
    }

    /// Submits the cleanup that has been deferred for [`IDLE_TIMEOUT`].
    pub(super) fn submit_overdue_cleanup(&mut self, now: Instant) {
        if let Some(since) = self.outbound.batches.deferred_since(now)
            && now >= since + IDLE_TIMEOUT
        {
            self.outbound.submit_deferred();
        }
        let expired = self.outbound.tubes.expired(now);
        self.clear_idle_refs(&expired);
    }

    /// Clears this node's references to those of `tubes` that no session uses or watches.
    pub(crate) fn clear_idle_refs(&mut self, tubes: &[TubeName]) {
        for tube in tubes {
            self.outbound.clear_idle_ref(tube);
        }
        self.wake_forwarder_if_ready();
    }

    /// Returns whether the close of `session` changes no job and ends no wait, so that it can be
    /// deferred.
    pub(super) fn may_defer_close(&self, session: &SessionState) -> bool {
        self.defers_cleanup() && session.is_known_idle()
    }

    /// Records that `tube` is paused. Its pause must end when its last user leaves, so its
    /// reference is not kept.
    pub(crate) fn on_tube_paused(&mut self, tube: &TubeName) {
        self.outbound.tubes.on_paused(tube);
        self.outbound.clear_idle_ref(tube);
    }
}
