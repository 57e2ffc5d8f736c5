//! The origin as a value: copied, compared and driven step by step, without tasks or a clock.

use std::{
    hash::{Hash, Hasher},
    sync::Arc,
    time::{Duration, Instant},
};

use bytes::Bytes;
use parking_lot::Mutex;
use trellis_consensus::{BodyStore, PinnedBody};
use trellis_queue::{Event, Machine};
use trellis_types::{ConnectionId, IncarnationId, JobId, SessionId, Timestamp, TubeName};

use super::{
    DeliveryLease, PendingRead, Phase, ReadQuery, SessionTable, apply, batches::PendingItem,
};
use crate::{Budget, CloseReason, ReplyQueue, ReplySink, SessionReply, SessionRequest};

const COMMIT_TIMEOUT: Duration = Duration::from_secs(5);

/// What a client of this node is told.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum ClientOutput {
    /// An answer: its word, and the job it names (0 if none).
    Reply(&'static str, u64),
    /// The end of its session.
    Closed(CloseReason),
}

/// A poll that waits for a read.
#[derive(Clone, Debug)]
pub struct PendingPoll {
    read: PendingRead,
    /// What it watches.
    pub tubes: Vec<TubeName>,
}

impl PendingPoll {
    /// What tells it from other polls of its origin.
    pub fn key(&self) -> (ConnectionId, u64) {
        (self.read.connection, self.read.slot)
    }
}

/// One node's side of the protocol between sessions and leader: the product's own, as a value.
///
/// Nothing but polls and holders may be read through it, and every moment is `now` milliseconds after a
/// beginning that all of one world share.
pub struct ModelSessionTable {
    table: SessionTable,
    start: Instant,
    outputs: Arc<Mutex<Vec<(ConnectionId, ClientOutput)>>>,
    /// Polls that have turned up.
    pub polls: Vec<PendingPoll>,
    /// Claims that wait for the fate of their job's holder.
    claims: Vec<(PendingRead, JobId, SessionId)>,
    /// Whether the forwarder has been woken and has not found everything handed since.
    pub forwarder_awake: bool,
}

struct RecordingSink {
    connection: ConnectionId,
    outputs: Arc<Mutex<Vec<(ConnectionId, ClientOutput)>>>,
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

struct NoBodies;

impl BodyStore for NoBodies {
    fn history(&self, _: &Machine) -> Box<dyn trellis_consensus::HistorySource> {
        Box::new(std::collections::BTreeMap::new())
    }

    fn pin_body(&self, _: JobId, _: u32) -> PinnedBody {
        PinnedBody::from_bytes(Bytes::new())
    }
}

/// An answer as a word and the job it names.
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

impl ModelSessionTable {
    /// How long reservations are orphaned, in milliseconds.
    pub const ORPHAN_MS: u64 = 10_000;

    /// An origin without a run, in a world that began at `begin`.
    pub fn new(start: Instant) -> Self {
        let mut table = SessionTable::new(Arc::new(Budget::default()), COMMIT_TIMEOUT, 100);
        table.outbound.supports_orphans = true;
        table.orphan_ms = Self::ORPHAN_MS;
        Self {
            table,
            claims: Vec::new(),
            start,
            outputs: Arc::default(),
            polls: Vec::new(),
            forwarder_awake: false,
        }
    }

    fn instant_at(&self, now: u64) -> Instant {
        self.start + Duration::from_millis(now)
    }

    /// What follows from anything is done at once: lines are delivered, polls are kept.
    fn run_effects(&mut self) {
        let effects = self.table.take_effects();
        for reply_queue in effects.reply_queues {
            reply_queue.deliver();
        }
        self.forwarder_awake |= effects.wake_forwarder;
        for read in effects.reads {
            match read.query.clone() {
                ReadQuery::Poll(tubes) => self.polls.push(PendingPoll { read, tubes }),
                ReadQuery::Holder(job, holder) => self.claims.push((read, job, holder)),
                _ => {}
            }
        }
        self.claims
            .retain(|(read, ..)| self.table.is_read_pending(read));
    }

