//! Exposes the session table to the model checker, which clones it, hashes it and drives it step by
//! step.
//!
//! Methods described as *mutations* break a rule of the design on purpose, to prove that the model
//! checker detects the violation.

mod output;

use std::{
    hash::{Hash, Hasher},
    sync::Arc,
    time::{Duration, Instant},
};

use bytes::Bytes;
use parking_lot::Mutex;
use trellis_consensus::{BodyStore, PinnedBody};
use trellis_limits::Budget;
use trellis_queue::{Event, Machine};
use trellis_types::{ConnectionId, IncarnationId, JobId, SessionId, Timestamp, TubeName};

pub use self::output::ClientOutput;
use self::output::RecordingSink;
pub(crate) use self::output::summarize_reply;
use super::{
    DeliveryLease, PendingRead, Phase, ReadQuery, SessionKind, SessionTable, apply,
    batches::PendingItem,
};
use crate::{CloseReason, SessionReply, SessionRequest, reply_queue::ReplyQueue};

const COMMIT_TIMEOUT: Duration = Duration::from_secs(5);

/// A zero-timeout reserve that is waiting for a read.
#[derive(Clone, Debug)]
pub struct PendingPoll {
    read: PendingRead,
    /// The tubes that the client watches.
    pub tubes: Vec<TubeName>,
}

impl PendingPoll {
    /// Returns the session and slot number, which identify the poll within its incarnation.
    pub fn key(&self) -> (ConnectionId, u64) {
        (self.read.connection, self.read.slot)
    }
}

/// The production session table, wrapped so that the model checker can clone and hash it.
///
/// The only reads that it supports are polls and checks of a job's holder. Every `now` parameter is
/// in milliseconds since a start time that all simulated nodes share.
pub struct ModelSessionTable {
    table: SessionTable,
    start: Instant,
    outputs: Arc<Mutex<Vec<(ConnectionId, ClientOutput)>>>,
    /// The polls that the table has started and the caller has not taken yet.
    pub polls: Vec<PendingPoll>,
    /// The claims that are waiting to learn whether their job's holder still exists.
    claims: Vec<(PendingRead, JobId, SessionId)>,
    /// Whether the forwarder has been woken, and has not yet run out of batches to send.
    pub forwarder_awake: bool,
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

impl ModelSessionTable {
    /// How long reservations are orphaned, in milliseconds.
    pub const ORPHAN_MS: u64 = 10_000;

