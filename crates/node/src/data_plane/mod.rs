mod claims;
mod context;
mod control;
mod discards;
mod drain;
mod fencing;
mod incidents;
mod read_queue;
mod reads;
mod serving_state;
mod stats;
mod submit;
mod worker;

use std::{
    io,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, AtomicU32, Ordering},
    },
    time::{Duration, Instant},
};

use futures::stream::BoxStream;
use parking_lot::Mutex;
use tokio::{
    sync::{Notify, oneshot, watch},
    task::JoinSet,
};
use tonic::Status;
use tracing::{error, warn};
use trellis_consensus::{BodyStore, Consensus, DiskQuota, PinnedBody};
use trellis_queue::LeaderCommand;
use trellis_rpc::pb;
use trellis_types::{ConnectionId, Epoch, JobId, NodeId, SessionId, Timestamp, TubeName};

use crate::{
    Budget, CloseReason, ClusterClock, Counters, DataPlaneObserver, NodeMetrics, NodeSettings,
    OpenSessionError, QueueMetrics, ReplyQueue, ReplySink, Session, WallClock,
    drain_policy::ClientDrain,
    groups::{self, ShardingState},
    leader::{LeaderEvent, LeaderHandle, serve_forward, watch_role},
    peer_calls::PeerCalls,
    session::{Phase, SessionTable, run_forwarder},
    totals::TotalsTable,
};
use fencing::{check_timeouts, open_incarnations};
use read_queue::ReadQueue;
use reads::serve_reads;

pub use drain::DrainGuard;
pub(crate) use drain::LOAD_BALANCER_DELAY;
pub use serving_state::ServingState;
pub use submit::SubmitError;
pub use worker::Worker;

/// How often leases and overdue commands are looked at.
const BUSY_CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// The same while nobody waits for a leader: whoever comes then waits for seconds before it matters.
const IDLE_CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// How exactly the end of the lease is looked at.
const FENCE_SLACK: Duration = Duration::from_millis(10);

/// The core of a node that takes part in a cluster: its sessions, its side of the protocol with
/// the leader, and the leader's side whenever it leads.
///
/// It is made first, so that its [`listener`](Self::listener) can be given to consensus, and
/// started when Raft runs.
#[derive(Clone)]
pub struct DataPlane(pub(crate) Arc<NodeContext>);

/// What a core needs to run.
pub struct DataPlaneParts {
    /// Of this node, built with [`Core::listener`] and running.
    pub consensus: Consensus,
    /// The other nodes.
    pub peers: Arc<dyn PeerCalls>,
    /// Raises the run counter on disk and syncs it: called before every new origin, where blocking
    /// is allowed. An error is a failed disk: the process stops.
    pub next_epoch: Arc<dyn Fn() -> io::Result<Epoch> + Send + Sync>,
}

/// Why the leader did not do what it was asked to.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LeaderCommandError {
    /// This node does not lead.
    #[error("this node is not the leader")]
    NotLeader,
    /// It may or may not have been done.
    #[error("the proposal failed: {0}")]
    Failed(String),
}

