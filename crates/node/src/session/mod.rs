//! The sessions of this node and what they send: a state machine without I/O, tasks or a clock of
//! its own. Its inputs are calls, events of the log, and moments; its outputs are batches, answers
//! on their lines, and reads to be made.
//!
//! Everything is under one lock. The machine's lock may be held when it is taken, never the other
//! way round.

mod apply;
mod batches;
mod closing;
mod delivery_lease;
mod drain;
mod ending;
mod forwarder;
#[cfg(feature = "model")]
pub(crate) mod model;
mod outbound;
mod pipeline;
mod read;
#[cfg(test)]
pub(crate) mod tests;
mod timeouts;
mod tube_refs;

use std::{
    collections::{BTreeSet, VecDeque},
    sync::Arc,
    time::{Duration, Instant},
};

use bytes::Bytes;
pub(crate) use pipeline::SessionKind;
use pipeline::{DriveContext, DriveOutcome, SessionState};
use rustc_hash::FxHashMap;
use trellis_queue::Machine;
use trellis_types::{ConnectionId, IncarnationId, SessionId, TubeName, limits};

pub(crate) use apply::AppliedEntry;
pub(crate) use delivery_lease::DeliveryLease;
pub(crate) use forwarder::run_forwarder;
pub(crate) use outbound::Outbound;
pub(crate) use read::{PendingRead, ReadQuery};

use crate::{
    Budget, CloseReason, Counters, NodeMetrics, ReplyQueue, SessionReply, SessionRequest,
    drain_policy::ClientDrain, request::RequestStats,
};
use closing::PendingCloses;
use delivery_lease::DeliveryState;
use pipeline::RequestState;
use tube_refs::TubeRefKind;

/// Where this node stands with the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Phase {
    /// No origin: a new run is being drawn.
    Fenced,
    /// The origin waits for its OpenOrigin.
    Opening(IncarnationId),
    /// Sessions are served.
    Open(IncarnationId),
}

/// Why there is no session to be had.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum OpenSessionError {
    /// This node's bound of connections is reached.
    #[error("this node has reached its connection limit")]
    TooManySessions,
    /// This node does not serve clients now.
    #[error("this node is not serving clients")]
    NotServing,
}

/// One node's side of the protocol between sessions and leader.
pub(crate) struct SessionTable {
    phase: Phase,
    sessions: FxHashMap<ConnectionId, SessionState>,
    last_connection_id: u64,
    pub(crate) outbound: Outbound,
    pub(crate) counters: Counters,
    pub(crate) metrics: NodeMetrics,
    /// The queues of pulls whose session ended before it received its leases, until they are reported as incidents
    /// (docs/adr/0015).
    pub(crate) undelivered_leases: BTreeSet<TubeName>,
    /// Puts are not taken any more (SIGUSR1).
    pub(crate) drain_mode: bool,
    /// Nor by any other node, for want of room.
    pub(crate) puts_refused: bool,
    /// Sessions end as soon as nothing of theirs is under way.
    shutting_down: bool,
    /// Set once the node drains.
    drain: Option<ClientDrain>,
    /// The drain has reached the point where new clients are refused.
    pub(crate) refuses_clients: bool,
    /// How long the reservations of a session that this node ends are orphaned.
    pub(crate) orphan_ms: u64,
    commit_timeout: Duration,
    connections_max: usize,
    /// Sessions without a connection of beanstalkd's protocol.
    api_sessions: usize,
    /// Parts of clients of other groups' nodes.
    remote_sessions: usize,
    active_reads: VecDeque<(Instant, ConnectionId, u64)>,
    /// When anything but a kick was applied last, of whatever node.
    last_other_work: Option<Instant>,
    /// Connections whose kick rests between two portions, and until when.
    throttled_kicks: Vec<(Instant, ConnectionId)>,
    dirty_sessions: Vec<ConnectionId>,
    delivery: DeliveryState,
    pending_closes: PendingCloses,
    /// Rises whenever the stream that is open is not to be trusted any more.
    stream_resets: u64,
    /// The forwarder sleeps and is to be woken when there is a batch.
    forwarder_idle: bool,
    effects: Effects,
}

/// What is to be done outside the lock.
#[derive(Default)]
pub(crate) struct Effects {
    /// To be delivered.
    pub(crate) reply_queues: Vec<Arc<ReplyQueue>>,
    /// To be read.
    pub(crate) reads: Vec<PendingRead>,
    /// The forwarder has something to do.
    pub(crate) wake_forwarder: bool,
    /// The phase is another one.
    pub(crate) new_phase: Option<Phase>,
    /// A kick rests: [`Origin::rested`] is to be called when it has rested enough.
    pub(crate) kick_throttled: bool,
}

