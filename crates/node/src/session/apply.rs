//! Turns the events of an applied log entry into replies for this node's sessions (design 5.4).

use std::time::{Duration, Instant};

use trellis_consensus::BodyStore;
use trellis_queue::{
    BatchStatus, CommandReply, CommandStatus, Event, Machine, managed::ManagedReply,
};
use trellis_types::{ConnectionId, IncarnationId, JobId, SessionId, Timestamp, TubeName};
use trellis_wire::beanstalk::Request;

use super::{
    DeliveryLease, Phase, SessionTable,
    batches::PendingItem,
    pipeline::{RequestState, RevokeOutcome},
};
use crate::{
    CloseReason, DeliveredMessage, Reservation, ResumedSession, SessionReply, SessionRequest,
    throttle::is_other_work_recent,
};

/// The context in which the events of a log entry are processed.
pub(crate) struct AppliedEntry<'a> {
    /// The entry's Raft term.
    pub(crate) term: u64,
    /// The state machine, immediately after it applied the entry.
    pub(crate) machine: &'a Machine,
    pub(crate) bodies: &'a dyn BodyStore,
    pub(crate) now: Instant,
}

impl SessionTable {
    /// Processes the events of one entry, then drives the affected sessions. Entries must be passed
    /// in log order.
    pub(crate) fn on_entry_applied(&mut self, events: &[Event], entry: &AppliedEntry<'_>) {
        let now = entry.now;
        self.delivery.on_entry_applied(entry.term, entry.machine);
        self.sync_cleanup_policy(entry.machine);
        for event in events {
            match event {
                Event::Opened(incarnation) => self.on_incarnation_opened(*incarnation),
                Event::Ended(incarnation) => self.on_incarnation_ended(*incarnation),
                Event::Retired(_) => {}
                Event::Batch {
                    incarnation,
                    seq,
                    status,
                } => {
                    if self.phase != Phase::Open(*incarnation) {
                        self.last_other_work = Some(now);
                        self.on_other_batch(*incarnation, *seq, status, entry.machine);
                    }
                    if self.phase == Phase::Open(*incarnation) {
                        self.on_batch_status(*seq, status, entry);
                    }
                }
                Event::DeferredReply { session, reply } => {
                    let has_failed = self.on_late_reply(*session, reply, entry.machine);
                    if !has_failed && self.phase == Phase::Open(session.incarnation) {
                        self.on_wait_ended(session.connection, reply, entry);
                    }
                }
                Event::Superseded(session) => {
                    if self.phase == Phase::Open(session.incarnation) {
                        self.close(session.connection, Some(CloseReason::Fenced));
                    }
                }
                Event::Revoked { session, job } | Event::TakenOver { session, job } => {
                    if self.phase == Phase::Open(session.incarnation) {
                        self.on_reservation_revoked(session.connection, *job, now);
                    }
                }
            }
        }
        while let Some(id) = self.dirty_sessions.pop() {
            self.drive(id, now, None);
        }
        self.wake_forwarder_if_ready();
    }

    fn on_incarnation_ended(&mut self, incarnation: IncarnationId) {
        if matches!(self.phase, Phase::Open(current) | Phase::Opening(current) if current == incarnation)
        {
            self.fence(CloseReason::Fenced);
        }
    }

    fn on_batch_status(&mut self, seq: u64, status: &BatchStatus, entry: &AppliedEntry<'_>) {
        match status {
            BatchStatus::Duplicate => {}
            // An earlier batch is missing from the log. A new stream resends all unapplied batches.
            BatchStatus::Gap { .. } => self.stream_resets += 1,
            // The state machine has ended this incarnation, or never opened it.
            BatchStatus::NotOpen => self.fence(CloseReason::Fenced),
            BatchStatus::Applied(statuses) => match self.outbound.batches.inflight.front() {
                Some(batch) if batch.seq == seq => self.on_batch_applied(statuses, entry),
                Some(batch) if batch.seq > seq => {}
                // This node has no record of the batch, so it cannot match the results to requests.
                _ => self.fence(CloseReason::Fenced),
            },
        }
    }