    /// The job and the holder of each waiting claim.
    pub fn claims(&self) -> impl Iterator<Item = (JobId, SessionId)> + '_ {
        self.claims.iter().map(|(_, job, holder)| (*job, *holder))
    }

    /// Ends the wait of a claim: with `NOT_FOUND` if its holder exists, and otherwise by submitting it again.
    pub fn resolve_claim(&mut self, index: usize, holder_exists: bool, now: u64) {
        let (read, ..) = self.claims.remove(index);
        let now = self.instant_at(now);
        match holder_exists {
            true => self.table.complete_read(&read, SessionReply::NotFound, now),
            false => self.table.retry_claim(&read, now),
        }
        self.run_effects();
    }

    /// Whether nothing follows from what happened last: nobody has heard anything, no poll has
    /// turned up, and there is an origin.
    pub fn is_quiescent(&self) -> bool {
        self.polls.is_empty()
            && self.current_incarnation().is_some()
            && self.outputs.lock().is_empty()
    }

    /// What clients have heard since this was last asked.
    pub fn take_outputs(&mut self) -> Vec<(ConnectionId, ClientOutput)> {
        std::mem::take(&mut self.outputs.lock())
    }

    /// A run has been drawn and synced.
    pub fn begin_opening(&mut self, incarnation: IncarnationId) {
        self.table.begin_opening(incarnation);
        self.run_effects();
    }

    /// The origin that serves sessions.
    pub fn open_incarnation(&self) -> Option<IncarnationId> {
        match self.table.phase() {
            Phase::Open(incarnation) => Some(incarnation),
            _ => None,
        }
    }

    /// The origin that is or wants to be open.
    pub fn current_incarnation(&self) -> Option<IncarnationId> {
        match self.table.phase() {
            Phase::Open(incarnation) | Phase::Opening(incarnation) => Some(incarnation),
            Phase::Fenced => None,
        }
    }

    /// A new client.
    pub fn connect(&mut self) -> Option<ConnectionId> {
        let id = ConnectionId(self.table.last_connection_id + 1);
        let reply_queue = self.new_reply_queue(id);
        self.table.open_beanstalk_session(reply_queue).ok()
    }

    fn new_reply_queue(&self, connection: ConnectionId) -> Arc<ReplyQueue> {
        ReplyQueue::new(Arc::new(RecordingSink {
            connection,
            outputs: self.outputs.clone(),
        }))
    }

    /// A client says something.
    pub fn submit(&mut self, id: ConnectionId, request: SessionRequest, now: u64) {
        let now = self.instant_at(now);
        self.table.submit(id, &mut vec![request], now);
        self.run_effects();
    }

    /// A client shut its sending side, and its input is not used up.
    pub fn on_hang_up(&mut self, id: ConnectionId, now: u64) {
        let now = self.instant_at(now);
        self.table.on_hang_up(id, now);
        self.run_effects();
    }

    /// A client shut its sending side, and its input is used up.
    pub fn on_input_ended(&mut self, id: ConnectionId, now: u64) {
        let now = self.instant_at(now);
        self.table.on_input_ended(id, now);
        self.run_effects();
    }

    /// A client is gone.
    pub fn disconnect(&mut self, id: ConnectionId) {
        self.table.disconnect(id);
        self.run_effects();
    }

    /// What one entry of the log did.
    /// It is of that term, and `machine` has applied it last.
    pub fn on_entry_applied(&mut self, events: &[Event], term: u64, machine: &Machine, now: u64) {
        let now = self.instant_at(now);
        let entry = apply::AppliedEntry {
            term,
            machine,
            bodies: &NoBodies,
            now,
        };
        self.table.on_entry_applied(events, &entry);
        self.run_effects();
    }

