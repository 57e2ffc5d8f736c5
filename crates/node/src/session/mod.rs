//! Client sessions, and exactly-once submission of their commands.
//!
//! When a leader fails, a node cannot tell whether the commands that it sent were committed. Resending them could
//! duplicate a `put`, and not resending them could lose one. Trellis resends them and removes the duplicates in the
//! state machine:
//!
//! 1. [`SessionTable`] collects the commands of all local sessions into batches. A batch gets the next sequence number
//!    of the node's *incarnation* when it is first sent. An incarnation lasts until the node restarts or fences itself.
//! 2. The forwarder streams the batches to the leader. When a stream fails, the next one starts by resending every
//!    unapplied batch.
//! 3. The state machine stores each incarnation's last applied sequence number. It skips a batch that it has already
//!    applied, and rejects one that would leave a gap or whose incarnation is not open.
//! 4. The node builds its replies when it applies the batch itself. They never pass through the leader, so a change of
//!    leader loses none.
//!
//! A command that is not applied within `commit_timeout` fails. If it is still unsent, it is withdrawn and has no
//! effect. Otherwise its outcome is unknown, and its session is closed. If the node loses contact with the cluster, or
//! a snapshot hides the entries that carry its replies, it *fences* itself: it closes all sessions, discards its
//! batches and opens a new incarnation.
//!
//! Invariants:
//! - Once a batch is sent, its sequence number and bytes never change. Only unsent commands can be withdrawn.
//! - A session receives its replies in request order.
//! - While a reserve may block, its session submits no request in a later batch. The state machine skips the commands
//!   after a blocked reserve, and a later batch could overtake them.
//!
//! Apart from the forwarder task, this module does no I/O and reads no clock. One mutex protects the table, and the
//! caller executes the accumulated [`Effects`] after unlocking it. Lock order: state machine, then session table. See
//! design 5 to 7 and 9.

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

/// The state of this node's current incarnation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Phase {
    /// The node has no incarnation. It must sync a new epoch to disk before it can open one.
    Fenced,
    /// The node is waiting to apply the `OpenIncarnation` command for this incarnation.
    Opening(IncarnationId),
    /// The incarnation is open, so the node can serve clients.
    Open(IncarnationId),
}

/// Why a session could not be opened.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum OpenSessionError {
    /// The node has reached its limit for this kind of session.
    #[error("this node has reached its connection limit")]
    TooManySessions,
    /// The node has no open incarnation, is draining or is shutting down.
    #[error("this node is not serving clients")]
    NotServing,
}

/// The sessions of this node, and their unapplied commands.
pub(crate) struct SessionTable {
    phase: Phase,
    sessions: FxHashMap<ConnectionId, SessionState>,
    last_connection_id: u64,
    pub(crate) outbound: Outbound,
    pub(crate) counters: Counters,
    pub(crate) metrics: NodeMetrics,
    /// The queues in which a pull leased messages that its client never received, because the session ended first. They
    /// stay here until they are reported as incidents (ADR 0015).
    pub(crate) undelivered_leases: BTreeSet<TubeName>,
    /// beanstalkd's drain mode (SIGUSR1), in which puts get `DRAINING`. It is independent of `drain`.
    pub(crate) drain_mode: bool,
    /// A copy of the replicated flag that makes all nodes refuse puts while disk space is low.
    pub(crate) puts_refused: bool,
    /// No new sessions are accepted, and each existing one closes once its submitted commands are answered.
    shutting_down: bool,
    /// Set once the node starts to disconnect its clients gradually.
    drain: Option<ClientDrain>,
    /// The drain has reached the stage at which new beanstalkd connections and new pulls are refused.
    pub(crate) refuses_clients: bool,
    /// How long reservations stay orphaned when this node ends a session through no fault of its client (ADR 0021).
    pub(crate) orphan_ms: u64,
    commit_timeout: Duration,
    connections_max: usize,
    /// The number of HTTP, SQS and webhook sessions. They do not count toward `connections_max`.
    api_sessions: usize,
    /// The number of sessions for clients of other Raft groups. They do not count toward `connections_max`.
    remote_sessions: usize,
    /// The start time, session and slot number of each pending read, for the commit timeout.
    active_reads: VecDeque<(Instant, ConnectionId, u64)>,
    /// When a batch of another node, or a local command other than a kick chunk, was last applied. A large kick is
    /// throttled only while this is recent.
    last_other_work: Option<Instant>,
    /// The sessions whose kick is pausing between two chunks, each with the time at which it may continue.
    throttled_kicks: Vec<(Instant, ConnectionId)>,
    /// The sessions to drive once all events of the current entry are processed.
    dirty_sessions: Vec<ConnectionId>,
    delivery: DeliveryState,
    pending_closes: PendingCloses,
    /// Incremented on fencing and on a gap in the batch sequence numbers. The forwarder then closes its stream.
    stream_resets: u64,
    /// The forwarder found nothing to send, and must be woken when a batch is ready.
    forwarder_idle: bool,
    effects: Effects,
}

