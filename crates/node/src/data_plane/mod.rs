//! The data plane: the half of a node that serves clients.
//!
//! [`DataPlane`] is the public handle, and [`NodeContext`] the state that its tasks share. At its
//! center is the session table, a state machine without I/O. [`DataPlane::start`] spawns the
//! [tasks](crate::tasks) around it. Replies to writes come from `apply`, through
//! [`DataPlaneObserver`]. See design 5 to 9.

mod census;
mod connect;
mod control;
mod drain;
mod incidents;
mod refused_reports;
mod requests;
mod shares;
mod slow;
pub(crate) mod submit;
mod undelivered;

use std::{
    io,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use futures::stream::BoxStream;
use tokio::sync::{oneshot, watch};
use tonic::Status;
use tracing::{error, warn};
use trellis_consensus::{BodyStore, Consensus, PinnedBody, time};
use trellis_queue::LeaderCommand;
use trellis_rpc::pb;
use trellis_types::{ConnectionId, Epoch, JobId, NodeId, SessionId, Timestamp, TubeName};

use crate::tasks::unused_tubes::{UnusedTubes, find_unused_tubes, serve_idle_references};
use crate::{
    BodyPool, CloseReason, Counters, DataPlaneObserver, NodeMetrics, NodeSettings, PeerCalls,
    QueueMetrics, ServingState, ShareExhausted, TubeKind, WallClock,
    context::{NodeContext, RunningParts},
    leader::LeaderEvent,
    session::Phase,
    tasks::{
        dismissal::close_dismissed,
        fencing::{BUSY_CHECK_INTERVAL, check_timeouts, open_incarnations},
        forwarder::run_forwarder,
        leader::{serve_forward, watch_role},
        notifier::run_notifier,
        reads::serve_reads,
        sample_tubes::sample_tubes,
        stats,
    },
};

pub use connect::ProxyStatus;
pub use drain::DrainGuard;
pub use requests::OpenRequest;
pub use submit::SubmitError;
pub use undelivered::UndeliveredLeases;

/// A handle to the half of a node that serves clients: its sessions, its stream to the leader, and
/// the leader task while it leads.
///
/// It is created before consensus, which needs its [`apply_observer`](Self::apply_observer), and is
/// started once Raft runs.
#[derive(Clone)]
pub struct DataPlane(pub(crate) Arc<NodeContext>);

/// The dependencies that [`DataPlane::start`] needs.
pub struct DataPlaneParts {
    /// This node's consensus. It must be running, and built with [`DataPlane::apply_observer`].
    pub consensus: Consensus,
    /// The client for calls to other nodes.
    pub peers: Arc<dyn PeerCalls>,
    /// Increments and syncs the epoch on disk, and returns it. It is called on a blocking thread
    /// before each new incarnation. An error means that the disk has failed, and stops the process.
    pub next_epoch: Arc<dyn Fn() -> io::Result<Epoch> + Send + Sync>,
}

/// The reason why [`DataPlane::propose`] failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LeaderCommandError {
    /// This node is not the leader, so nothing was proposed.
    #[error("this node is not the leader")]
    NotLeader,
    /// The outcome is unknown: the entry may still be committed.
    #[error("the proposal failed: {0}")]
    Failed(String),
}

impl DataPlane {
    /// Creates a data plane that does not serve clients yet. `bodies` reads job bodies from the
    /// state store.
    pub fn new(node_id: NodeId, settings: NodeSettings, bodies: Arc<dyn BodyStore>) -> Self {
        Self::with_wall_clock(WallClock::default(), node_id, settings, bodies)
    }

    /// Like [`Self::new`], but with the given wall clock.
    pub fn with_wall_clock(
        wall_clock: WallClock,
        node_id: NodeId,
        settings: NodeSettings,
        bodies: Arc<dyn BodyStore>,
    ) -> Self {
        Self(Arc::new(NodeContext::new(
            wall_clock, node_id, settings, bodies,
        )))
    }

    /// Returns the observer that consensus must be built with.
    pub fn apply_observer(&self) -> DataPlaneObserver {
        DataPlaneObserver::new(self.0.clone())
    }

    /// Spawns the tasks. Call this once, inside a runtime. The node serves clients after it has
    /// applied the entry that opens its incarnation.
    pub fn start(&self, parts: DataPlaneParts) {
        let DataPlaneParts {
            consensus,
            peers,
            next_epoch,
        } = parts;
        let running = RunningParts {
            consensus: consensus.clone(),
            peers: peers.clone(),
        };
        if self.0.running.set(running.clone()).is_err() {
            error!("the data plane was started twice");
            return;
        }
        consensus.with_machine(|machine| self.0.sharding.update_table(machine));
        let mut tasks = self.0.tasks.lock();
        tasks.spawn(run_notifier(self.0.clone(), running.clone()));
        tasks.spawn(open_incarnations(self.0.clone(), next_epoch));
        tasks.spawn(run_forwarder(self.0.clone(), consensus.clone(), peers));
        tasks.spawn(close_dismissed(self.0.clone(), consensus.clone()));
        tasks.spawn(watch_role(self.0.clone(), consensus));
        tasks.spawn(stats::restore_totals(self.0.clone(), running.clone()));
        tasks.spawn(sample_tubes(self.0.clone(), running.clone()));
        tasks.spawn(serve_reads(self.0.clone(), running));
        tasks.spawn(check_timeouts(self.0.clone()));
    }

