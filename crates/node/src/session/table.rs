//! [`SessionTable`]: opens sessions, drives their pipelines, and hands their batches to the
//! forwarder.

use std::{
    collections::{BTreeSet, VecDeque},
    sync::Arc,
    time::{Duration, Instant},
};

use bytes::Bytes;
use rustc_hash::FxHashMap;
use trellis_limits::Budget;
use trellis_queue::{Holds, Machine};
use trellis_types::{ConnectionId, IncarnationId, SessionId, Timestamp, TubeName, limits};

use super::{
    DeliveryLease, Effects, Outbound, Phase, SessionKind,
    batches::FailedPulls,
    delivery_lease::DeliveryState,
    held_jobs::HeldJobs,
    pipeline::{DriveContext, DriveOutcome, SessionState},
    tube_refs::TubeRefKind,
    unsent_jobs::UnsentJobs,
};
use crate::{
    CloseReason, Counters, NodeMetrics, SessionRequest, drain_policy::ClientDrain,
    reply_queue::ReplyQueue, request::RequestStats, settings::OrphanPeriods,
};

/// The reply queue of a client that sent `quit` and is waiting for the close, and the time at which
/// it began to wait.
type PendingQuit = Option<(Arc<ReplyQueue>, Instant)>;

/// The sessions whose `CloseSession` command is not applied yet.
pub(super) type PendingCloses = rustc_hash::FxHashMap<ConnectionId, PendingQuit>;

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
    pub(super) phase: Phase,
    pub(super) sessions: FxHashMap<ConnectionId, SessionState>,
    pub(super) last_connection_id: u64,
    pub(crate) outbound: Outbound,
    pub(crate) counters: Counters,
    pub(crate) metrics: NodeMetrics,
    pub(crate) held_jobs: HeldJobs,
    pub(super) unsent_jobs: UnsentJobs,
    pub(super) failed_pulls: FailedPulls,
    /// The queues in which a pull with an idempotency key leased messages that its client never
    /// received, because the session ended first. They stay here until they are reported as
    /// incidents (ADR 0015).
    pub(crate) undelivered_message_queues: BTreeSet<TubeName>,
    /// beanstalkd's drain mode (SIGUSR1), in which puts get `DRAINING`. It is independent of
    /// `drain`.
    pub(crate) drain_mode: bool,
    /// Has the effect of `drain_mode`, while puts belong in another cluster that this node lists.
    pub(crate) is_outranked: bool,
    /// A copy of the replicated flag that makes all nodes refuse puts while disk space is low.
    pub(crate) puts_refused: bool,
    /// The tubes that a move is filling, according to the routing table.
    pub(crate) holds: Holds,
    /// No new sessions are accepted, and each existing one closes once its submitted commands are
    /// answered.
    pub(super) shutting_down: bool,
    /// Set once the node starts to disconnect its clients gradually.
    pub(super) drain: Option<ClientDrain>,
    /// Set while the node is slow: the last session that was opened before, and the times at which
    /// the sessions up to it may be closed.
    pub(super) dismissal: Option<(ConnectionId, ClientDrain)>,
    /// Set while the sessions from before the first routing table are being closed.
    pub(super) dismisses_unrouted: bool,
    /// The drain has reached the stage at which new beanstalkd connections and new pulls are
    /// refused.
    pub(crate) refuses_clients: bool,
    /// How long the reservations of an ended session stay orphaned (ADR 0021).
    pub(crate) orphan_periods: OrphanPeriods,
    pub(super) commit_timeout: Duration,
    pub(super) connections_max: usize,
    /// The number of HTTP, SQS and webhook sessions. They do not count toward `connections_max`.
    pub(super) api_sessions: usize,
    /// The number of sessions for clients of other Raft groups. They do not count toward
    /// `connections_max`.
    pub(super) remote_sessions: usize,
    /// The start time, session and slot number of each pending read, for the commit timeout.
    pub(super) active_reads: VecDeque<(Instant, ConnectionId, u64)>,
    /// When a batch of another node, or a local command other than a kick chunk, was last applied.
    /// A large kick is throttled only while this is recent.
    pub(super) last_other_work: Option<Instant>,
    /// The sessions whose kick is pausing between two chunks, each with the time at which it may
    /// continue.
    pub(super) throttled_kicks: Vec<(Instant, ConnectionId)>,
    /// The sessions to drive once all events of the current entry are processed.
    pub(super) dirty_sessions: Vec<ConnectionId>,
    pub(super) delivery: DeliveryState,
    pub(super) pending_closes: PendingCloses,
    /// Incremented on fencing and on a gap in the batch sequence numbers. The forwarder then closes
    /// its stream.
    pub(super) stream_resets: u64,
    /// The forwarder found nothing to send, and must be woken when a batch is ready.
    pub(super) forwarder_idle: bool,
    pub(super) effects: Effects,
}

