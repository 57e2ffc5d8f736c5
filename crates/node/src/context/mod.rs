//! [`NodeContext`], the state that the sessions and tasks of the data plane share.
//!
//! The tasks depend on this module, never the reverse. It therefore also holds the operations that
//! several of them need, such as running the session table's effects and submitting polls
//! (zero-timeout reserves and pulls).
//!
//! Lock order: state machine, then session table. [`NodeContext::with_sessions`] delivers replies
//! only after it has released the session table.

mod discards;
mod own_jobs;
mod read_queue;

use std::{
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, AtomicU64},
    },
    time::Instant,
};

use parking_lot::Mutex;
use tokio::{
    sync::{Notify, watch},
    task::JoinSet,
};
use tonic::Status;
use tracing::{info, warn};
use trellis_consensus::{BodyStore, Consensus, DiskQuota, time};
use trellis_queue::Setting;
use trellis_rpc::pb;
use trellis_types::{ConnectionId, IncarnationId, NodeId, SessionId, Timestamp, TubeName};

use self::read_queue::ReadQueue;
use crate::{
    BodyPool, CloseReason, ClusterClock, NodeMetrics, NodeSettings, PeerCalls, QueueMetrics,
    ServingState, WallClock,
    drain_policy::ClientDrain,
    groups::state::ShardingState,
    incidents::{IncidentReport, Incidents},
    leader::LeaderHandle,
    recent_clients::RecentClients,
    session::{Effects, PendingRead, Phase, ReadQuery, SessionTable},
    stats::{
        census::WorkerCensus, pull_workers::RecentPulls, refused_reports::RefusedReports,
        totals::TotalsTable,
    },
    tube_shares::{TubeShares, storage::StorageShares},
};

/// The state that the tasks and sessions of the data plane share.
pub(crate) struct NodeContext {
    pub(crate) node_id: NodeId,
    pub(crate) settings: NodeSettings,
    pub(crate) sessions: Mutex<SessionTable>,
    pub(crate) body_pool: Arc<BodyPool>,
    pub(crate) sharding: ShardingState,
    pub(crate) bodies: Arc<dyn BodyStore>,
    pub(crate) clock: ClusterClock,
    /// Wakes the forwarder, which sends batches to the leader.
    pub(crate) forwarder_wakeup: Notify,
    /// Wakes `check_timeouts` early, because a throttled kick may be due before its next check.
    pub(crate) timeouts_wakeup: Notify,
    /// Publishes the phase of the session table to the tasks.
    pub(crate) phase: watch::Sender<Phase>,
    pub(crate) reads: ReadQueue,
    /// The leader task, while this node leads.
    pub(crate) leader: Mutex<Option<LeaderHandle>>,
    /// While this node leads: how many more bytes of entries fit on the disks of a majority.
    pub(crate) disk_quota: DiskQuota,
    /// The replicated settings of a cluster that this node bootstraps.
    pub(crate) initial_settings: Mutex<Vec<Setting>>,
    pub(crate) started_at: Instant,
    /// See `DataPlane::report_incident`.
    pub(crate) incidents: Mutex<Incidents>,
    pub(crate) discards: Mutex<discards::DiscardLog>,
    pub(crate) queue_metrics: Mutex<QueueMetrics>,
    /// It may be locked while the state machine is.
    pub(crate) tube_series: Mutex<crate::stats::tube_series::TubeSeries>,
    pub(crate) tube_shares: TubeShares,
    pub(crate) storage_shares: Arc<StorageShares>,
    /// Empty until `DataPlane::start`.
    pub(crate) running: OnceLock<RunningParts>,
    pub(crate) serving_state: watch::Sender<ServingState>,
    /// Whether the beanstalkd frontend has opened its listeners. It is true until a frontend
    /// reports otherwise.
    pub(crate) is_listening: AtomicBool,
    /// When the latest ping from a leader with a quorum arrived.
    pub(crate) last_leader_contact: Mutex<Option<Instant>>,
    /// The commit index in the latest ping.
    pub(crate) leader_commit: AtomicU64,
    /// Set once the node drains. The drain waits for the receivers to be dropped; see `DrainGuard`.
    pub(crate) drain: watch::Sender<Option<ClientDrain>>,
    /// Set while the node is slow; see `DataPlane::set_slow`. The session table may be locked while
    /// this is borrowed, but not the reverse.
    pub(crate) slow_since: watch::Sender<Option<Instant>>,
    pub(crate) recent_clients: RecentClients,
    /// Each HTTP request that began before the node was stopping has a clone; see `OpenRequest`.
    pub(crate) open_requests: Arc<()>,
    pub(crate) totals: Mutex<TotalsTable>,
    pub(crate) recent_pulls: Mutex<RecentPulls>,
    /// It may be locked while the state machine is.
    pub(crate) refused_reports: Mutex<RefusedReports>,
    /// The latest census that was expensive, and the time until which it is reused.
    pub(crate) large_census: Mutex<Option<(Instant, Arc<WorkerCensus>)>>,
    /// Set when the node shuts down. It then opens no further incarnation.
    pub(crate) stopping: watch::Sender<bool>,
    /// The reason given to `DataPlane::block_clients`, while it applies.
    pub(crate) block_reason: watch::Sender<Option<&'static str>>,
    pub(crate) tasks: Mutex<JoinSet<()>>,
}