    /// Completes the oldest batch in flight. `statuses` has one element per item.
    fn on_batch_applied(&mut self, statuses: &[CommandStatus], entry: &AppliedEntry<'_>) {
        let Some(batch) = self.outbound.batches.inflight.pop_front() else {
            return;
        };
        if let Some(waiting_since) = batch.oldest_waiting_since {
            self.metrics
                .observe_commit(entry.now.saturating_duration_since(waiting_since));
        }
        for (pending, status) in batch.items.into_iter().zip(statuses) {
            match pending {
                PendingItem::Request { connection, slot } => {
                    self.on_command_status(connection, slot, batch.id, status, entry);
                }
                PendingItem::TubeRef { tube, set, waiter } => {
                    let referenced =
                        set && matches!(status, CommandStatus::Reply(CommandReply::TubeRefUpdated));
                    self.outbound.tubes.on_applied(&tube, referenced);
                    if referenced && entry.machine.is_paused_plain_tube(&tube) {
                        self.on_tube_paused(&tube);
                    }
                    if let Some((connection, slot)) = waiter
                        && let Some(session) = self.sessions.get_mut(&connection)
                        && let Some(index) = session.slot_index(slot)
                    {
                        session.on_tube_ref_applied(
                            index,
                            batch.id,
                            referenced,
                            &mut self.outbound,
                        );
                        self.mark_dirty(connection);
                    }
                }
                PendingItem::CancelReserve(connection) => {
                    if let Some(session) = self.sessions.get_mut(&connection) {
                        session.cancel_pending = false;
                    }
                }
                PendingItem::Identify(..)
                | PendingItem::KeepPause(_)
                | PendingItem::ReleaseLeases(..) => {}
                PendingItem::CloseSession { connection, .. } => self.on_close_applied(connection),
            }
        }
    }

    fn on_command_status(
        &mut self,
        id: ConnectionId,
        slot: u64,
        batch_id: u64,
        status: &CommandStatus,
        entry: &AppliedEntry<'_>,
    ) {
        let now = entry.now;
        let Some(session) = self.sessions.get_mut(&id) else {
            if let CommandStatus::Reply(command_reply) = status
                && let Phase::Open(incarnation) = self.phase
                && !self.on_late_reply(
                    SessionId {
                        incarnation,
                        connection: id,
                    },
                    command_reply,
                    entry.machine,
                )
            {
                self.undelivered_message_queues
                    .extend(leased_queue(command_reply, entry.machine));
            }
            return;
        };
        let Some(index) = session.slot_index(slot) else {
            return;
        };
        // The request was requeued after an earlier one was skipped, so this status is stale.
        if !matches!(session.slots[index].state, RequestState::Submitted { batch: submitted_in } if submitted_in == batch_id)
        {
            return;
        }
        match status {
            CommandStatus::Reply(CommandReply::KickedChunk { count, remaining }) => {
                let others_active = is_other_work_recent(self.last_other_work, now);
                match session.on_kick_chunk_applied(index, (*count, *remaining), now, others_active)
                {
                    Ok(reply) => session.complete(index, reply),
                    Err(resume_at) if resume_at > now => {
                        self.throttled_kicks.push((resume_at, id));
                        self.effects.kick_throttled = true;
                    }
                    Err(_) => {}
                }
            }
            CommandStatus::Reply(CommandReply::Fenced) => {
                return self.close(id, Some(CloseReason::Fenced));
            }
            CommandStatus::Reply(CommandReply::ReservedBy(holder)) => {
                session.await_holder(index, *holder, &mut self.outbound);
            }
            CommandStatus::Reply(command_reply) => {
                self.last_other_work = Some(now);
                let reply = to_session_reply(command_reply, entry);
                let request = &session.slots[index].request;
                if matches!(
                    (request, &reply),
                    (
                        SessionRequest::Beanstalk(Request::ReserveJob(_)),
                        SessionReply::Reserved { .. }
                    )
                ) {
                    session.mark_worker(&mut self.counters);
                }
                self.complete(id, index, reply, command_reply, entry.machine);
                return self.mark_dirty(id);
            }
            CommandStatus::Blocked => session.on_blocked(index),
            CommandStatus::Skipped => session.on_skipped(index, &mut self.outbound),
            // Only internal items have this status, and no request waits for those.
            CommandStatus::NoReply => session.complete(index, SessionReply::InternalError),
        }
        if !std::mem::replace(&mut session.dirty, true) {
            self.dirty_sessions.push(id);
        }
    }

