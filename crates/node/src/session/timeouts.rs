//! Fails requests that have waited longer than `commit_timeout`, usually because there is no
//! majority (design 9).
//!
//! - A command in an unsent batch is withdrawn. It has no effect, and the session stays open.
//!   Later requests of the session that are held back by a congested log fail too.
//! - A command that a leader may have received has an unknown outcome, so its session is closed.
//!   The batch is still resent.
//! - A read fails, and the session stays open.
//! - A blocked reserve, or a reply that is waiting for the delivery lease, is not affected.
//! - On a node that is behind but applies entries, the writes of a session that has a job keep
//!   waiting, because failing them would make that job run again (design 18.5).
//!
//! A resumable session is closed instead of getting an error, so that its proxy tries another node
//! (ADR 0022).

use std::time::Instant;

use trellis_cluster::timeouts::LIVE_AGE_MAX;
use trellis_types::ConnectionId;

use super::{
    SessionKind, SessionTable,
    batches::PendingItem,
    pipeline::{RequestState, SessionState},
};
use crate::{CloseReason, SessionReply};

impl SessionTable {
    /// Fails the requests that have timed out at `now`, and closes connections that have waited too
    /// long after `quit`. It also submits overdue cleanup.
    pub(crate) fn check_timeouts(&mut self, now: Instant) {
        self.submit_overdue_cleanup(now);
        let Some(cutoff) = now.checked_sub(self.commit_timeout) else {
            return;
        };
        self.expire_pending_quits(cutoff);
        let is_expired = |oldest: Option<Instant>| oldest.is_some_and(|oldest| oldest <= cutoff);
        let batches = &self.outbound.batches;
        let mut ids: Vec<ConnectionId> = batches
            .inflight
            .iter()
            .map(|batch| (batch.oldest_waiting_since, &batch.items))
            .chain(
                batches
                    .unsent
                    .iter()
                    .map(|batch| (batch.oldest_waiting_since, &batch.items)),
            )
            .filter(|(oldest, _)| is_expired(*oldest))
            .flat_map(|(_, items)| items.iter().filter_map(waiting_session))
            .collect();
        while let Some((waiting_since, session, _)) = self.active_reads.front()
            && *waiting_since <= cutoff
        {
            ids.push(*session);
            self.active_reads.pop_front();
        }
        if ids.is_empty() {
            return;
        }
        ids.sort_unstable();
        ids.dedup();

        let behind_at = self.delivery.behind_at;
        let is_behind = behind_at.is_some_and(|(at, _)| now <= at + LIVE_AGE_MAX);
        let mut needs_rebuild = false;
        let mut to_drive = Vec::new();
        for id in ids {
            let Some(session) = self.sessions.get_mut(&id) else {
                continue;
            };
            match session.first_timed_out(cutoff, &self.outbound.batches) {
                TimedOutRequest::None => {}
                TimedOutRequest::Read if session.slots[0].holder.is_some() => {
                    // This is a claim, and the log has already shown that another session had the
                    // job.
                    session.slots[0].state = RequestState::Done(SessionReply::NotFound);
                    to_drive.push(id);
                }
                _ if session.is_resumable => self.close(id, Some(CloseReason::OutcomeUnknown)),
                TimedOutRequest::Sent(_) | TimedOutRequest::Unsent(_)
                    if is_behind && session.may_have_jobs() => {}
                TimedOutRequest::Sent(index) => {
                    // An API session gets only the close reason, because its frontend takes
                    // `InternalError` to mean that the command had no effect.
                    if session.kind != SessionKind::Api {
                        session.slots[index].leave_permit(&mut self.outbound);
                        session.slots[index].state =
                            RequestState::Done(SessionReply::InternalError);
                        session.collect_replies();
                    }
                    self.close(id, Some(CloseReason::OutcomeUnknown));
                }
                TimedOutRequest::Read => {
                    session.slots[0].state = RequestState::Done(SessionReply::InternalError);
                    to_drive.push(id);
                }
                TimedOutRequest::Unsent(index) => {
                    session.requeue_from(index, &mut self.outbound);
                    needs_rebuild = true;
                    to_drive.push(id);
                }
            }
        }
        for batch in &mut self.outbound.batches.inflight {
            // The sessions with timed-out requests in this batch are closed, so only the remaining
            // requests count.
            if is_expired(batch.oldest_waiting_since) {
                batch.oldest_waiting_since = None;
                batch.oldest_waiting_since = oldest_waiting_since(&batch.items, &self.sessions);
            }
        }
        if needs_rebuild {
            let sessions = &self.sessions;
            self.outbound.batches.rebuild_unsent(|batch, id, slot| {
                let Some(session) = sessions.get(&id) else {
                    // The session has ended. Its command cannot be encoded again without the
                    // session's slot, so it is dropped. That is intended: the command was never
                    // acknowledged, and a closed connection's unanswered commands need not run
                    // (protocol 1.10).
                    return None;
                };
                session.unsent_command(session.slot_index(slot)?, batch)
            });
        }
        for id in to_drive {
            self.drive(id, now, Some(cutoff));
        }
    }
}

/// The state of a session's first request that has timed out.
enum TimedOutRequest {
    None,
    /// The request at this index is in a batch that a leader may have received.
    Sent(usize),
    /// The request at this index is in an unsent batch, so it and all later requests can be
    /// withdrawn.
    Unsent(usize),
    Read,
}

impl SessionState {
    fn first_timed_out(
        &self,
        cutoff: Instant,
        batches: &super::batches::BatchQueue,
    ) -> TimedOutRequest {
        for (index, slot) in self.slots.iter().enumerate() {
            if slot
                .waiting_since
                .is_none_or(|waiting_since| waiting_since > cutoff)
            {
                continue;
            }
            match slot.state {
                RequestState::Reading => return TimedOutRequest::Read,
                RequestState::Submitted { batch } if batches.is_sent(batch) => {
                    return TimedOutRequest::Sent(index);
                }
                RequestState::Submitted { .. } => return TimedOutRequest::Unsent(index),
                RequestState::Queued
                | RequestState::Blocked
                | RequestState::AwaitingLease(..)
                | RequestState::Done(_) => {}
            }
        }
        TimedOutRequest::None
    }
}

fn waiting_session(pending: &PendingItem) -> Option<ConnectionId> {
    match pending {
        PendingItem::Request { connection, .. } => Some(*connection),
        PendingItem::TubeRef {
            waiter: Some((connection, _)),
            ..
        } => Some(*connection),
        _ => None,
    }
}

fn oldest_waiting_since(
    items: &[PendingItem],
    sessions: &rustc_hash::FxHashMap<ConnectionId, SessionState>,
) -> Option<Instant> {
    items
        .iter()
        .filter_map(|pending| {
            let (id, slot) = match pending {
                PendingItem::Request { connection, slot } => (connection, *slot),
                PendingItem::TubeRef {
                    waiter: Some((connection, slot)),
                    ..
                } => (connection, *slot),
                _ => return None,
            };
            let connection = sessions.get(id)?;
            connection.slots[connection.slot_index(slot)?].waiting_since
        })
        .min()
}