    /// Aborts the tasks that [`Self::start`] spawned, without notifying the sessions.
    pub async fn shutdown(&self) {
        let mut tasks = std::mem::take(&mut *self.0.tasks.lock());
        tasks.shutdown().await;
    }

    /// Watches whether this node serves clients.
    pub fn serving_state(&self) -> watch::Receiver<ServingState> {
        self.0.serving_state.subscribe()
    }

    /// Records whether the beanstalkd frontend has opened its listeners.
    pub fn set_listening(&self, is_listening: bool) {
        self.0.is_listening.store(is_listening, Ordering::Release);
    }

    /// Enables or disables drain mode (SIGUSR1), in which this node replies `DRAINING` to puts.
    pub fn drain_puts(&self, enabled: bool) {
        self.0
            .with_sessions(|sessions| sessions.drain_mode = enabled);
    }

    /// Closes all sessions gracefully for a shutdown. This cannot be undone.
    ///
    /// New sessions are refused, and each existing one closes when its submitted commands have been
    /// answered. Those that remain after half of `timeout` are closed anyway. The wait ends when
    /// the log has recorded the end of all sessions and the open HTTP requests have ended, or after
    /// `timeout`. The node then fences itself and sends its final counters to its peers.
    pub async fn close_sessions(&self, timeout: Duration) {
        self.0.stopping.send_replace(true);
        let deadline = tokio::time::Instant::now() + timeout;
        let now = time::now();
        self.0
            .with_sessions(|sessions| sessions.begin_shutdown(now));
        let halfway = tokio::time::Instant::now() + timeout / 2;
        let mut applied = self
            .0
            .running
            .get()
            .map(|running| running.consensus.applied());
        loop {
            let (open_sessions, batches) = self.0.with_sessions(|sessions| sessions.outstanding());
            let routed_clients = self.0.sharding.routed_clients();
            let requests = Arc::strong_count(&self.0.open_requests) - 1;
            if open_sessions == 0 && batches == 0 && routed_clients == 0 && requests == 0 {
                break;
            }
            let now = tokio::time::Instant::now();
            if now >= halfway {
                self.0
                    .with_sessions(|sessions| sessions.close_all(CloseReason::Drained));
            }
            if now >= deadline {
                warn!(
                    sessions = open_sessions,
                    batches,
                    routed = routed_clients,
                    requests,
                    "timed out waiting for sessions to end"
                );
                break;
            }
            let next_apply = async {
                match &mut applied {
                    Some(applied) => drop(applied.changed().await),
                    None => std::future::pending().await,
                }
            };
            // Check again after the next entry, or after the interval.
            let _ = tokio::time::timeout(BUSY_CHECK_INTERVAL, next_apply).await;
        }
        self.0
            .with_sessions(|sessions| sessions.fence(CloseReason::Drained));
        if let Some(running) = self.0.running.get() {
            stats::share_totals(&self.0, running).await;
        }
    }

    /// With a reason, closes all sessions and opens no new incarnation, so that the node serves no
    /// clients. `None` lifts the block.
    pub fn block_clients(&self, reason: Option<&'static str>) {
        let changed = self
            .0
            .block_reason
            .send_if_modified(|current| std::mem::replace(current, reason) != reason);
        if !changed {
            return;
        }
        if let Some(reason) = reason {
            self.0.serving_state.send_if_modified(|state| {
                let is_closed = matches!(state, ServingState::Closed { .. });
                if is_closed {
                    *state = ServingState::Closed { reason };
                }
                is_closed
            });
            self.0.with_sessions(|sessions| {
                if sessions.phase() != Phase::Fenced {
                    sessions.fence(CloseReason::Fenced);
                }
            });
        }
    }

    /// Returns the time since the latest ping from a leader with a quorum, or `None` if there has
    /// been none.
    pub fn leader_contact_age(&self) -> Option<Duration> {
        let last_contact = *self.0.last_leader_contact.lock();
        last_contact.map(|last_contact| time::now().saturating_duration_since(last_contact))
    }