    /// Handles the reply that ends a blocked reserve or pull.
    fn on_wait_ended(
        &mut self,
        id: ConnectionId,
        command_reply: &CommandReply,
        entry: &AppliedEntry<'_>,
    ) {
        if let Some(session) = self.sessions.get_mut(&id)
            && let Some(index) = session.first_blocked_index()
        {
            let reserved_job = match command_reply {
                CommandReply::Reserved { job, .. } => Some(*job),
                _ => None,
            };
            if let Some(job) = reserved_job
                && (session.has_hung_up || session.reply_queue.has_hung_up())
            {
                session.on_job_after_hang_up(index, job);
            } else if matches!(command_reply, CommandReply::TimedOut) {
                session.complete(index, SessionReply::TimedOut);
                session.repeat_if_interrupted(index, entry.now, &mut self.outbound);
            } else {
                let reply = to_session_reply(command_reply, entry);
                self.complete(id, index, reply, command_reply, entry.machine);
            }
            self.mark_dirty(id);
        } else {
            self.undelivered_message_queues
                .extend(leased_queue(command_reply, entry.machine));
        }
    }

    /// Records that the next entry is applied late. See `DeliveryState::behind_at`.
    pub(crate) fn on_behind(&mut self, now: Instant, cluster_time: Timestamp) {
        self.delivery.behind_at = Some((now, cluster_time));
    }

    /// Completes the request at `index`, and withholds a reply that delivers jobs if the delivery
    /// lease does not cover it.
    ///
    /// If their reservation has already ended on the nodes that are up to date, another worker may
    /// be running them. The session is then closed (design 6.5). If that would end other messages
    /// of a pull's session, its caller leaves out the late ones instead (design 7.15).
    fn complete(
        &mut self,
        id: ConnectionId,
        index: usize,
        reply: SessionReply,
        command_reply: &CommandReply,
        machine: &Machine,
    ) {
        let Phase::Open(incarnation) = self.phase else {
            return;
        };
        let holder = SessionId {
            incarnation,
            connection: id,
        };
        self.track_unsent(&reply, holder, machine);
        let Some(session) = self.sessions.get_mut(&id) else {
            return;
        };
        if session.rights.is_some()
            && let SessionReply::Reserved { job, .. } = &reply
        {
            self.held_jobs.insert(*job, holder, machine);
        }
        let has_other_messages =
            matches!(reply, SessionReply::Pulled(_)) && session.may_have_jobs();
        session.complete(index, reply);
        let Some(job) = first_delivered_job(command_reply) else {
            return;
        };
        let times = self.delivery.behind_at.zip(machine.deadline(job));
        if !has_other_messages && times.is_some_and(|((_, now), deadline)| deadline < now) {
            session.withhold(index, DeliveryLease::NEVER);
            session.collect_replies();
            self.close(id, Some(CloseReason::Fenced));
        } else if let Some(lease) = self.delivery.missing_lease() {
            session.withhold(index, lease);
            self.delivery.withholding_sessions.push(id);
        }
    }

    fn on_reservation_revoked(&mut self, id: ConnectionId, job: JobId, now: Instant) {
        let Some(session) = self.sessions.get_mut(&id) else {
            return;
        };
        match session.on_reservation_revoked(job, now, &mut self.outbound) {
            RevokeOutcome::Unaffected => {}
            RevokeOutcome::Requeued => self.mark_dirty(id),
            RevokeOutcome::MustClose => self.close(id, Some(CloseReason::Fenced)),
        }
    }

    fn mark_dirty(&mut self, id: ConnectionId) {
        if let Some(session) = self.sessions.get_mut(&id)
            && !std::mem::replace(&mut session.dirty, true)
        {
            self.dirty_sessions.push(id);
        }
    }
}