    /// Creates a table without an incarnation. `start` is the instant at which `now` is zero.
    pub fn new(start: Instant) -> Self {
        let mut table = SessionTable::new(Budget::new(1024), COMMIT_TIMEOUT, 100);
        table.orphan_periods.interrupted_ms = Self::ORPHAN_MS;
        table.orphan_periods.doubtful_ms = Self::ORPHAN_MS;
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

    /// Executes the table's effects: delivers replies, and stores reads for the caller to complete.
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

    /// Ends the wait of a claim: with `NOT_FOUND` if its holder exists, and otherwise by submitting
    /// it again.
    pub fn resolve_claim(&mut self, index: usize, holder_exists: bool, now: u64) {
        let (read, ..) = self.claims.remove(index);
        let now = self.instant_at(now);
        if holder_exists {
            self.table.complete_read(&read, SessionReply::NotFound, now)
        } else {
            self.table.retry_claim(&read, now)
        }
        self.run_effects();
    }

    /// Returns whether the node has an incarnation, and no poll or client output is waiting to be
    /// taken.
    pub fn is_quiescent(&self) -> bool {
        self.polls.is_empty()
            && self.current_incarnation().is_some()
            && self.outputs.lock().is_empty()
    }

    /// Returns what clients have received since the last call.
    pub fn take_outputs(&mut self) -> Vec<(ConnectionId, ClientOutput)> {
        std::mem::take(&mut self.outputs.lock())
    }

    /// Starts a new incarnation, which must then be opened through the log.
    pub fn begin_opening(&mut self, incarnation: IncarnationId) {
        self.table.begin_opening(incarnation);
        self.run_effects();
    }

    /// Returns the incarnation if it is open.
    pub fn open_incarnation(&self) -> Option<IncarnationId> {
        match self.table.phase() {
            Phase::Open(incarnation) => Some(incarnation),
            _ => None,
        }
    }

    /// Returns the incarnation, whether it is open or still opening.
    pub fn current_incarnation(&self) -> Option<IncarnationId> {
        match self.table.phase() {
            Phase::Open(incarnation) | Phase::Opening(incarnation) => Some(incarnation),
            Phase::Fenced => None,
        }
    }

    /// Opens a beanstalkd session, or returns `None` if the table refuses it.
    pub fn connect(&mut self) -> Option<ConnectionId> {
        let id = ConnectionId(self.table.last_connection_id + 1);
        let reply_queue = self.new_reply_queue(id);
        self.table
            .open_session(SessionKind::Beanstalk, reply_queue)
            .ok()
    }

    fn new_reply_queue(&self, connection: ConnectionId) -> Arc<ReplyQueue> {
        ReplyQueue::new(Arc::new(RecordingSink {
            connection,
            outputs: self.outputs.clone(),
        }))
    }

    /// Submits one request from a client.
    pub fn submit(&mut self, id: ConnectionId, request: SessionRequest, now: u64) {
        let now = self.instant_at(now);
        self.table.submit(id, &mut vec![request], now);
        self.run_effects();
    }

    /// Reports that a client has half-closed, although some of its input is still unread.
    pub fn on_hang_up(&mut self, id: ConnectionId, now: u64) {
        let now = self.instant_at(now);
        self.table.on_hang_up(id, now);
        self.run_effects();
    }

    /// Reports that a client has half-closed and that all its input has been read.
    pub fn on_input_ended(&mut self, id: ConnectionId, now: u64) {
        let now = self.instant_at(now);
        self.table.on_input_ended(id, now);
        self.run_effects();
    }

    /// Reports that a client has disconnected.
    pub fn disconnect(&mut self, id: ConnectionId) {
        self.table.disconnect(id);
        self.run_effects();
    }

    /// Processes the events of the entry that `machine` has just applied. `term` is the entry's
    /// term.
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

    /// Passes on a delivery lease, given as its term and expiry.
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

    /// Returns the term and expiry of the current delivery lease.
    pub fn delivery_lease(&self) -> (u64, Timestamp) {
        let DeliveryLease { term, expiry } = self.table.delivery.lease();
        (term, expiry)
    }

    /// Reports that a snapshot has replaced the state machine.
    pub fn on_snapshot_installed(&mut self, machine: &Machine) {
        self.table.on_snapshot_installed(machine);
        self.run_effects();
    }

    /// Closes all sessions and gives up the incarnation.
    pub fn fence(&mut self) {
        self.table.fence(CloseReason::Fenced);
        self.run_effects();
    }

    /// Fails the requests that have exceeded the commit timeout at `now`.
    pub fn check_timeouts(&mut self, now: u64) {
        let now = self.instant_at(now);
        self.table.check_timeouts(now);
        self.run_effects();
    }

    /// Returns whether the table keeps an idle tube reference or has deferred a close.
    pub fn has_deferred_cleanup(&self) -> bool {
        self.table.outbound.tubes.has_kept() || self.table.outbound.batches.has_deferred()
    }

    /// Submits the deferred cleanup, as its timeout would.
    pub fn submit_cleanup(&mut self) {
        self.table.submit_all_cleanup();
        self.run_effects();
    }

    /// Returns the next batch to send, with its sequence number.
    pub fn send_next(&mut self) -> Option<(u64, Bytes)> {
        let batch = self
            .open_incarnation()
            .and_then(|incarnation| self.table.send_next(incarnation));
        self.forwarder_awake = batch.is_some();
        batch
    }

    /// Returns the sent and unapplied batches, in order.
    pub fn inflight_batches(&self) -> Vec<(u64, Bytes)> {
        self.open_incarnation()
            .map(|incarnation| self.table.inflight_batches(incarnation))
            .unwrap_or_default()
    }

    /// Returns a counter that increases whenever the forward stream must be reopened.
    pub fn stream_resets(&self) -> u64 {
        self.table.stream_resets()
    }

    /// Submits each poll through the log if `machine` has a job ready for it or its session has
    /// reservations, as a real node does. The other polls stay pending.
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
                self.table.submit_after_read(&poll.read, now);
                self.run_effects();
            } else {
                remaining.push(poll);
            }
        }
        self.polls = remaining;
    }

    /// Replies `TIMED_OUT` to these polls.
    pub fn time_out_polls(&mut self, polls: Vec<PendingPoll>, now: u64) {
        let now = self.instant_at(now);
        for poll in polls {
            self.table
                .complete_read(&poll.read, SessionReply::TimedOut, now);
        }
        self.run_effects();
    }

    /// Lists the open sessions, each with whether it is waiting only for a blocked reserve. The
    /// flag is `None` if the session has no unanswered request.
    pub fn sessions(&self) -> impl Iterator<Item = (ConnectionId, Option<bool>)> + '_ {
        let sessions = self.table.sessions.iter();
        sessions.map(|(id, session)| (*id, session.is_only_blocked()))
    }

    /// Returns whether the session is open.
    pub fn has_session(&self, id: ConnectionId) -> bool {
        self.table.sessions.contains_key(&id)
    }

    /// Returns the number of unapplied batches, sent or not.
    pub fn unapplied_batches(&self) -> usize {
        self.table.outstanding().1
    }

    /// Returns the number of sessions that use `tube` plus the number that watch it.
    pub fn tube_ref_count(&self, tube: &TubeName) -> u64 {
        let (using, watching) = self.table.tube_ref_counts(tube);
        using + watching
    }

    /// Hashes the state that determines the table's behavior in the model. Counters and metrics are
    /// excluded.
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

    /// Mutation: merges the batches in flight into one before they are resent, which changes their
    /// bytes.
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

    /// Mutation: lets sessions use later batches while a reserve may be blocked.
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

    /// Mutation: lets the resubmitted reserves of a half-closed session block.
    pub fn forget_hang_up(&mut self) {
        for session in self.table.sessions.values_mut() {
            session.has_hung_up = false;
        }
    }

    /// Mutation: treats tube references as set although their commands are not applied yet.
    pub fn assume_tube_refs_applied(&mut self) {
        self.table.outbound.tubes.assume_applied();
    }

    /// Mutation: serves clients before the incarnation is open.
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
        let mut outbound = copy.table.outbound;
        outbound.batches = old.outbound.batches.clone();
        outbound.tubes = old.outbound.tubes.clone();
        // A struct literal, so that a new field of the table does not compile until it is copied
        // here.
        copy.table = SessionTable {
            phase: old.phase,
            sessions,
            last_connection_id: old.last_connection_id,
            outbound,
            held_jobs: super::held_jobs::HeldJobs::default(),
            unsent_jobs: super::unsent_jobs::UnsentJobs::default(),
            counters: old.counters,
            metrics: old.metrics.clone(),
            failed_pulls: old.failed_pulls.clone(),
            undelivered_message_queues: old.undelivered_message_queues.clone(),
            drain_mode: old.drain_mode,
            is_outranked: old.is_outranked,
            puts_refused: old.puts_refused,
            holds: old.holds.clone(),
            shutting_down: old.shutting_down,
            drain: old.drain,
            dismissal: old.dismissal,
            dismisses_unrouted: old.dismisses_unrouted,
            refuses_clients: old.refuses_clients,
            orphan_periods: old.orphan_periods,
            commit_timeout: old.commit_timeout,
            connections_max: old.connections_max,
            api_sessions: old.api_sessions,
            remote_sessions: old.remote_sessions,
            active_reads: old.active_reads.clone(),
            last_other_work: old.last_other_work,
            throttled_kicks: old.throttled_kicks.clone(),
            dirty_sessions: old.dirty_sessions.clone(),
            delivery: old.delivery.clone(),
            pending_closes,
            stream_resets: old.stream_resets,
            forwarder_idle: old.forwarder_idle,
            effects: copy.table.effects,
        };
        copy
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_clone_keeps_the_state_that_throttles_kicks() {
        let start = trellis_consensus::time::now();
        let mut model = ModelSessionTable::new(start);
        model.table.last_other_work = Some(start);
        model.table.throttled_kicks.push((start, ConnectionId(1)));
        let copy = model.clone();
        assert_eq!(copy.table.last_other_work, model.table.last_other_work);
        assert_eq!(copy.table.throttled_kicks, model.table.throttled_kicks);
    }
}