    /// Whether this node serves clients and has had contact with a leader within
    /// [`NodeSettings::ready_within`].
    pub fn is_ready(&self) -> bool {
        matches!(*self.0.serving_state.borrow(), ServingState::Open { .. })
            && self
                .leader_contact_age()
                .is_some_and(|age| age <= self.0.settings.ready_within())
    }

    /// Returns the metrics of the data plane. Clones share them.
    pub fn metrics(&self) -> NodeMetrics {
        self.0.with_sessions(|sessions| sessions.metrics.clone())
    }

    /// Returns the pool from which all frontends reserve memory before they read a body.
    pub fn body_pool(&self) -> &Arc<BodyPool> {
        &self.0.body_pool
    }

    /// Returns this node's own command and connection counters.
    pub fn counters(&self) -> Counters {
        self.0.with_sessions(|sessions| sessions.counters)
    }

    /// Reads the metrics of the managed queues. `read` must be quick, because it can block `apply`.
    pub fn queue_metrics<R>(&self, read: impl FnOnce(&QueueMetrics) -> R) -> R {
        read(&self.0.queue_metrics.lock())
    }

    /// Reads this node's samples of the tubes. `read` must be quick, because it can block `apply`.
    pub fn tube_series<R>(
        &self,
        read: impl FnOnce(&crate::stats::tube_series::TubeSeries) -> R,
    ) -> R {
        read(&self.0.tube_series.lock())
    }

    /// Returns the settings with which the node was started.
    pub fn settings(&self) -> &NodeSettings {
        &self.0.settings
    }

    /// Reads the state machine as this node has applied it, without a read index. Returns `None`
    /// before [`Self::start`] and while a snapshot is being installed. `read` must be quick,
    /// because it blocks `apply`.
    pub fn with_machine<R>(&self, read: impl FnOnce(&trellis_queue::Machine) -> R) -> Option<R> {
        self.0.running.get()?.consensus.with_complete_machine(read)
    }

    /// Returns whether the delivery that `delivered` describes continues, as far as this node
    /// knows. Call it after the last wait before the message is sent (design 7.15).
    pub fn is_in_flight(&self, delivered: &trellis_queue::managed::MessageView) -> bool {
        let clock = self.cluster_time().unwrap_or_default();
        let is_in_flight = self.with_machine(|machine| {
            let deadline = machine.deadline(delivered.job)?;
            let current = machine.message(delivered.job)?;
            Some(current.attempt == delivered.attempt && clock < deadline)
        });
        is_in_flight.flatten().unwrap_or(false)
    }

    /// Keeps the body of a job readable, even if the job is deleted. Call this inside the
    /// [`Self::with_machine`] closure that found the job.
    pub fn pin_body(&self, job: JobId, bytes: u32) -> PinnedBody {
        self.0.bodies.pin_body(job, bytes)
    }

    /// See [`BodyStore::has_backlog`].
    pub fn has_storage_backlog(&self) -> bool {
        self.0.bodies.has_backlog()
    }

    /// Counts a tube or queue that does not exist yet against the *share* of `client`, which is the
    /// number of tubes or queues that one client may have. `is_own` returns whether a name belongs
    /// to the client.
    pub async fn claim_tube(
        &self,
        client: &str,
        tube: (TubeKind, &TubeName),
        is_own: impl Fn(&TubeName) -> bool,
    ) -> Result<(), ShareExhausted> {
        match self.0.consensus() {
            Some(consensus) => {
                self.0
                    .tube_shares
                    .claim(consensus, client, tube, is_own)
                    .await
            }
            None => Ok(()),
        }
    }

    /// Returns this node's clock reading, for responses to hellos and vote requests.
    pub fn clock_report(&self) -> pb::Clock {
        self.0.clock.reading().into()
    }

    /// Whether the leader may delay its commit notices to this node.
    ///
    /// The leader recognizes the entries that have a reply for this node. It does not know the
    /// reserves that wait in several groups, which watch all entries.
    pub(crate) fn is_idle(&self) -> bool {
        self.0.sharding.notifier.is_idle()
    }

    /// Asks the other nodes which tubes are unused, so that a read can hide them. If `tube` is
    /// given, only that one is considered.
    pub async fn unused_tubes(&self, tube: Option<&TubeName>) -> UnusedTubes {
        match self.0.running.get() {
            Some(running) => find_unused_tubes(&self.0, running, tube).await,
            None => UnusedTubes::default(),
        }
    }

    /// Records the clock reading in a hello response that has just arrived from `node`.
    pub fn on_clock_report(&self, node: NodeId, clock: pb::Clock) {
        self.0.clock.record_reading(node, clock.into());
    }

    /// Returns this node's estimate of cluster time, or `None` before the first ping from a leader.
    pub fn cluster_time(&self) -> Option<Timestamp> {
        self.0.clock.now()
    }