impl Effects {
    pub(crate) fn is_empty(&self) -> bool {
        self.reply_queues.is_empty()
            && self.reads.is_empty()
            && !(self.wake_forwarder || self.kick_throttled)
            && self.new_phase.is_none()
    }

    /// What comes on top, later.
    pub(crate) fn merge(&mut self, later: Self) {
        self.reply_queues.extend(later.reply_queues);
        self.reads.extend(later.reads);
        self.wake_forwarder |= later.wake_forwarder;
        self.kick_throttled |= later.kick_throttled;
        self.new_phase = later.new_phase.or(self.new_phase);
    }
}

impl SessionTable {
    pub(crate) fn new(
        budget: Arc<Budget>,
        commit_timeout: Duration,
        connections_max: usize,
    ) -> Self {
        Self {
            phase: Phase::Fenced,
            sessions: FxHashMap::default(),
            last_connection_id: 0,
            outbound: Outbound::new(budget),
            counters: Counters::default(),
            metrics: NodeMetrics::default(),
            undelivered_leases: BTreeSet::new(),
            drain_mode: false,
            puts_refused: false,
            shutting_down: false,
            drain: None,
            refuses_clients: false,
            orphan_ms: 0,
            commit_timeout,
            connections_max,
            api_sessions: 0,
            remote_sessions: 0,
            active_reads: VecDeque::new(),
            last_other_work: None,
            throttled_kicks: Vec::new(),
            dirty_sessions: Vec::new(),
            delivery: DeliveryState::default(),
            pending_closes: PendingCloses::default(),
            stream_resets: 0,
            forwarder_idle: false,
            effects: Effects::default(),
        }
    }

    pub(crate) fn phase(&self) -> Phase {
        self.phase
    }

    pub(crate) fn stream_resets(&self) -> u64 {
        self.stream_resets
    }

    pub(crate) fn take_effects(&mut self) -> Effects {
        std::mem::take(&mut self.effects)
    }

    /// A run has been drawn and synced: it wants to be opened.
    pub(crate) fn begin_opening(&mut self, incarnation: IncarnationId) {
        self.set_phase(Phase::Opening(incarnation));
        self.outbound.reset();
        self.delivery.reset();
    }

    /// This node applied its own OpenOrigin.
    pub(crate) fn on_incarnation_opened(&mut self, incarnation: IncarnationId) {
        if self.phase == Phase::Opening(incarnation) {
            self.set_phase(Phase::Open(incarnation));
        }
    }

    /// A snapshot replaced the state of this node.
    pub(crate) fn on_snapshot_installed(&mut self, machine: &Machine) {
        self.delivery.sync_with_machine(machine);
        match self.phase {
            Phase::Fenced => {}
            // The snapshot may have swallowed the opening of this origin.
            Phase::Opening(incarnation) => {
                if machine
                    .incarnation(incarnation.node)
                    .and_then(|view| view.open)
                    == Some(incarnation)
                {
                    self.on_incarnation_opened(incarnation);
                }
            }
            // What became of the commands that it swallowed is unknowable.
            Phase::Open(_) => self.fence(CloseReason::Fenced),
        }
    }

    /// Gives every session up. What is in flight may still take effect; nobody is told.
    pub(crate) fn fence(&mut self, reason: CloseReason) {
        if self.phase == Phase::Fenced {
            return;
        }
        self.set_phase(Phase::Fenced);
        for (_, session) in self.sessions.drain() {
            session.reply_queue.set_full(false);
            if session.reply_queue.push_close(reason) {
                self.effects.reply_queues.push(session.reply_queue);
            }
        }
        self.api_sessions = 0;
        self.remote_sessions = 0;
        self.counters.connections = 0;
        self.counters.producers = 0;
        self.counters.workers = 0;
        self.outbound.reset();
        self.active_reads.clear();
        self.dirty_sessions.clear();
        self.clear_pending_closes();
        self.stream_resets += 1;
    }

    fn set_phase(&mut self, phase: Phase) {
        self.phase = phase;
        self.effects.new_phase = Some(phase);
        self.effects.wake_forwarder = true;
    }