/// The dependencies that exist only after `DataPlane::start`.
#[derive(Clone)]
pub(crate) struct RunningParts {
    pub(crate) consensus: Consensus,
    pub(crate) peers: Arc<dyn PeerCalls>,
}

impl NodeContext {
    pub(crate) fn new(
        wall_clock: WallClock,
        node_id: NodeId,
        settings: NodeSettings,
        bodies: Arc<dyn BodyStore>,
    ) -> Self {
        let metrics = NodeMetrics::default();
        let body_pool = Arc::new(BodyPool::new(&settings, &metrics));
        let mut sessions = SessionTable::new(
            body_pool.ordinary().clone(),
            settings.commit_timeout,
            settings.connections_max,
        );
        sessions.metrics = metrics;
        Self {
            node_id,
            settings,
            storage_shares: sessions.outbound.storage_shares.clone(),
            sessions: Mutex::new(sessions),
            body_pool,
            sharding: ShardingState::default(),
            bodies,
            clock: ClusterClock::new(wall_clock),
            forwarder_wakeup: Notify::new(),
            timeouts_wakeup: Notify::new(),
            phase: watch::Sender::new(Phase::Fenced),
            reads: ReadQueue::default(),
            leader: Mutex::new(None),
            disk_quota: DiskQuota::default(),
            initial_settings: Mutex::default(),
            started_at: time::now(),
            incidents: Mutex::default(),
            discards: Mutex::default(),
            queue_metrics: Mutex::default(),
            tube_series: Mutex::default(),
            tube_shares: TubeShares::default(),
            running: OnceLock::new(),
            serving_state: watch::Sender::new(ServingState::Closed { reason: "starting" }),
            is_listening: AtomicBool::new(true),
            last_leader_contact: Mutex::new(None),
            leader_commit: AtomicU64::new(0),
            drain: watch::Sender::new(None),
            slow_since: watch::Sender::new(None),
            recent_clients: RecentClients::default(),
            open_requests: Arc::new(()),
            totals: Mutex::default(),
            recent_pulls: Mutex::default(),
            refused_reports: Mutex::default(),
            large_census: Mutex::default(),
            stopping: watch::Sender::new(false),
            block_reason: watch::Sender::new(None),
            tasks: Mutex::new(JoinSet::new()),
        }
    }

    /// Calls `update` with the session table locked, and runs the resulting effects after unlocking
    /// it.
    pub(crate) fn with_sessions<R>(&self, update: impl FnOnce(&mut SessionTable) -> R) -> R {
        let (result, effects) = {
            let mut sessions = self.sessions.lock();
            (update(&mut sessions), sessions.take_effects())
        };
        if !effects.is_empty() {
            self.run_effects(effects);
        }
        result
    }

    /// Runs the effects of the session table. The caller must hold neither its lock nor the state
    /// machine's.
    pub(crate) fn run_effects(&self, effects: Effects) {
        let mut next = Some(effects);
        // This loops instead of recursing, because a pipeline may contain thousands of reads that
        // are answered here.
        while let Some(mut effects) = next {
            let answered = self.consensus().map_or_else(Vec::new, |consensus| {
                own_jobs::take_stats(&self.sessions, consensus, &self.clock, &mut effects.reads)
            });
            self.dispatch_effects(effects);
            next = (!answered.is_empty()).then(|| {
                let (mut sessions, now) = (self.sessions.lock(), time::now());
                for (read, reply) in answered {
                    sessions.complete_read(&read, reply, now);
                }
                sessions.take_effects()
            });
        }
    }

