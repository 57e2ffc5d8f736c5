//! The leader's event loop. It owns the forward streams, proposes entries and ticks, and sends
//! pings.

mod dead_nodes;
mod health;
mod incarnations;
mod outages;
mod streams;

use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
    time::{Duration, Instant},
};

use bytes::Bytes;
use futures::{StreamExt, future::BoxFuture, stream::FuturesUnordered};
use tokio::sync::{mpsc, oneshot, watch};
use tracing::{debug, info, warn};
use trellis_consensus::{Consensus, Payload, Role, time};
use trellis_queue::{LeaderCommand, Machine, Setting};
use trellis_rpc::{
    codec::encode_leader_command,
    pb::{forward_downstream::FromLeader, forward_end::Reason},
};
use trellis_types::{IncarnationId, Timestamp};

use crate::{
    context::NodeContext,
    incidents::Faults,
    leader::{
        DeliveryLeases, LeaderEvent, LivenessTracker, ProposalBatcher,
        confirmed::ConfirmedReservations, faults::FaultDetector, handle::LeaderState,
        liveness_log::log_liveness_changes, quorum_ack::LastQuorumAck,
    },
    throttle::is_other_work_recent,
};

/// How often the leader checks its quorum, the liveness of nodes and faults.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);
const CHECKS_PER_PING: u32 = 2;
/// If consensus does not accept a proposal within this time, its outcome is treated as unknown.
const PROPOSE_TIMEOUT: Duration = Duration::from_secs(1);
/// The delay before a failed tick is proposed again. Without a quorum openraft refuses proposals at
/// once, and it may notice the loss before [`LeaderTask::run_checks`] does.
const TICK_RETRY_DELAY: Duration = Duration::from_millis(20);
/// If a tick leaves timers due while clients are active, the next tick waits this multiple of its
/// duration, up to [`TICK_THROTTLE_MAX`]. A million jobs that are due at once then do not starve
/// the clients.
const TICK_THROTTLE_FACTOR: u32 = 2;
const TICK_THROTTLE_MAX: Duration = Duration::from_millis(20);
/// Client entries also fire due timers, so a busy leader normally proposes no ticks. Timers that
/// are later than this get ticks anyway.
const TIMER_LAG_MAX: Duration = Duration::from_millis(250);
type CompletedProposal = (ProposalKind, Result<u64, String>);

/// The content of a proposal, which determines what happens when it completes.
enum ProposalKind {
    Batches(Vec<IncarnationId>),
    Tick,
    /// A recorded fault, a confirmation of health, or both.
    Health {
        is_fault: bool,
        confirms: bool,
    },
    Commands {
        /// The incarnations that the commands resume, each with its revocation counter.
        resumed: Vec<(IncarnationId, u64)>,
        done: Option<oneshot::Sender<Result<u64, String>>>,
    },
}

struct NodeStream {
    incarnation: IncarnationId,
    downstream: mpsc::Sender<FromLeader>,
    last_ping_number: u64,
    unanswered: VecDeque<SentPing>,
}

struct SentPing {
    number: u64,
    sent_at: Instant,
    /// The cluster time that an entry proposed at the same moment would have had.
    timestamp: Timestamp,
    committed: u64,
}

/// The leader's state for one term.
pub(super) struct LeaderTask {
    context: Arc<NodeContext>,
    consensus: Consensus,
    term: u64,
    state: Arc<LeaderState>,
    /// The latest timestamp given to an entry or a ping.
    last_timestamp: Timestamp,
    batcher: ProposalBatcher,
    liveness: LivenessTracker,
    leases: DeliveryLeases,
    confirmed: ConfirmedReservations,
    /// The next entry must announce the end of an outage.
    has_unrecorded_outage: bool,
    faults: FaultDetector,
    /// The number of proposals in flight that record faults.
    fault_proposals: usize,
    /// The faults that those proposals record.
    uncommitted_faults: Faults,
    confirmation_in_flight: bool,
    streams: BTreeMap<u64, NodeStream>,
    proposals: FuturesUnordered<BoxFuture<'static, CompletedProposal>>,
    tick_in_flight: bool,
    /// Set if the latest tick failed.
    tick_failed_at: Option<Instant>,
    tick_proposed_at: Instant,
    tick_throttled_until: Instant,
    last_client_entry: Option<Instant>,
    open_proposed_at: BTreeMap<IncarnationId, Instant>,
    checks: u64,
    elected_at: Instant,
    last_quorum_ack: LastQuorumAck,
}

