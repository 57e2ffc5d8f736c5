//! Completes the reads of sessions, or submits them through the log after all.

use std::time::Instant;

use super::{PendingRead, SessionTable, pipeline::RequestState};
use crate::SessionReply;

impl SessionTable {
    /// Replies to a read, unless it has timed out or its session has ended.
    pub(crate) fn complete_read(
        &mut self,
        read: &PendingRead,
        mut reply: SessionReply,
        now: Instant,
    ) {
        if let Some(session) = self.sessions.get_mut(&read.connection)
            && let Some(index) = session.slot_index(read.slot)
            && matches!(session.slots[index].state, RequestState::Reading)
        {
            session.hide_foreign_tubes(&mut reply);
            session.slots[index].state = RequestState::Done(reply);
            self.remove_active_read(read);
            self.drive(read.connection, now, None);
        }
    }

    /// Submits a command through the log, because its read cannot answer it. For a poll, a job is
    /// ready or the session has reservations. For a `pause-tube`, the tube may be in use.
    pub(crate) fn submit_after_read(&mut self, read: &PendingRead, now: Instant) {
        if let Some(session) = self.sessions.get_mut(&read.connection)
            && let Some(index) = session.slot_index(read.slot)
            && matches!(session.slots[index].state, RequestState::Reading)
        {
            session.submit_after_read(index, now, &mut self.outbound);
            self.remove_active_read(read);
            self.drive(read.connection, now, None);
        }
    }

    /// Submits a claim again, because the job's holder no longer prevents it.
    pub(crate) fn retry_claim(&mut self, read: &PendingRead, now: Instant) {
        if self.is_read_pending(read)
            && let Some(session) = self.sessions.get_mut(&read.connection)
        {
            session.retry_claim(0, &mut self.outbound);
            self.remove_active_read(read);
            self.drive(read.connection, now, None);
        }
    }

    /// Returns whether the session is still waiting for this read.
    pub(crate) fn is_read_pending(&self, read: &PendingRead) -> bool {
        self.sessions.get(&read.connection).is_some_and(|session| {
            session
                .slot_index(read.slot)
                .is_some_and(|index| matches!(session.slots[index].state, RequestState::Reading))
        })
    }

    pub(super) fn remove_active_read(&mut self, read: &PendingRead) {
        if let Some(index) = self
            .active_reads
            .iter()
            .position(|(_, connection, slot)| (*connection, *slot) == (read.connection, read.slot))
        {
            self.active_reads.remove(index);
        }
    }
}