    fn dispatch_effects(&self, effects: Effects) {
        // Publish the phase before delivering replies, so that a client that reconnects at once
        // finds the node closed.
        if effects.new_phase.is_some() {
            // Publish the current phase and hold the lock meanwhile. The phase in `effects` may be
            // stale, because another task may have fenced the node since.
            let local = self.sessions.lock();
            let phase = local.phase();
            self.serving_state.send_if_modified(|state| {
                let new_state = match phase {
                    Phase::Open(local) => ServingState::Open { incarnation: local },
                    Phase::Opening(_) => ServingState::Closed {
                        reason: "waiting for the cluster",
                    },
                    Phase::Fenced => ServingState::Closed {
                        reason: self.block_reason.borrow().unwrap_or(if self.is_stopping() {
                            "this node is shutting down"
                        } else {
                            "disconnected from the cluster"
                        }),
                    },
                };
                let changed = *state != new_state;
                if changed {
                    info!("{new_state}");
                    *state = new_state;
                }
                changed
            });
            self.phase.send_replace(phase);
        }
        for reply_queue in effects.reply_queues {
            reply_queue.deliver();
        }
        let mut reads = effects.reads;
        if let Some(running) = self.running.get() {
            submit_ready_polls(self, running, &mut reads);
        }
        if !reads.is_empty() {
            self.reads.push(reads);
        }
        if effects.wake_forwarder {
            self.forwarder_wakeup.notify_one();
        }
        if effects.kick_throttled {
            self.timeouts_wakeup.notify_one();
        }
    }

    /// Returns the client for calls to other nodes, or `None` before the data plane has started.
    pub(crate) fn peers(&self) -> Option<Arc<dyn PeerCalls>> {
        self.running.get().map(|running| running.peers.clone())
    }

    pub(crate) fn consensus(&self) -> Option<&Consensus> {
        self.running.get().map(|running| &running.consensus)
    }

    /// See [`wait_for_closing_sessions`].
    pub(crate) async fn wait_for_closing_sessions(&self) {
        if let Some(running) = self.running.get() {
            wait_for_closing_sessions(self, running).await;
        }
    }

    /// Records a ping from a leader with a quorum. It updates the estimate of cluster time and
    /// postpones fencing.
    pub(crate) fn on_valid_ping(&self, ping_time: Timestamp, leader_wall_ms: Option<u64>) {
        let now = time::now();
        self.clock.on_ping(ping_time, leader_wall_ms, now);
        *self.last_leader_contact.lock() = Some(now);
    }

    /// Handles the leader's report that the incarnation `ended` is over. The node fences itself if
    /// that is its current one.
    pub(crate) fn on_incarnation_ended(&self, ended: IncarnationId) {
        self.with_sessions(|sessions| {
            if matches!(sessions.phase(), Phase::Open(current) | Phase::Opening(current) if current == ended) {
                warn!(origin = %ended, "the cluster has ended this node's sessions");
                sessions.fence(CloseReason::Fenced);
            }
        });
    }

    /// Returns a read index and the current cluster time. Fails unless this node leads and a
    /// majority confirms it. `reader` is as in [`Consensus::read_index`].
    pub(crate) async fn read_index(
        &self,
        reader: Option<(NodeId, pb::Vote)>,
    ) -> Result<(u64, Timestamp), Status> {
        let running = self
            .running
            .get()
            .ok_or_else(|| Status::unavailable("starting"))?;
        let leader = self.leader.lock().clone();
        let leader = leader.ok_or_else(|| Status::failed_precondition("not the leader"))?;
        let index = running
            .consensus
            .read_index(reader)
            .await
            .map_err(|error| Status::unavailable(error.to_string()))?;
        let timestamp = leader
            .clock(time::now())
            .ok_or_else(|| Status::unavailable("no majority acknowledges this leader"))?;
        Ok((index, timestamp))
    }

    /// Returns this node's counters, including those of `tube` if it is given.
    pub(crate) fn local_counters(&self, tube: Option<&TubeName>) -> pb::CensusReply {
        let reply = self.with_sessions(|sessions| {
            let tube_refs = tube.map_or((0, 0), |tube| sessions.tube_ref_counts(tube));
            sessions.counters.to_census_reply(tube_refs)
        });
        pb::CensusReply {
            waiting: tube.map_or(0, |tube| self.sharding.notifier.subscriber_count(tube)),
            multi_group_waiters: self.sharding.multi_group_waiters(),
            ..reply
        }
    }