pub(crate) struct NodeContext {
    pub(crate) node_id: NodeId,
    pub(crate) settings: NodeSettings,
    pub(crate) sessions: Mutex<SessionTable>,
    pub(crate) budget: Arc<Budget>,
    pub(crate) sharding: ShardingState,
    pub(crate) bodies: Arc<dyn BodyStore>,
    pub(crate) clock: ClusterClock,
    /// Wakes the forwarder.
    pub(crate) forwarder_wakeup: Notify,
    /// Wakes who looks after leases and the like: something is due earlier than it was.
    timeouts_wakeup: Notify,
    pub(crate) phase: watch::Sender<Phase>,
    pub(crate) reads: ReadQueue,
    pub(crate) leader: Mutex<Option<LeaderHandle>>,
    /// What the disks of a majority have, while this node leads.
    pub(crate) disk_quota: DiskQuota,
    /// The feature level of a cluster that this node forms; 0 if it forms none.
    pub(crate) initial_level: AtomicU32,
    pub(crate) started_at: Instant,
    /// See [`Core::report_incident`].
    incidents: Mutex<crate::incidents::Incidents>,
    pub(crate) discards: Mutex<discards::DiscardLog>,
    pub(crate) queue_metrics: Mutex<QueueMetrics>,
    running: OnceLock<RunningParts>,
    serving_state: watch::Sender<ServingState>,
    /// False while a door is about to open its addresses.
    is_listening: AtomicBool,
    /// When a leader that counts was last heard.
    last_leader_contact: Mutex<Option<Instant>>,
    /// Set once the node drains. The drain waits for all receivers to be dropped.
    pub(crate) drain: watch::Sender<Option<ClientDrain>>,
    /// When a client last connected or made a request without a connection.
    last_arrival: Mutex<Option<Instant>>,
    totals: Mutex<TotalsTable>,
    /// No new origin after this one.
    stopping: Mutex<bool>,
    /// Why no client may be served, as long as that is so.
    block_reason: watch::Sender<Option<&'static str>>,
    tasks: Mutex<JoinSet<()>>,
}

#[derive(Clone)]
pub(crate) struct RunningParts {
    pub(crate) consensus: Consensus,
    pub(crate) peers: Arc<dyn PeerCalls>,
}

impl DataPlane {
    /// A core that does not serve yet. `bodies` are those of the state store.
    pub fn new(node_id: NodeId, settings: NodeSettings, bodies: Arc<dyn BodyStore>) -> Self {
        Self::with_wall_clock(WallClock::default(), node_id, settings, bodies)
    }

    /// As [`Self::new`], on a machine whose wall clock is `wall`.
    pub fn with_wall_clock(
        wall_clock: WallClock,
        node_id: NodeId,
        settings: NodeSettings,
        bodies: Arc<dyn BodyStore>,
    ) -> Self {
        let budget = Arc::new(Budget::new(settings.pending_bytes_max));
        let sessions = SessionTable::new(
            budget.clone(),
            settings.commit_timeout,
            settings.connections_max,
        );
        Self(Arc::new(NodeContext {
            node_id,
            settings,
            sessions: Mutex::new(sessions),
            budget,
            sharding: ShardingState::default(),
            bodies,
            clock: ClusterClock::new(wall_clock),
            forwarder_wakeup: Notify::new(),
            timeouts_wakeup: Notify::new(),
            phase: watch::Sender::new(Phase::Fenced),
            reads: ReadQueue::default(),
            leader: Mutex::new(None),
            disk_quota: DiskQuota::default(),
            initial_level: AtomicU32::new(0),
            started_at: crate::now(),
            incidents: Mutex::default(),
            discards: Mutex::default(),
            queue_metrics: Mutex::default(),
            running: OnceLock::new(),
            serving_state: watch::Sender::new(ServingState::Closed { reason: "starting" }),
            is_listening: AtomicBool::new(true),
            last_leader_contact: Mutex::new(None),
            drain: watch::Sender::new(None),
            last_arrival: Mutex::new(None),
            totals: Mutex::default(),
            stopping: Mutex::new(false),
            block_reason: watch::Sender::new(None),
            tasks: Mutex::new(JoinSet::new()),
        }))
    }

    /// What consensus is to be built with.
    pub fn apply_observer(&self) -> DataPlaneObserver {
        DataPlaneObserver::new(self.0.clone())
    }