    /// Whether a new session of this kind is refused. Other groups move to another node without a load balancer.
    fn refuses_new(&self, kind: SessionKind) -> bool {
        let is_draining = match kind {
            SessionKind::Beanstalk | SessionKind::Routed => self.refuses_clients,
            SessionKind::Remote => self.drain.is_some(),
            SessionKind::Api => false,
        };
        is_draining || self.shutting_down || !matches!(self.phase, Phase::Open(_))
    }

    /// Whether this node has the origin of a session, and whether it has the session.
    pub(crate) fn has_session(&self, session: SessionId) -> (bool, bool) {
        let has_incarnation = matches!(self.phase, Phase::Open(current) | Phase::Opening(current) if current == session.incarnation);
        (
            has_incarnation,
            has_incarnation && self.sessions.contains_key(&session.connection),
        )
    }

    /// A new client.
    ///
    /// # Errors
    ///
    /// [`Refused`]: the node does not serve, or has as many clients as it may have.
    pub(crate) fn open_beanstalk_session(
        &mut self,
        reply_queue: Arc<ReplyQueue>,
    ) -> Result<ConnectionId, OpenSessionError> {
        if self.refuses_new(SessionKind::Beanstalk) {
            return Err(OpenSessionError::NotServing);
        }
        if self.sessions.len() - self.api_sessions - self.remote_sessions >= self.connections_max {
            return Err(OpenSessionError::TooManySessions);
        }
        self.last_connection_id += 1;
        let id = ConnectionId(self.last_connection_id);
        let session = SessionState::new(id, reply_queue);
        self.outbound.tubes.add(&session.used, TubeRefKind::Use);
        for tube in &session.watched {
            self.outbound.tubes.add(tube, TubeRefKind::Watch);
        }
        self.sessions.insert(id, session);
        self.counters.connections += 1;
        self.counters.connections_total += 1;
        Ok(id)
    }

    /// Somebody who has no connection of beanstalkd's protocol, and so neither a used tube nor a watch
    /// list.
    ///
    /// # Errors
    ///
    /// As [`Self::connect`], with a bound of their own.
    pub(crate) fn open_api_session(
        &mut self,
        reply_queue: Arc<ReplyQueue>,
    ) -> Result<ConnectionId, OpenSessionError> {
        self.open_session(SessionKind::Api, reply_queue)
    }

    /// Who keeps its tubes itself, if it has any.
    ///
    /// # Errors
    ///
    /// As [`Self::connect`], each kind with a bound of its own.
    pub(crate) fn open_session(
        &mut self,
        kind: SessionKind,
        reply_queue: Arc<ReplyQueue>,
    ) -> Result<ConnectionId, OpenSessionError> {
        if self.refuses_new(kind) {
            return Err(OpenSessionError::NotServing);
        }
        let clients = self.sessions.len() - self.api_sessions - self.remote_sessions;
        let (count, limit) = match kind {
            SessionKind::Beanstalk | SessionKind::Routed => (clients, self.connections_max),
            SessionKind::Remote => (self.remote_sessions, limits::REMOTE_SESSIONS_MAX),
            SessionKind::Api => (self.api_sessions, limits::API_SESSIONS_MAX),
        };
        if count >= limit {
            return Err(OpenSessionError::TooManySessions);
        }
        self.last_connection_id += 1;
        let id = ConnectionId(self.last_connection_id);
        let mut session = SessionState::new(id, reply_queue);
        session.kind = kind;
        self.sessions.insert(id, session);
        self.api_sessions += usize::from(kind == SessionKind::Api);
        self.remote_sessions += usize::from(kind == SessionKind::Remote);
        if kind.is_client_connection() {
            self.counters.connections += 1;
            self.counters.connections_total += 1;
        }
        Ok(id)
    }

    /// Counts what a client did that is in touch with several groups.
    pub(crate) fn record_stats(
        &mut self,
        id: ConnectionId,
        stats: impl IntoIterator<Item = RequestStats>,
    ) {
        if let Some(session) = self.sessions.get_mut(&id) {
            for stats in stats {
                session.record_stats(stats, &mut self.counters);
            }
        }
    }

    /// Ends the wait of a session that goes on.
    pub(crate) fn cancel_wait(&mut self, id: ConnectionId, now: Instant) {
        if let Some(session) = self.sessions.get_mut(&id) {
            session.cancel_wait(&mut self.outbound);
            session.zero_reserve_timeouts();
            self.drive(id, now, None);
        }
    }