/// The work that the caller must do after it unlocks the [`SessionTable`].
#[derive(Default)]
pub(crate) struct Effects {
    /// The queues on which to call [`ReplyQueue::deliver`].
    pub(crate) reply_queues: Vec<Arc<ReplyQueue>>,
    /// The reads to start.
    pub(crate) reads: Vec<PendingRead>,
    pub(crate) wake_forwarder: bool,
    /// Set if the phase has changed.
    pub(crate) new_phase: Option<Phase>,
    /// A kick was throttled, so the caller must schedule [`SessionTable::resume_throttled_kicks`].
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

    /// Starts a new incarnation, whose epoch the caller has synced to disk. The forwarder asks the leader to open it.
    pub(crate) fn begin_opening(&mut self, incarnation: IncarnationId) {
        self.set_phase(Phase::Opening(incarnation));
        self.outbound.reset();
        self.delivery.reset();
    }

    /// Starts serving clients if `incarnation` is the one that this node is waiting to open.
    pub(crate) fn on_incarnation_opened(&mut self, incarnation: IncarnationId) {
        if self.phase == Phase::Opening(incarnation) {
            self.set_phase(Phase::Open(incarnation));
        }
    }

    /// Handles a snapshot that has replaced this node's state (design 5.9).
    pub(crate) fn on_snapshot_installed(&mut self, machine: &Machine) {
        self.delivery.sync_with_machine(machine);
        match self.phase {
            Phase::Fenced => {}
            // The snapshot may cover the entry that opened this incarnation.
            Phase::Opening(incarnation) => {
                if machine
                    .incarnation(incarnation.node)
                    .and_then(|view| view.open)
                    == Some(incarnation)
                {
                    self.on_incarnation_opened(incarnation);
                }
            }
            // The snapshot may cover commands of this node, whose replies are then lost.
            Phase::Open(_) => self.fence(CloseReason::Fenced),
        }
    }

    /// Closes all sessions and gives up the incarnation. Batches in flight may still be applied, but nobody receives
    /// their replies.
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

    /// Returns whether a new session of this kind must be refused.
    ///
    /// Remote sessions are refused as soon as a drain starts, because their routers switch to another node without
    /// waiting for a load balancer.
    fn refuses_new(&self, kind: SessionKind) -> bool {
        let is_draining = match kind {
            SessionKind::Beanstalk | SessionKind::Routed => self.refuses_clients,
            SessionKind::Remote => self.drain.is_some(),
            SessionKind::Api => false,
        };
        is_draining || self.shutting_down || !matches!(self.phase, Phase::Open(_))
    }

    /// Returns whether the session's incarnation is this node's current one, and whether the session is open.
    pub(crate) fn has_session(&self, session: SessionId) -> (bool, bool) {
        let has_incarnation = matches!(self.phase, Phase::Open(current) | Phase::Opening(current) if current == session.incarnation);
        (
            has_incarnation,
            has_incarnation && self.sessions.contains_key(&session.connection),
        )
    }

    /// Opens a session for a beanstalkd connection. It starts out using and watching `default`.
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

    /// Opens a session for an HTTP, SQS or webhook client, which neither uses nor watches tubes.
    pub(crate) fn open_api_session(
        &mut self,
        reply_queue: Arc<ReplyQueue>,
    ) -> Result<ConnectionId, OpenSessionError> {
        self.open_session(SessionKind::Api, reply_queue)
    }