    /// Starts everything; to be called once, inside a runtime. Clients are served when this node
    /// has applied its own OpenOrigin.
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
            error!("the core was started twice");
            return;
        }
        consensus.with_machine(|machine| self.0.sharding.update_table(machine));
        let mut tasks = self.0.tasks.lock();
        tasks.spawn(groups::run_notifier(self.0.clone(), running.clone()));
        tasks.spawn(open_incarnations(self.0.clone(), next_epoch));
        tasks.spawn(run_forwarder(self.0.clone(), consensus.clone(), peers));
        tasks.spawn(watch_role(self.0.clone(), consensus));
        tasks.spawn(stats::restore_totals(self.0.clone(), running.clone()));
        tasks.spawn(serve_reads(self.0.clone(), running));
        tasks.spawn(check_timeouts(self.0.clone()));
    }

    /// Ends all tasks. Sessions are not told.
    pub async fn shutdown(&self) {
        let mut tasks = std::mem::take(&mut *self.0.tasks.lock());
        tasks.shutdown().await;
    }

    /// Whether clients are served.
    pub fn serving_state(&self) -> watch::Receiver<ServingState> {
        self.0.serving_state.subscribe()
    }

    /// Whether the door that clients come through has opened its addresses.
    pub fn set_listening(&self, is_listening: bool) {
        self.0.is_listening.store(is_listening, Ordering::Release);
    }

    /// A new client.
    ///
    /// # Errors
    ///
    /// [`Refused`]: the node does not serve, or has as many clients as it may have.
    pub fn connect(&self, sink: Arc<dyn ReplySink>) -> Result<Session, OpenSessionError> {
        *self.0.last_arrival.lock() = Some(crate::now());
        if let Some(table) = self.0.sharding.table() {
            return groups::connect(self, table, sink);
        }
        let reply_queue = ReplyQueue::new(sink);
        let id = self
            .0
            .with_sessions(|sessions| sessions.open_beanstalk_session(reply_queue.clone()))?;
        Ok(Session::new(id, reply_queue, self.0.clone()))
    }

    /// Whether puts of this node's clients get `DRAINING` (SIGUSR1).
    pub fn drain_puts(&self, enabled: bool) {
        self.0
            .with_sessions(|sessions| sessions.drain_mode = enabled);
    }

    /// Lets go of all clients in good order: no new ones, what is under way is answered, then
    /// every session is closed. Returns when all are gone and the cluster knows, or after
    /// `timeout`. There is no way back.
    pub async fn close_sessions(&self, timeout: Duration) {
        *self.0.stopping.lock() = true;
        let deadline = tokio::time::Instant::now() + timeout;
        let now = crate::now();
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
            if open_sessions == 0 && batches == 0 && routed_clients == 0 {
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
            // Whatever comes first.
            let _ = tokio::time::timeout(BUSY_CHECK_INTERVAL, next_apply).await;
        }
        self.0
            .with_sessions(|sessions| sessions.fence(CloseReason::Drained));
        if let Some(running) = self.0.running.get() {
            stats::share_totals(&self.0, running).await;
        }
    }

    /// Lets no client in for as long as there is a reason, and gives up those who are there.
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

    /// How long ago a leader that counts was heard; `None` if none was since the start.
    pub fn leader_contact_age(&self) -> Option<Duration> {
        let last_contact = *self.0.last_leader_contact.lock();
        last_contact.map(|last_contact| crate::now().saturating_duration_since(last_contact))
    }

    /// Ready means: listeners open and a counting leader heard lately enough.
    pub fn is_ready(&self) -> bool {
        matches!(*self.0.serving_state.borrow(), ServingState::Open { .. })
            && self
                .leader_contact_age()
                .is_some_and(|age| age <= self.0.settings.ready_within())
    }

    /// What this node measures by itself. Cloning shares the histograms.
    pub fn metrics(&self) -> NodeMetrics {
        self.0.with_sessions(|sessions| sessions.metrics.clone())
    }

    /// What the front end of this node counts.
    pub fn counters(&self) -> Counters {
        self.0.with_sessions(|sessions| sessions.counters)
    }

    /// Reads the metrics of the managed queues. `apply` waits meanwhile.
    pub fn queue_metrics<R>(&self, read: impl FnOnce(&QueueMetrics) -> R) -> R {
        read(&self.0.queue_metrics.lock())
    }

    /// A short look at the replicated state as this node has applied it; `None` before the start.
    /// Apply waits meanwhile.
    pub fn with_machine<R>(&self, read: impl FnOnce(&trellis_queue::Machine) -> R) -> Option<R> {
        self.0
            .running
            .get()
            .map(|running| running.consensus.with_machine(read))
    }

    /// The content of a job that a [`look`](Self::look) finds. To be asked for during that look: from then on it is kept.
    pub fn pin_body(&self, job: JobId, bytes: u32) -> PinnedBody {
        self.0.bodies.pin_body(job, bytes)
    }

    /// This node's clock, for answers to hello and to requests for votes.
    pub fn clock_report(&self) -> pb::Clock {
        self.0.clock.reading().into()
    }

    /// Whether no client of this node is waiting for a commit.
    pub(crate) fn is_idle(&self) -> bool {
        !self.0.sessions.lock().may_have_waiting_client()
    }

    /// What another node said of its clock in an answer to hello, just now.
    pub fn on_clock_report(&self, node: NodeId, clock: pb::Clock) {
        self.0.clock.record_reading(node, clock.into());
    }

    /// Forgets the clocks of nodes for which `keep` is false.
    pub fn retain_clocks(&self, keep: impl Fn(NodeId) -> bool) {
        self.0.clock.retain_peers(keep);
    }

    /// Cluster time as this node estimates it.
    pub fn cluster_time(&self) -> Option<Timestamp> {
        self.0.clock.now()
    }

    /// Milliseconds since 1970, by the clocks of most nodes. It may jump; cluster time does not.
    pub fn wall_ms(&self) -> u64 {
        self.0.clock.median_wall_ms()
    }

    /// Whether this node leads, as far as it knows.
    pub fn is_leader(&self) -> bool {
        self.0.leader.lock().is_some()
    }

    /// Leader only: whether an open origin of `node` is present. `false` on any other node.
    pub fn is_live(&self, node: NodeId) -> bool {
        let leader = self.0.leader.lock().clone();
        leader.is_some_and(|leader| {
            leader
                .live_incarnations()
                .iter()
                .any(|incarnation| incarnation.node == node)
        })
    }

    /// Leader only: proposes commands of the leader itself as one entry; the index at which this
    /// node has applied it.
    ///
    /// # Errors
    ///
    /// [`LeadError`]; after `Failed` it may have been done all the same.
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

    /// Serves a `Forward` call. `from` is who sends it, if the caller knows.
    pub fn forward(
        &self,
        from: Option<NodeId>,
        upstream: impl futures::Stream<Item = Result<pb::ForwardUpstream, Status>> + Send + 'static,
    ) -> BoxStream<'static, Result<pb::ForwardDownstream, Status>> {
        serve_forward(self.0.clone(), from, upstream)
    }

    /// Serves the `ReadIndex` call.
    ///
    /// # Errors
    ///
    /// FAILED_PRECONDITION if this node does not lead, UNAVAILABLE if no majority acknowledges it.
    pub async fn read_index(&self) -> Result<pb::ReadIndexReply, Status> {
        let (index, timestamp) = self.0.read_index().await?;
        Ok(pb::ReadIndexReply {
            index,
            cluster_time_ms: timestamp.0,
        })
    }

    /// Serves the `Census` call.
    ///
    /// # Errors
    ///
    /// INVALID_ARGUMENT if the tube has no tube's name.
    pub fn census(&self, request: &pb::CensusRequest) -> Result<pb::CensusReply, Status> {
        let tube = request
            .tube
            .as_ref()
            .map(|name| TubeName::parse(name))
            .transpose()
            .map_err(|error| Status::invalid_argument(error.to_string()))?;
        Ok(pb::CensusReply {
            totals: match request.totals.is_empty() {
                true => Vec::new(),
                false => self.0.merge_totals(&request.totals),
            },
            ..self.0.local_counters(tube.as_ref())
        })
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