    /// Returns calendar time, which is the median of the voters' wall clocks, in milliseconds
    /// since 1970. Unlike cluster time, it can jump in either direction.
    pub fn wall_ms(&self) -> u64 {
        self.0.clock.calendar_ms()
    }

    /// Whether the leader task is running on this node.
    pub fn is_leader(&self) -> bool {
        self.0.leader.lock().is_some()
    }

    /// Whether this node leads and considers an incarnation of `node` live.
    pub fn is_live(&self, node: NodeId) -> bool {
        let leader = self.0.leader.lock().clone();
        leader.is_some_and(|leader| {
            leader
                .live_incarnations()
                .iter()
                .any(|incarnation| incarnation.node == node)
        })
    }

    /// Proposes `commands` in one entry, and returns its index once this node has applied it. Only
    /// the leader can do this. After [`LeaderCommandError::Failed`], the entry may still be
    /// committed.
    pub async fn propose(&self, commands: Vec<LeaderCommand>) -> Result<u64, LeaderCommandError> {
        let leader = self.0.leader.lock().clone();
        let leader = leader.ok_or(LeaderCommandError::NotLeader)?;
        let (done, result) = oneshot::channel();
        leader
            .events
            .send(LeaderEvent::Propose { commands, done })
            .await
            .map_err(|_| LeaderCommandError::NotLeader)?;
        match result.await {
            Ok(result) => result.map_err(LeaderCommandError::Failed),
            Err(_) => Err(LeaderCommandError::Failed("the term ended".to_owned())),
        }
    }

    /// Serves a forward stream. If `from` is given, the stream must belong to an incarnation of
    /// that node.
    pub fn forward(
        &self,
        from: Option<NodeId>,
        upstream: impl futures::Stream<Item = Result<pb::ForwardUpstream, Status>> + Send + 'static,
    ) -> BoxStream<'static, Result<pb::ForwardDownstream, Status>> {
        serve_forward(self.0.clone(), from, upstream)
    }

    /// Serves the `ReadIndex` call. Fails with `FAILED_PRECONDITION` if this node does not lead,
    /// and with `UNAVAILABLE` if it is starting or no majority confirms it.
    pub async fn read_index(
        &self,
        from: Option<NodeId>,
        request: pb::ReadIndexRequest,
    ) -> Result<pb::ReadIndexReply, Status> {
        let (index, timestamp) = self.0.read_index(from.zip(request.vote)).await?;
        if let Some(consensus) = self.0.consensus() {
            consensus.announce_commit(index);
        }
        Ok(pb::ReadIndexReply {
            index,
            cluster_time_ms: timestamp.0,
        })
    }

    /// Returns the beanstalkd clients of this group that have recently polled `tube` (any tube if
    /// `None`), and whether the list was truncated.
    pub async fn pollers(&self, tube: Option<&TubeName>) -> (Vec<pb::Poller>, bool) {
        match self.0.running.get() {
            Some(running) => stats::collect_pollers(&self.0, running, tube).await,
            None => (Vec::new(), false),
        }
    }

    /// Serves the `Census` call, which returns this node's counters and exchanges cumulative
    /// totals. Fails with `INVALID_ARGUMENT` if the tube name is invalid.
    pub fn census(&self, request: &pb::CensusRequest) -> Result<pb::CensusReply, Status> {
        let tube = request
            .tube
            .as_ref()
            .map(|name| TubeName::parse(name))
            .transpose()
            .map_err(|error| Status::invalid_argument(error.to_string()))?;
        if request.lists_pollers {
            return Ok(self
                .0
                .with_sessions(|table| table.pollers(tube.as_ref(), time::now())));
        }
        self.0
            .refused_reports
            .lock()
            .merge(&request.refused_reports);
        let mut reply = self.0.local_counters(tube.as_ref());
        if !request.totals.is_empty() {
            reply.totals = self.0.merge_totals(&request.totals);
        }
        if request.counts_workers {
            reply.worker_census = self.local_census();
        }
        if request.counts_workers || !request.totals.is_empty() {
            self.expire_refused_reports();
            reply.refused_reports = self.0.refused_reports.lock().encode();
        }
        Ok(reply)
    }

    /// Serves the `IdleReferences` call.
    pub fn idle_references(&self, request: &pb::IdleReferencesRequest) -> pb::IdleReferencesReply {
        serve_idle_references(&self.0, request)
    }

    /// Serves the `HasSession` call.
    pub fn has_session(&self, session: pb::SessionId) -> pb::HasSessionReply {
        let session = SessionId {
            incarnation: session.incarnation.unwrap_or_default().into(),
            connection: ConnectionId(session.connection),
        };
        let (incarnation_exists, exists) = self
            .0
            .with_sessions(|sessions| sessions.has_session(session));
        pb::HasSessionReply {
            exists,
            incarnation_exists,
        }
    }
}