impl SessionTable {
    /// Whether the puts of this node's own clients get `DRAINING`, for either reason.
    pub(crate) fn is_in_drain_mode(&self) -> bool {
        self.drain_mode || self.is_outranked
    }

    pub(crate) fn new(budget: Budget, commit_timeout: Duration, connections_max: usize) -> Self {
        Self {
            phase: Phase::Fenced,
            sessions: FxHashMap::default(),
            last_connection_id: 0,
            outbound: Outbound::new(budget),
            counters: Counters::default(),
            metrics: NodeMetrics::default(),
            held_jobs: HeldJobs::default(),
            unsent_jobs: UnsentJobs::default(),
            failed_pulls: FailedPulls::default(),
            undelivered_message_queues: BTreeSet::new(),
            drain_mode: false,
            is_outranked: false,
            puts_refused: false,
            holds: Holds::default(),
            shutting_down: false,
            drain: None,
            dismissal: None,
            dismisses_unrouted: false,
            refuses_clients: false,
            orphan_periods: OrphanPeriods::default(),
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

    /// Starts a new incarnation, whose epoch the caller has synced to disk. The forwarder asks the
    /// leader to open it.
    pub(crate) fn begin_opening(&mut self, incarnation: IncarnationId) {
        self.set_phase(Phase::Opening(incarnation));
        self.outbound.reset();
        self.delivery.reset();
    }

    /// Starts serving clients if `incarnation` is the one that this node is waiting to open.
    pub(crate) fn on_incarnation_opened(&mut self, incarnation: IncarnationId) {
        if self.phase == Phase::Opening(incarnation) {
            self.set_phase(Phase::Open(incarnation));
            self.resume_releases();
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

    /// Closes all sessions and gives up the incarnation. Batches in flight may still be applied,
    /// but nobody receives their replies.
    pub(crate) fn fence(&mut self, reason: CloseReason) {
        if self.phase == Phase::Fenced {
            return;
        }
        for session in std::mem::take(&mut self.sessions).into_values() {
            self.on_pull_failed(&session);
            session.reply_queue.set_full(false);
            if session.reply_queue.push_close(session.close_reason(reason)) {
                self.effects.reply_queues.push(session.reply_queue);
            }
        }
        if let Phase::Open(incarnation) = self.phase {
            self.keep_failed_pulls(incarnation);
        }
        self.set_phase(Phase::Fenced);
        self.api_sessions = 0;
        self.remote_sessions = 0;
        self.counters.connections = 0;
        self.counters.producers = 0;
        self.counters.workers = 0;
        self.outbound.reset();
        self.active_reads.clear();
        self.held_jobs = HeldJobs::default();
        self.dirty_sessions.clear();
        self.clear_pending_closes();
        self.stream_resets += 1;
    }

    pub(super) fn set_phase(&mut self, phase: Phase) {
        self.phase = phase;
        self.effects.new_phase = Some(phase);
        self.effects.wake_forwarder = true;
    }

    /// Returns whether a new session of this kind must be refused.
    ///
    /// Remote sessions are refused as soon as a drain starts, and while the node is slow, because
    /// their routers switch to another node without waiting for a load balancer.
    pub(super) fn refuses_new(&self, kind: SessionKind) -> bool {
        let is_draining = match kind {
            SessionKind::Beanstalk | SessionKind::Routed => self.refuses_clients,
            SessionKind::Remote => self.drain.is_some() || self.dismissal.is_some(),
            SessionKind::Api => false,
        };
        is_draining || self.shutting_down || !matches!(self.phase, Phase::Open(_))
    }

    /// Returns whether the session's incarnation is this node's current one, and whether the
    /// session is open.
    pub(crate) fn has_session(&self, session: SessionId) -> (bool, bool) {
        let has_incarnation = matches!(self.phase, Phase::Open(current) | Phase::Opening(current) if current == session.incarnation);
        (
            has_incarnation,
            has_incarnation && self.sessions.contains_key(&session.connection),
        )
    }

    /// Opens a session, which counts toward the limit for its `kind`. A plain beanstalkd session
    /// starts out using and watching `default`; the others have no tube references.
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
        if kind == SessionKind::Beanstalk {
            self.outbound.tubes.add(&session.used, TubeRefKind::Use);
            for tube in &session.watched {
                self.outbound.tubes.add(tube, TubeRefKind::Watch);
            }
        }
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

    /// Ends a blocked reserve at the request of the client's router, and keeps the session's other
    /// pending reserves from blocking. The session stays open.
    pub(crate) fn cancel_wait(&mut self, id: ConnectionId, now: Instant) {
        if let Some(session) = self.sessions.get_mut(&id) {
            session.cancel_wait(&mut self.outbound);
            session.zero_reserve_timeouts();
            self.drive(id, now, None);
        }
    }

    /// Queues a session's requests in order, submits as many as possible, and leaves `requests`
    /// empty. Requests for a session that has ended are dropped.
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

    /// Handles a half-close that was detected before all of the client's input was read. The
    /// session's reserves no longer block.
    pub(crate) fn on_hang_up(&mut self, id: ConnectionId, now: Instant) {
        if let Some(session) = self.sessions.get_mut(&id)
            && !session.has_hung_up
        {
            session.on_hang_up(&mut self.outbound);
            self.drive(id, now, None);
        }
    }

    /// Handles the end of the client's input. The session closes once all its requests are
    /// answered.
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
    /// If `timeout_cutoff` is set, requests that have been waiting since then or longer fail
    /// instead of being submitted.
    pub(super) fn drive(
        &mut self,
        id: ConnectionId,
        now: Instant,
        timeout_cutoff: Option<Instant>,
    ) {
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
            held_jobs: &self.held_jobs,
            metrics: &self.metrics,
            drain_mode: self.drain_mode || self.is_outranked,
            puts_refused: self.puts_refused,
            holds: &self.holds,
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
            DriveOutcome::Continue => self.close_if_dismissed(id, now),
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

    /// Returns the sequence number below which this node has applied its reservations.
    pub(crate) fn next_sequence(&self) -> u64 {
        self.delivery.next_sequence()
    }

    /// Returns whether the node opens no session for an API request, as it does when it stops.
    pub(crate) fn refuses_requests(&self) -> bool {
        self.refuses_new(SessionKind::Api)
    }

    /// Returns the cluster time at which the delivery lease ends.
    pub(crate) fn delivery_lease_end(&self) -> Timestamp {
        self.delivery.lease().expiry
    }

    /// Returns the open incarnation if its delivery lease is running at the cluster time `now`.
    pub(crate) fn leased_incarnation(&self, now: Timestamp) -> Option<IncarnationId> {
        match self.phase {
            Phase::Open(incarnation) if self.delivery.is_running(now) => Some(incarnation),
            _ => None,
        }
    }

    pub(super) fn wake_forwarder_if_ready(&mut self) {
        if self.forwarder_idle
            && !self.outbound.batches.unsent.is_empty()
            && !self.outbound.batches.must_wait_for_inflight()
        {
            self.forwarder_idle = false;
            self.effects.wake_forwarder = true;
        }
    }

    /// Returns the next batch to send and its sequence number, neither of which can change
    /// afterwards.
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