    /// Commands of one connection, in order. Those of a session that is over are dropped.
    pub(crate) fn submit(
        &mut self,
        id: ConnectionId,
        requests: &mut Vec<SessionRequest>,
        now: Instant,
    ) {
        match self.sessions.get_mut(&id) {
            // The input of a half-closed client is used up; one that is to leave is not heard.
            Some(session) if !session.input_ended && !session.closing => {
                for request in requests.drain(..) {
                    session.push(request);
                }
                self.drive(id, now, None);
            }
            _ => requests.clear(),
        }
    }

    /// The client shut its sending side, which was noticed before its input was read to the end:
    /// nothing of it waits for a job any more.
    pub(crate) fn on_hang_up(&mut self, id: ConnectionId, now: Instant) {
        if let Some(session) = self.sessions.get_mut(&id)
            && !session.has_hung_up
        {
            session.on_hang_up(&mut self.outbound);
            self.drive(id, now, None);
        }
    }

    /// The client shut its sending side and its input is used up.
    pub(crate) fn on_input_ended(&mut self, id: ConnectionId, now: Instant) {
        if let Some(session) = self.sessions.get_mut(&id)
            && !session.input_ended
        {
            session.input_ended = true;
            if !session.has_hung_up {
                session.on_hang_up(&mut self.outbound);
            }
            self.drive(id, now, None);
        }
    }

    /// Lets a connection do what it can do now, and puts what it is told on its line.
    fn drive(&mut self, id: ConnectionId, now: Instant, timeout_cutoff: Option<Instant>) {
        let Some(session) = self.sessions.get_mut(&id) else {
            return;
        };
        session.dirty = false;
        // A router applies the rules of a drain itself.
        if self.drain.is_some() && session.kind != SessionKind::Routed {
            session.quiet_since = Some(now);
        }
        let first_new_read = self.effects.reads.len();
        let outcome = session.drive(&mut DriveContext {
            outbound: &mut self.outbound,
            counters: &mut self.counters,
            reads: &mut self.effects.reads,
            drain_mode: self.drain_mode,
            puts_refused: self.puts_refused,
            now,
            timeout_cutoff,
        });
        for read in &self.effects.reads[first_new_read..] {
            self.active_reads
                .push_back((read.waiting_since, read.connection, read.slot));
        }
        if session.enqueue_replies() {
            self.effects.reply_queues.push(session.reply_queue.clone());
        }
        session.reply_queue.set_full(
            session.slots.len() >= limits::CONNECTION_PIPELINE_MAX
                || session.queued_bytes() >= limits::CONNECTION_READ_AHEAD_BYTES,
        );
        match outcome {
            _ if session.closing && session.can_close() => {
                self.close(id, Some(CloseReason::Drained))
            }
            DriveOutcome::Close(CloseReason::Quit) => self.quit(id, now),
            DriveOutcome::Close(reason) => self.close(id, Some(reason)),
            DriveOutcome::Continue => {}
        }
        self.wake_forwarder_if_ready();
    }

    /// The leader hears this origin: its clients may be told of more.
    pub(crate) fn extend_delivery_lease(
        &mut self,
        incarnation: IncarnationId,
        lease: DeliveryLease,
        now: Instant,
    ) {
        let is_current = matches!(self.phase, Phase::Open(current) | Phase::Opening(current) if current == incarnation);
        if !is_current || !self.delivery.extend(lease) {
            return;
        }
        for id in std::mem::take(&mut self.delivery.withholding_sessions) {
            let Some(session) = self.sessions.get_mut(&id) else {
                continue;
            };
            if session.release_withheld(&self.delivery) {
                self.delivery.withholding_sessions.push(id);
            }
            self.drive(id, now, None);
        }
    }

    /// Whether a session may be waiting for a reply. A node with many sessions is assumed to have one, because this is
    /// checked for every log entry.
    pub(crate) fn may_have_waiting_client(&self) -> bool {
        const SESSIONS_SCANNED_MAX: usize = 64;
        !self.outbound.batches.inflight.is_empty()
            || self.sessions.len() > SESSIONS_SCANNED_MAX
            || self
                .sessions
                .values()
                .any(|session| !session.slots.is_empty())
    }

    fn wake_forwarder_if_ready(&mut self) {
        if self.forwarder_idle
            && !self.outbound.batches.unsent.is_empty()
            && !self.outbound.batches.must_wait_for_inflight()
        {
            self.forwarder_idle = false;
            self.effects.wake_forwarder = true;
        }
    }