    /// Opens a session that starts without tube references. It counts toward the limit for its `kind`.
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

    /// Records the statistics of requests that a router has handled for this session's client.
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

    /// Ends a blocked reserve at the request of the client's router, and keeps the session's other pending reserves
    /// from blocking. The session stays open.
    pub(crate) fn cancel_wait(&mut self, id: ConnectionId, now: Instant) {
        if let Some(session) = self.sessions.get_mut(&id) {
            session.cancel_wait(&mut self.outbound);
            session.zero_reserve_timeouts();
            self.drive(id, now, None);
        }
    }

    /// Queues a session's requests in order, submits as many as possible, and leaves `requests` empty. Requests for a
    /// session that has ended are dropped.
    pub(crate) fn submit(
        &mut self,
        id: ConnectionId,
        requests: &mut Vec<SessionRequest>,
        now: Instant,
    ) {
        match self.sessions.get_mut(&id) {
            // A session accepts no requests once its input has ended or it is closing.
            Some(session) if !session.input_ended && !session.closing => {
                for request in requests.drain(..) {
                    session.push(request);
                }
                self.drive(id, now, None);
            }
            _ => requests.clear(),
        }
    }

    /// Handles a half-close that was detected before all of the client's input was read. The session's reserves no
    /// longer block.
    pub(crate) fn on_hang_up(&mut self, id: ConnectionId, now: Instant) {
        if let Some(session) = self.sessions.get_mut(&id)
            && !session.has_hung_up
        {
            session.on_hang_up(&mut self.outbound);
            self.drive(id, now, None);
        }
    }

    /// Handles the end of the client's input. The session closes once all its requests are answered.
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

    /// Advances a session as far as possible, queues its replies, and closes it if it is finished.
    ///
    /// If `timeout_cutoff` is set, requests that have been waiting since then or longer fail instead of being
    /// submitted.
    fn drive(&mut self, id: ConnectionId, now: Instant, timeout_cutoff: Option<Instant>) {
        let Some(session) = self.sessions.get_mut(&id) else {
            return;
        };
        session.dirty = false;
        // Routed sessions are exempt, because their router applies the drain rules itself.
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

    /// Records a delivery lease from the leader, and releases the withheld replies that it covers.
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

    /// Returns whether a session may be waiting for a reply. A node with many sessions is assumed to have one, because
    /// this is called often and must be cheap.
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

    /// Returns the next batch to send and its sequence number, neither of which can change afterwards.
    ///
    /// Returns `None` if no batch may be sent now. The forwarder is then woken when one is ready.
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

    /// Returns the sent and unapplied batches, in order. A new stream starts by resending them.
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

    /// Replies to a read, unless it has timed out or its session has ended.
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

    /// Submits a zero-timeout reserve through the log, because a read cannot answer it: a job is ready, or the session
    /// has reservations.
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

    fn remove_active_read(&mut self, read: &PendingRead) {
        if let Some(index) = self
            .active_reads
            .iter()
            .position(|(_, connection, slot)| (*connection, *slot) == (read.connection, read.slot))
        {
            self.active_reads.remove(index);
        }
    }

    pub(crate) fn sessions_of_kind(&self, kind: SessionKind) -> Vec<ConnectionId> {
        let sessions = self.sessions.values();
        let matching = sessions.filter(|session| session.kind == kind);
        matching.map(|session| session.id).collect()
    }

    /// Returns the number of sessions and the number of unapplied batches.
    pub(crate) fn outstanding(&self) -> (usize, usize) {
        let batches = &self.outbound.batches;
        (
            self.sessions.len(),
            batches.unsent.len() + batches.inflight.len(),
        )
    }

    /// Continues the kicks whose pause has ended, and returns when the next pause ends.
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

    /// Returns whether any batch or read is pending, and could therefore time out.
    pub(crate) fn has_pending_work(&self) -> bool {
        self.outstanding().1 > 0 || !self.active_reads.is_empty()
    }

    /// Returns the numbers of local sessions that use and that watch `tube`.
    pub(crate) fn tube_ref_counts(&self, tube: &trellis_types::TubeName) -> (u64, u64) {
        self.outbound.tubes.counts(tube)
    }
}