    /// The leader of that term hears this origin: clients may be told of what was given up to `until`.
    pub fn extend_delivery_lease(
        &mut self,
        incarnation: IncarnationId,
        lease: (u64, Timestamp),
        now: u64,
    ) {
        let now = self.instant_at(now);
        let (term, expiry) = lease;
        self.table
            .extend_delivery_lease(incarnation, DeliveryLease { term, expiry }, now);
        self.run_effects();
    }

    /// In which term it was last told so, and until when.
    pub fn delivery_lease(&self) -> (u64, Timestamp) {
        let DeliveryLease { term, expiry } = self.table.delivery.lease();
        (term, expiry)
    }

    /// A snapshot replaced the state.
    pub fn on_snapshot_installed(&mut self, machine: &Machine) {
        self.table.on_snapshot_installed(machine);
        self.run_effects();
    }

    /// All sessions are given up.
    pub fn fence(&mut self) {
        self.table.fence(CloseReason::Fenced);
        self.run_effects();
    }

    /// Time has passed without anything happening.
    pub fn check_timeouts(&mut self, now: u64) {
        let now = self.instant_at(now);
        self.table.check_timeouts(now);
        self.run_effects();
    }

    /// The next batch to hand over, with its seq.
    pub fn send_next(&mut self) -> Option<(u64, Bytes)> {
        let batch = self
            .open_incarnation()
            .and_then(|incarnation| self.table.send_next(incarnation));
        self.forwarder_awake = batch.is_some();
        batch
    }

    /// Everything handed over and not applied, in order.
    pub fn inflight_batches(&self) -> Vec<(u64, Bytes)> {
        self.open_incarnation()
            .map(|incarnation| self.table.inflight_batches(incarnation))
            .unwrap_or_default()
    }

    /// Rises whenever the stream that is open is not to be trusted any more.
    pub fn stream_resets(&self) -> u64 {
        self.table.stream_resets()
    }

    /// Polls for which something is ready in `machine` go through the log, as wherever they turn
    /// up. The rest is kept.
    pub fn submit_ready_polls(&mut self, machine: &Machine, now: u64) {
        let Some(incarnation) = self.open_incarnation() else {
            self.polls.clear();
            return;
        };
        let now = self.instant_at(now);
        let mut remaining = Vec::new();
        while let Some(poll) = self.polls.pop() {
            let session = SessionId {
                incarnation,
                connection: poll.read.connection,
            };
            if !self.table.is_read_pending(&poll.read) {
                continue;
            }
            if machine.would_reserve(&poll.tubes) || machine.has_reservations(session) {
                self.table.submit_poll(&poll.read, now);
                self.run_effects();
            } else {
                remaining.push(poll);
            }
        }
        self.polls = remaining;
    }

    /// These polls have found nothing ready.
    pub fn time_out_polls(&mut self, polls: Vec<PendingPoll>, now: u64) {
        let now = self.instant_at(now);
        for poll in polls {
            self.table
                .complete_read(&poll.read, SessionReply::TimedOut, now);
        }
        self.run_effects();
    }