impl LeaderTask {
    /// The caller has applied the inherited log, whose last timestamp is `last_timestamp`.
    pub(super) fn new(
        context: Arc<NodeContext>,
        consensus: Consensus,
        term: u64,
        state: Arc<LeaderState>,
        last_timestamp: Timestamp,
        now: Instant,
    ) -> Self {
        let applied_index = *consensus.applied().borrow();
        let next_sequence = consensus.with_machine(Machine::next_sequence);
        Self {
            context,
            consensus,
            term,
            state,
            last_timestamp,
            batcher: ProposalBatcher::default(),
            liveness: LivenessTracker::new(now),
            leases: DeliveryLeases::new(last_timestamp, applied_index),
            confirmed: ConfirmedReservations::new(next_sequence),
            has_unrecorded_outage: false,
            faults: FaultDetector::new(),
            fault_proposals: 0,
            uncommitted_faults: Faults::default(),
            confirmation_in_flight: false,
            streams: BTreeMap::new(),
            proposals: FuturesUnordered::new(),
            tick_in_flight: false,
            tick_failed_at: None,
            tick_proposed_at: now,
            tick_throttled_until: now,
            last_client_entry: None,
            open_proposed_at: BTreeMap::new(),
            checks: 0,
            elected_at: now,
            last_quorum_ack: LastQuorumAck::new(now),
        }
    }

    /// Runs until this node no longer leads the term. `follows_outage` says whether the cluster had
    /// no leader for longer than an election takes.
    pub(super) async fn run(
        mut self,
        mut events: mpsc::Receiver<LeaderEvent>,
        mut role: watch::Receiver<Role>,
        follows_outage: bool,
    ) {
        if follows_outage && !self.has_foreign_state() {
            self.on_outage();
        }
        self.propose_initial_settings().await;
        self.suspend_dead(|_| true).await;
        let mut applied = self.consensus.applied();
        let mut checks = time::ticker(CHECK_INTERVAL);
        loop {
            let next_tick = self.tick_if_due().await;
            tokio::select! {
                changed = role.changed() => {
                    if changed.is_err() || role.borrow_and_update().leader_term() != Some(self.term) {
                        break;
                    }
                }
                Some(event) = events.recv() => {
                    self.on_event(event).await;
                    self.drain_events(&mut events).await;
                    self.propose_batches().await;
                }
                Some(completed) = self.proposals.next() => {
                    self.on_proposal_completed(completed);
                    self.drain_events(&mut events).await;
                    self.propose_batches().await;
                }
                _ = checks.tick() => self.run_checks().await,
                () = tokio::time::sleep(next_tick.unwrap_or(Duration::MAX)), if next_tick.is_some() => {}
                changed = applied.changed(), if !self.tick_in_flight => {
                    if changed.is_err() {
                        break;
                    }
                }
            }
        }
        self.close_all_streams(Reason::NotLeader);
    }

    /// Proposes the settings of a new cluster, before any incarnation is opened.
    async fn propose_initial_settings(&mut self) {
        let settings = self.context.initial_settings.lock().clone();
        let level = self.consensus.with_machine(Machine::feature_level);
        if level == 0 && !settings.is_empty() {
            let commands = settings.into_iter().map(LeaderCommand::Set).collect();
            self.propose_commands(commands, None).await;
        }
    }

    /// Handles all queued events. With concurrent clients it yields first, so that batches from
    /// tasks that are ready to run join the same entry.
    async fn drain_events(&mut self, events: &mut mpsc::Receiver<LeaderEvent>) {
        if !self.batcher.concurrency.is_sequential() {
            tokio::task::yield_now().await;
        }
        while let Ok(event) = events.try_recv() {
            self.on_event(event).await;
        }
    }

    fn now(&self) -> Timestamp {
        self.state.clock.now(time::now())
    }

    /// The time since the leader sent the latest message that a majority acknowledged.
    fn quorum_age(&self, now: Instant) -> Duration {
        self.consensus
            .quorum_ack_age()
            .unwrap_or_else(|| now.saturating_duration_since(self.elected_at))
    }

    fn quorum_lost(&self) -> bool {
        *self.state.quorum_lost.lock()
    }

