//! Counts a connection's watched tubes toward the node's limit and its client's share.

use std::sync::Arc;

use crate::{allowance::Allowance, identity::Identity};

pub(crate) struct Watches {
    /// The length of the watch list, as of the latest reply. A pipeline can thus exceed the node's
    /// limit by its length.
    answered: Allowance,
    /// The `watch` commands without a reply. They count toward the share, because a fleet that
    /// starts at once would otherwise take the whole pool before the first reply.
    pending: usize,
    pub identity: Option<Arc<Identity>>,
}

impl Watches {
    pub(crate) fn new(answered: Allowance) -> Self {
        Self {
            answered,
            pending: 0,
            identity: None,
        }
    }

    /// Returns whether another `watch` may be submitted, and if so counts it.
    pub(crate) fn try_add(&mut self) -> bool {
        let node_has_room = self.answered.available() > 0;
        let Some(identity) = &self.identity else {
            return node_has_room;
        };
        let is_allowed = identity.may_watch(node_has_room);
        if is_allowed {
            self.set_pending(self.pending + 1);
        }
        is_allowed
    }

    /// Handles the reply `WATCHING count`.
    pub(crate) fn on_watching(&mut self, count: usize) {
        self.answered.set(count);
        self.set_pending(self.pending.saturating_sub(1));
    }

    /// Stops counting the `watch` commands that must have got another reply, because only
    /// `unanswered` requests are left.
    pub(crate) fn on_replies(&mut self, unanswered: usize) {
        if self.pending > unanswered {
            self.set_pending(unanswered);
        }
    }

    /// Returns everything to the pools.
    pub(crate) fn release(&mut self) {
        self.answered.set(0);
        self.identity = None;
    }

    fn set_pending(&mut self, pending: usize) {
        self.pending = pending;
        if let Some(identity) = &self.identity {
            identity.set_watches(self.answered.count() + pending);
        }
    }
}