    /// The next batch to hand over, with its seq; from now on both are fixed. `None` while nothing
    /// waits, or as many as may be are in flight; then the forwarder is woken later.
    pub(crate) fn send_next(&mut self, incarnation: IncarnationId) -> Option<(u64, Bytes)> {
        let batch = match self.phase {
            Phase::Open(current) if current == incarnation => {
                self.outbound.batches.send_next(incarnation)
            }
            _ => None,
        };
        self.forwarder_idle = batch.is_none();
        batch.map(|batch| (batch.seq, batch.bytes.clone()))
    }

    /// Everything handed over and not applied, in order: how a new stream starts.
    pub(crate) fn inflight_batches(&self, incarnation: IncarnationId) -> Vec<(u64, Bytes)> {
        match self.phase {
            Phase::Open(current) if current == incarnation => self
                .outbound
                .batches
                .inflight
                .iter()
                .map(|batch| (batch.seq, batch.bytes.clone()))
                .collect(),
            _ => Vec::new(),
        }
    }

    /// A read is made.
    pub(crate) fn complete_read(&mut self, read: &PendingRead, reply: SessionReply, now: Instant) {
        if let Some(session) = self.sessions.get_mut(&read.connection)
            && let Some(index) = session.slot_index(read.slot)
            && matches!(session.slots[index].state, RequestState::Reading)
        {
            session.slots[index].state = RequestState::Done(reply);
            self.remove_active_read(read);
            self.drive(read.connection, now, None);
        }
    }

    /// Something is ready for a poll, so it goes through the log.
    pub(crate) fn submit_poll(&mut self, read: &PendingRead, now: Instant) {
        if let Some(session) = self.sessions.get_mut(&read.connection)
            && let Some(index) = session.slot_index(read.slot)
            && matches!(session.slots[index].state, RequestState::Reading)
        {
            session.submit_poll(index, now, &mut self.outbound);
            self.remove_active_read(read);
            self.drive(read.connection, now, None);
        }
    }

    /// Submits a claim again, because the job has lost the holder that it was waiting for.
    pub(crate) fn retry_claim(&mut self, read: &PendingRead, now: Instant) {
        if self.is_read_pending(read)
            && let Some(session) = self.sessions.get_mut(&read.connection)
        {
            session.retry_claim(0, &mut self.outbound);
            self.remove_active_read(read);
            self.drive(read.connection, now, None);
        }
    }

    /// Whether somebody still waits for a read.
    pub(crate) fn is_read_pending(&self, read: &PendingRead) -> bool {
        self.sessions.get(&read.connection).is_some_and(|session| {
            session
                .slot_index(read.slot)
                .is_some_and(|index| matches!(session.slots[index].state, RequestState::Reading))
        })
    }

    fn remove_active_read(&mut self, read: &PendingRead) {
        if let Some(index) = self
            .active_reads
            .iter()
            .position(|(_, connection, slot)| (*connection, *slot) == (read.connection, read.slot))
        {
            self.active_reads.remove(index);
        }
    }

    /// Sessions of this kind.
    pub(crate) fn sessions_of_kind(&self, kind: SessionKind) -> Vec<ConnectionId> {
        let sessions = self.sessions.values();
        let matching = sessions.filter(|session| session.kind == kind);
        matching.map(|session| session.id).collect()
    }

    /// Sessions, and batches that are not applied.
    pub(crate) fn outstanding(&self) -> (usize, usize) {
        let batches = &self.outbound.batches;
        (
            self.sessions.len(),
            batches.unsent.len() + batches.inflight.len(),
        )
    }

    /// Kicks that have rested enough go on. When the next one will have.
    pub(crate) fn resume_throttled_kicks(&mut self, now: Instant) -> Option<Instant> {
        let due: Vec<_> = self
            .throttled_kicks
            .extract_if(.., |(resume_at, _)| *resume_at <= now)
            .collect();
        for (_, id) in due {
            self.drive(id, now, None);
        }
        self.throttled_kicks
            .iter()
            .map(|(resume_at, _)| *resume_at)
            .min()
    }

    /// Whether anything may come to be overdue.
    pub(crate) fn has_pending_work(&self) -> bool {
        self.outstanding().1 > 0 || !self.active_reads.is_empty()
    }

    /// Connections of this node that use and that watch `tube`.
    pub(crate) fn tube_ref_counts(&self, tube: &trellis_types::TubeName) -> (u64, u64) {
        self.outbound.tubes.counts(tube)
    }
}