    /// Proposes a tick if a timer is due. Otherwise returns how long to wait, or `None` if only an
    /// event can change the answer.
    async fn tick_if_due(&mut self) -> Option<Duration> {
        if self.tick_in_flight || self.quorum_lost() {
            return None;
        }
        let (next_due, applied_time) = self
            .consensus
            .with_machine(|machine| (machine.next_due(), machine.now()));
        let (next_due, now) = (next_due?, self.now());
        let mut delay = self
            .tick_failed_at
            .map(|failed| TICK_RETRY_DELAY.saturating_sub(time::since(failed)))
            .unwrap_or_default();
        if next_due <= applied_time {
            // The last entry reached its limit of timers and left this one due.
            let lag = Duration::from_millis(now.ms_since(next_due));
            if self.batcher.has_entries_in_flight() && lag <= TIMER_LAG_MAX {
                // The entries in flight will fire more timers, and this runs again when one is
                // applied.
                return None;
            }
            // Timers also drive bulk work, such as mass expiries and the deletion of a queue, so
            // ticks slow down while the store has a backlog.
            if self.context.bodies.has_backlog()
                && time::since(self.tick_proposed_at) < TIMER_LAG_MAX
            {
                return Some(TICK_THROTTLE_MAX);
            }
            delay = delay.max(
                self.tick_throttled_until
                    .saturating_duration_since(time::now()),
            );
        }
        if next_due > now || !delay.is_zero() {
            return Some(delay.max(Duration::from_millis(next_due.ms_since(now))));
        }
        self.tick_in_flight = true;
        self.tick_proposed_at = time::now();
        self.propose(Vec::new(), vec![LeaderCommand::Tick], ProposalKind::Tick)
            .await;
        None
    }

    async fn propose_batches(&mut self) {
        let in_flight_bytes_max = 2 * self.consensus.settings().window_bytes;
        self.detect_outage();
        while !self.quorum_lost()
            && !self.has_unrecorded_outage
            && let Some(entry) = self.batcher.next_entry(in_flight_bytes_max)
        {
            self.last_client_entry = Some(time::now());
            // Record pending faults first, because a batch may end the session of a worker that
            // gave up during one.
            self.propose_health(None).await;
            // The next disk check could come too late. If this entry would use up the reported free
            // space, the refusal must precede it in the log.
            let bytes: usize = entry.batches.iter().map(Bytes::len).sum();
            if self.context.disk_quota.is_exhausted_by(bytes as u64) {
                warn!("a majority of nodes is low on disk space; refusing puts");
                let refuse = vec![LeaderCommand::Set(Setting::PutsRefused(true))];
                self.propose_commands(refuse, None).await;
            }
            self.propose(
                entry.batches,
                Vec::new(),
                ProposalKind::Batches(entry.incarnations),
            )
            .await;
        }
    }

    /// Returns the timestamp for an entry that is proposed now. It never decreases.
    fn next_timestamp(&mut self) -> Timestamp {
        self.last_timestamp = self.last_timestamp.max(self.now());
        self.last_timestamp
    }

    async fn propose(
        &mut self,
        batches: Vec<Bytes>,
        mut commands: Vec<LeaderCommand>,
        kind: ProposalKind,
    ) {
        // An entry has either batches or leader commands, so batches wait for the announcement.
        self.detect_outage();
        let ends_outage = self.has_unrecorded_outage && batches.is_empty();
        if ends_outage {
            commands.push(LeaderCommand::EndOutage);
        }
        let payload = Payload {
            timestamp: self.next_timestamp(),
            batches,
            leader_commands: commands.iter().map(encode_leader_command).collect(),
        };
        self.faults.on_proposed(payload.timestamp);
        let submission = self.consensus.propose(self.term, payload);
        let submitted = tokio::time::timeout(PROPOSE_TIMEOUT, submission)
            .await
            .map_err(|_| "timed out submitting the proposal to consensus".to_owned())
            .and_then(|submitted| submitted.map_err(|error| error.to_string()));
        // If this entry fails later, so do all that follow it.
        if ends_outage && submitted.is_ok() {
            self.has_unrecorded_outage = false;
        }
        match submitted {
            Ok(proposal) => self.proposals.push(Box::pin(async move {
                let result = proposal.await.map_err(|error| error.to_string());
                (kind, result)
            })),
            // The entry may still commit. A resent batch is then skipped as a duplicate.
            Err(error) => self.on_proposal_completed((kind, Err(error))),
        }
    }

