//! The work that the session table leaves to its caller.

use std::sync::Arc;

use super::{PendingRead, Phase};
use crate::reply_queue::ReplyQueue;

/// The work that the caller must do after it unlocks the `SessionTable`.
#[derive(Default)]
pub(crate) struct Effects {
    /// The queues on which to call [`ReplyQueue::deliver`].
    pub(crate) reply_queues: Vec<Arc<ReplyQueue>>,
    /// The reads to start.
    pub(crate) reads: Vec<PendingRead>,
    pub(crate) wake_forwarder: bool,
    /// Set if the phase has changed.
    pub(crate) new_phase: Option<Phase>,
    /// A kick was throttled, so the caller must schedule `SessionTable::resume_throttled_kicks`.
    pub(crate) kick_throttled: bool,
}

impl Effects {
    pub(crate) fn is_empty(&self) -> bool {
        self.reply_queues.is_empty()
            && self.reads.is_empty()
            && !(self.wake_forwarder || self.kick_throttled)
            && self.new_phase.is_none()
    }

    /// Adds effects that were produced after these.
    pub(crate) fn merge(&mut self, later: Self) {
        self.reply_queues.extend(later.reply_queues);
        self.reads.extend(later.reads);
        self.wake_forwarder |= later.wake_forwarder;
        self.kick_throttled |= later.kick_throttled;
        self.new_phase = later.new_phase.or(self.new_phase);
    }
}