    /// Sessions that are open: whether each waits for nothing but the end of a wait; `None` if
    /// nothing of it is unanswered.
    pub fn sessions(&self) -> impl Iterator<Item = (ConnectionId, Option<bool>)> + '_ {
        let sessions = self.table.sessions.iter();
        sessions.map(|(id, session)| (*id, session.is_only_blocked()))
    }

    /// Whether that session is open.
    pub fn has_session(&self, id: ConnectionId) -> bool {
        self.table.sessions.contains_key(&id)
    }

    /// Batches that are not applied.
    pub fn unapplied_batches(&self) -> usize {
        self.table.outstanding().1
    }

    /// Sessions that use or watch `tube`.
    pub fn tube_ref_count(&self, tube: &TubeName) -> u64 {
        let (using, watching) = self.table.tube_ref_counts(tube);
        using + watching
    }

    /// Everything that decides what happens next; counters and metrics are not in it.
    pub fn fingerprint(&self, hash: &mut impl Hasher) {
        let table = &self.table;
        (
            self.open_incarnation(),
            self.current_incarnation(),
            self.forwarder_awake,
        )
            .hash(hash);
        (
            table.last_connection_id,
            table.drain_mode,
            table.shutting_down,
        )
            .hash(hash);
        let mut sessions: Vec<_> = table.sessions.values().collect();
        sessions.sort_unstable_by_key(|session| session.id);
        for session in sessions {
            session.fingerprint(&table.outbound.batches, self.start, hash);
        }
        table.outbound.batches.fingerprint(self.start, hash);
        table.outbound.tubes.fingerprint(hash);
        table.delivery.hash(hash);
        table.pending_closes.len().hash(hash);
        for poll in &self.polls {
            (poll.read.connection, poll.read.slot).hash(hash);
        }
    }

    /// Breaks a rule: batches are made anew when a stream opens.
    pub fn rebatch_on_resend(&mut self) {
        let Some(incarnation) = self.open_incarnation() else {
            return;
        };
        let Some((batch_id, items)) = self.table.outbound.batches.merge_inflight(incarnation)
        else {
            return;
        };
        for pending in items {
            if let PendingItem::Request { connection, slot } = pending
                && let Some(session) = self.table.sessions.get_mut(&connection)
            {
                session.move_to_batch(slot, batch_id);
            }
        }
    }

    /// Breaks a rule: nothing is held back behind a reserve that may be parked.
    pub fn ignore_blocking_batch(&mut self, now: u64) {
        let now = self.instant_at(now);
        let ids: Vec<ConnectionId> = self.table.sessions.keys().copied().collect();
        for id in ids {
            if let Some(session) = self.table.sessions.get_mut(&id) {
                session.clear_blocking_batch();
                self.table.drive(id, now, None);
            }
        }
        self.run_effects();
    }

    /// Breaks a rule: what a half-closed session submits again waits like anything else.
    pub fn forget_hang_up(&mut self) {
        for session in self.table.sessions.values_mut() {
            session.has_hung_up = false;
        }
    }

    /// Breaks a rule: a reference is believed to be set although its TubeRef is under way.
    pub fn assume_tube_refs_applied(&mut self) {
        self.table.outbound.tubes.assume_applied();
    }

    /// Breaks a rule: clients are served before the origin is opened.
    pub fn open_early(&mut self) {
        if let Some(incarnation) = self.current_incarnation() {
            self.table.on_incarnation_opened(incarnation);
            self.run_effects();
        }
    }
}

impl Clone for ModelSessionTable {
    fn clone(&self) -> Self {
        let old = &self.table;
        let mut copy = Self::new(self.start);
        copy.polls = self.polls.clone();
        copy.claims = self.claims.clone();
        copy.forwarder_awake = self.forwarder_awake;
        copy.outputs
            .lock()
            .extend(self.outputs.lock().iter().cloned());
        let sessions = old
            .sessions
            .iter()
            .map(|(id, session)| (*id, session.fork(copy.new_reply_queue(*id))))
            .collect();
        let pending_closes = old.fork_pending_closes(|id| copy.new_reply_queue(id));
        let new = &mut copy.table;
        new.phase = old.phase;
        new.sessions = sessions;
        new.last_connection_id = old.last_connection_id;
        new.outbound.batches = old.outbound.batches.clone();
        new.outbound.tubes = old.outbound.tubes.clone();
        new.outbound
            .budget
            .charge(old.outbound.batches.budget_bytes());
        new.counters = old.counters;
        new.metrics = old.metrics.clone();
        new.drain_mode = old.drain_mode;
        new.shutting_down = old.shutting_down;
        new.active_reads = old.active_reads.clone();
        new.dirty_sessions = old.dirty_sessions.clone();
        new.delivery = old.delivery.clone();
        new.pending_closes = pending_closes;
        new.stream_resets = old.stream_resets;
        new.forwarder_idle = old.forwarder_idle;
        copy
    }
}