    fn on_proposal_completed(&mut self, (kind, result): CompletedProposal) {
        self.faults
            .on_proposal_completed(result.is_ok(), self.now());
        match kind {
            ProposalKind::Health { is_fault, confirms } => {
                self.fault_proposals -= usize::from(is_fault);
                if self.fault_proposals == 0 {
                    self.uncommitted_faults = Faults::default();
                }
                self.confirmation_in_flight &= !confirms;
            }
            ProposalKind::Batches(incarnations) => {
                self.batcher.on_entry_completed();
                if let Err(error) = result {
                    debug!(error, "proposal failed; its nodes will resend");
                    let affected: Vec<u64> = self
                        .streams
                        .iter()
                        .filter(|(_, stream)| incarnations.contains(&stream.incarnation))
                        .map(|(id, _)| *id)
                        .collect();
                    for stream in affected {
                        self.close_stream(stream, Reason::Reset);
                    }
                }
            }
            ProposalKind::Tick => {
                self.tick_in_flight = false;
                let now = time::now();
                self.tick_failed_at = result.is_err().then_some(now);
                if is_other_work_recent(self.last_client_entry, now) {
                    let took = now.saturating_duration_since(self.tick_proposed_at);
                    self.tick_throttled_until =
                        now + (took * TICK_THROTTLE_FACTOR).min(TICK_THROTTLE_MAX);
                }
            }
            ProposalKind::Commands { resumed, done } => {
                match &result {
                    Ok(index) => {
                        for (incarnation, revocations) in resumed {
                            self.leases
                                .on_resume_applied(incarnation, revocations, *index);
                        }
                    }
                    // The caller or the next check proposes the commands again.
                    Err(error) => debug!(error, "leader command failed"),
                }
                if let Some(done) = done {
                    // The caller may have stopped waiting.
                    let _ = done.send(result);
                }
            }
        }
    }

    async fn run_checks(&mut self) {
        let now = time::now();
        self.checks += 1;
        let age = self.quorum_age(now);
        self.detect_outage();
        self.last_quorum_ack.observe(age, now);
        if age > self.context.settings.election_timeout_max {
            if !std::mem::replace(&mut *self.state.quorum_lost.lock(), true) {
                warn!(
                    term = self.term,
                    age = ?self.last_quorum_ack.age(now),
                    "no majority acknowledges this leader"
                );
            }
            self.close_all_streams(Reason::NotLeader);
            self.state.delays.lock().clear();
            return;
        }
        if std::mem::replace(&mut *self.state.quorum_lost.lock(), false) {
            info!(
                term = self.term,
                "a majority acknowledges this leader again"
            );
            self.liveness.reset(now);
            self.faults.report_cluster_fault();
        }
        if self.has_unrecorded_outage {
            self.propose_commands(Vec::new(), None).await;
            self.propose_batches().await;
        }
        let views: Vec<_> = self
            .consensus
            .with_machine(|machine| machine.incarnations().collect());
        self.check_health(&views).await;
        let connected: Vec<IncarnationId> = self
            .streams
            .values()
            .map(|stream| stream.incarnation)
            .collect();
        let is_current = |incarnation| {
            connected.contains(&incarnation)
                || views.iter().any(|view| view.open == Some(incarnation))
        };
        self.leases.retain(is_current);
        self.confirmed.retain(is_current);
        // A suspension may have been lost after the lease was revoked. Only a resume makes that
        // lease renewable again.
        let views = views.into_iter().map(|view| {
            let revoked = view
                .open
                .filter(|incarnation| self.leases.is_revoked(*incarnation));
            (view, revoked.is_some())
        });
        let node_lease = self.context.settings.node_lease;
        let commands = self.liveness.check(now, CHECK_INTERVAL, node_lease, views);
        *self.state.live.lock() = self.liveness.live_incarnations(now);
        *self.state.delays.lock() = self.liveness.delays(now, CHECK_INTERVAL * CHECKS_PER_PING);
        if !commands.is_empty() {
            log_liveness_changes(&commands, &self.consensus);
            self.propose_commands(commands, None).await;
        }
        self.open_proposed_at
            .retain(|incarnation, _| connected.contains(incarnation));
        for incarnation in connected {
            self.open_incarnation(incarnation).await;
        }
        if self.checks.is_multiple_of(CHECKS_PER_PING.into()) {
            let streams: Vec<u64> = self.streams.keys().copied().collect();
            for stream in streams {
                self.send_ping(stream);
            }
        }
    }
}