/// Returns the first job or message that a reply gives to the client. Such a reply is subject to
/// the delivery lease.
#[deny(
    clippy::wildcard_enum_match_arm,
    clippy::match_wildcard_for_single_variants
)]
fn first_delivered_job(command_reply: &CommandReply) -> Option<JobId> {
    match command_reply {
        CommandReply::Reserved { job, .. } => Some(*job),
        CommandReply::Managed(managed) => {
            let ManagedReply::Pulled(pulled) = &**managed else {
                return None;
            };
            pulled.first().map(|message| message.job)
        }
        CommandReply::Inserted(_)
        | CommandReply::DeadlineSoon
        | CommandReply::TimedOut
        | CommandReply::Deleted
        | CommandReply::Released
        | CommandReply::Buried
        | CommandReply::Touched
        | CommandReply::Kicked(_)
        | CommandReply::KickedChunk { .. }
        | CommandReply::KickedJob
        | CommandReply::Paused
        | CommandReply::NotFound
        | CommandReply::ReservedBy(_)
        | CommandReply::OutOfMemory
        | CommandReply::WrongGroup
        | CommandReply::TubeRefUpdated
        | CommandReply::Resumed(_)
        | CommandReply::NotResumed(_)
        | CommandReply::Fenced
        | CommandReply::Undecodable => None,
    }
}

/// Returns the queue of the messages that a reply leases, if any. The holder of a leased message is
/// the default session ID.
fn leased_queue(command_reply: &CommandReply, machine: &Machine) -> Option<TubeName> {
    let CommandReply::Managed(managed) = command_reply else {
        return None;
    };
    let ManagedReply::Pulled(pulled) = &**managed else {
        return None;
    };
    let mut messages = pulled
        .iter()
        .filter_map(|pulled_message| machine.message(pulled_message.job));
    let leased = messages.find(|message| message.holder == Some(SessionId::default()));
    leased.map(|message| message.queue)
}

/// Converts a reply of the state machine, and pins the bodies that it delivers.
fn to_session_reply(command_reply: &CommandReply, entry: &AppliedEntry<'_>) -> SessionReply {
    let bodies = entry.bodies;
    match command_reply {
        CommandReply::Inserted(job) => SessionReply::Inserted(*job),
        CommandReply::Reserved {
            job,
            body_bytes,
            trailer_bytes,
            ..
        } => SessionReply::Reserved {
            job: *job,
            body: bodies
                .pin_body(*job, *body_bytes)
                .without_trailer(*trailer_bytes),
            reservation: match entry.machine.deadline(*job) {
                Some(deadline) => {
                    let left = Duration::from_millis(deadline.ms_since(entry.machine.now()));
                    Reservation::until(entry.now + left)
                }
                None => Reservation::default(),
            },
        },
        CommandReply::DeadlineSoon => SessionReply::DeadlineSoon,
        CommandReply::TimedOut => SessionReply::TimedOut,
        CommandReply::Deleted => SessionReply::Deleted,
        CommandReply::Released => SessionReply::Released,
        CommandReply::Buried => SessionReply::Buried,
        CommandReply::Touched => SessionReply::Touched,
        CommandReply::Kicked(count) | CommandReply::KickedChunk { count, .. } => {
            SessionReply::Kicked(*count)
        }
        CommandReply::KickedJob => SessionReply::KickedJob,
        CommandReply::Paused => SessionReply::Paused,
        CommandReply::NotFound | CommandReply::ReservedBy(_) => SessionReply::NotFound,
        CommandReply::OutOfMemory => SessionReply::OutOfMemory,
        CommandReply::WrongGroup => SessionReply::WrongGroup,
        CommandReply::Managed(managed) => match &**managed {
            ManagedReply::Pulled(pulled) => SessionReply::Pulled(
                pulled
                    .iter()
                    .filter_map(|pulled| {
                        let message = Box::new(entry.machine.message(pulled.job)?);
                        Some(DeliveredMessage {
                            body: bodies
                                .pin_body(pulled.job, pulled.body_bytes)
                                .without_trailer(message.trailer_bytes),
                            message,
                            replayed: pulled.replayed,
                        })
                    })
                    .collect(),
            ),
            other => SessionReply::Managed(Box::new(other.clone())),
        },
        CommandReply::Resumed(resumed) => {
            let replies = resumed.replies.iter();
            SessionReply::Resumed(Box::new(ResumedSession {
                replies: replies
                    .map(|reply| to_session_reply(reply, entry))
                    .collect(),
                jobs: resumed.jobs.clone(),
            }))
        }
        CommandReply::NotResumed(refusal) => SessionReply::NotResumed(*refusal),
        // The first answers only internal items. The others mean that the command had no effect.
        CommandReply::TubeRefUpdated | CommandReply::Fenced | CommandReply::Undecodable => {
            SessionReply::InternalError
        }
    }
}