    /// Whether this node believes that it is the leader of `term`.
    pub(crate) fn is_leader_in(&self, term: u64) -> bool {
        self.running
            .get()
            .is_some_and(|running| running.consensus.role().borrow().leader_term() == Some(term))
    }

    /// Whether this node is the only member of its group.
    pub(crate) fn is_single_node(&self) -> bool {
        self.consensus()
            .is_none_or(|consensus| consensus.membership().members.len() <= 1)
    }

    /// Removes from `connections` those that have a reservation in this group.
    pub(crate) fn retain_without_jobs(&self, connections: &mut Vec<ConnectionId>) {
        // Release the session table before locking the state machine, which comes first in the lock
        // order.
        let phase = self.with_sessions(|local| local.phase());
        if let (Phase::Open(local), Some(running)) = (phase, self.running.get()) {
            running.consensus.with_machine(|machine| {
                connections.retain(|connection| {
                    let connection = *connection;
                    !machine.has_reservations(SessionId {
                        incarnation: local,
                        connection,
                    })
                });
            });
        }
    }

    /// Returns the incident counts to report to a leader. The start of a drain and the start of a
    /// shutdown each count as one incident.
    pub(crate) fn incidents(&self) -> IncidentReport {
        let undelivered = std::mem::take(&mut self.sessions.lock().undelivered_message_queues);
        let mut incidents = self.incidents.lock();
        undelivered
            .into_iter()
            .for_each(|queue| incidents.add_for_queue(queue));
        let mut report = incidents.report();
        drop(incidents);
        report.total += u64::from(self.is_draining()) + u64::from(self.is_stopping());
        report
    }

    pub(crate) fn is_draining(&self) -> bool {
        self.drain.borrow().is_some()
    }

    pub(crate) fn is_stopping(&self) -> bool {
        *self.stopping.borrow()
    }
}

/// Removes from `reads` the polls that need the log, and submits them as commands. A poll needs it
/// if a job is ready, or if its session has a reservation and may thus get `DEADLINE_SOON`.
///
/// This also runs before reads are queued, so that a poll that finds a job does not wait for a read
/// index.
pub(crate) fn submit_ready_polls(
    context: &NodeContext,
    running: &RunningParts,
    reads: &mut Vec<PendingRead>,
) {
    if !reads
        .iter()
        .any(|pending| matches!(pending.query, ReadQuery::Poll(_)))
    {
        return;
    }
    let Some(session_id) = session_id_lookup(context) else {
        return;
    };
    let ready = running.consensus.with_machine(|machine| {
        reads
            .extract_if(.., |pending| match &pending.query {
                ReadQuery::Poll(tubes) => {
                    machine.would_reserve(tubes) || machine.has_reservations(session_id(pending))
                }
                _ => false,
            })
            .collect::<Vec<_>>()
    });
    if !ready.is_empty() {
        let now = time::now();
        context.with_sessions(|sessions| {
            for pending in &ready {
                sessions.submit_after_read(pending, now);
            }
        });
    }
}

/// Returns a function that gives the session ID of a read, or `None` if no incarnation is open.
fn session_id_lookup(context: &NodeContext) -> Option<impl Fn(&PendingRead) -> SessionId + use<>> {
    match context.with_sessions(|local| local.phase()) {
        Phase::Open(local) => Some(move |pending: &PendingRead| SessionId {
            incarnation: local,
            connection: pending.connection,
        }),
        _ => None,
    }
}

/// Waits, for at most `commit_timeout`, until the log has released the reservations of the sessions
/// that have closed on this node. Otherwise a poll could miss a job that a client has just given up
/// by disconnecting (design 6.4).
pub(crate) async fn wait_for_closing_sessions(context: &NodeContext, running: &RunningParts) {
    let mut closing = context.with_sessions(|sessions| sessions.sessions_pending_close());
    if closing.is_empty() {
        return;
    }
    let mut applied = running.consensus.applied();
    let released = async {
        loop {
            running.consensus.with_machine(|machine| {
                closing.retain(|session| machine.has_reservations(*session))
            });
            if closing.is_empty() || applied.changed().await.is_err() {
                return;
            }
        }
    };
    // After this time, the read that is waiting has timed out anyway.
    let _ = tokio::time::timeout(context.settings.commit_timeout, released).await;
}
