mod asking;
mod census;
mod discards;
mod doors;
mod holders;
mod incidents;
mod inner;
mod read_queue;
mod reads;
mod shedding;
mod tasks;
mod view;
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
use trellis_consensus::{Bodies, Consensus, Owed, Room};
use trellis_queue::LeaderCommand;
use trellis_rpc::pb;
use trellis_types::{ConnectionId, JobId, NodeId, Run, SessionId, Timestamp, TubeName};

use crate::{
    Budget, Clocks, CloseReason, CoreListener, Counters, Line, NodeMetrics, NodeSettings,
    QueueMetrics, Refused, ReplySink, Session, WallClock,
    groups::{self, Groups},
    leader::{LeaderEvent, LeaderHandle, serve_forward, watch_role},
    origin::{Origin, Phase, forward},
    peer_calls::PeerCalls,
    shedding::Shedding,
    totals::Totals,
};
use read_queue::ReadQueue;
use reads::serve_reads;
use tasks::{draw_runs, look_after};

pub use asking::Unanswered;
pub use doors::DoorState;
pub use shedding::DrainGuard;
pub(crate) use shedding::NOTICED_WITHIN;
pub use worker::Worker;

/// How often leases and overdue commands are looked at.
const LOOK_INTERVAL: Duration = Duration::from_millis(100);
/// The same while nobody waits for a leader: whoever comes then waits for seconds before it matters.
const IDLE_LOOK_INTERVAL: Duration = Duration::from_millis(500);
/// How exactly the end of the lease is looked at.
const FENCE_LOOK: Duration = Duration::from_millis(10);

/// The core of a node that takes part in a cluster: its sessions, its side of the protocol with
/// the leader, and the leader's side whenever it leads.
///
/// It is made first, so that its [`listener`](Self::listener) can be given to consensus, and
/// started when Raft runs.
#[derive(Clone)]
pub struct Core(pub(crate) Arc<Inner>);

/// What a core needs to run.
pub struct CoreParts {
    /// Of this node, built with [`Core::listener`] and running.
    pub consensus: Consensus,
    /// The other nodes.
    pub peers: Arc<dyn PeerCalls>,
    /// Raises the run counter on disk and syncs it: called before every new origin, where blocking
    /// is allowed. An error is a failed disk: the process stops.
    pub next_run: Arc<dyn Fn() -> io::Result<Run> + Send + Sync>,
}

/// Why the leader did not do what it was asked to.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LeadError {
    /// This node does not lead.
    #[error("this node is not the leader")]
    NotLeader,
    /// It may or may not have been done.
    #[error("the proposal failed: {0}")]
    Failed(String),
}

pub(crate) struct Inner {
    pub(crate) me: NodeId,
    pub(crate) settings: NodeSettings,
    pub(crate) origin: Mutex<Origin>,
    pub(crate) budget: Arc<Budget>,
    pub(crate) groups: Groups,
    pub(crate) bodies: Arc<dyn Bodies>,
    pub(crate) clocks: Clocks,
    /// Wakes the forwarder.
    pub(crate) forward_wake: Notify,
    /// Wakes who looks after leases and the like: something is due earlier than it was.
    look: Notify,
    pub(crate) phase: watch::Sender<Phase>,
    pub(crate) reads: ReadQueue,
    pub(crate) leading: Mutex<Option<LeaderHandle>>,
    /// What the disks of a majority have, while this node leads.
    pub(crate) room: Room,
    /// The feature level of a cluster that this node forms; 0 if it forms none.
    pub(crate) first_level: AtomicU32,
    pub(crate) started: Instant,
    /// See [`Core::report_incident`].
    incidents: Mutex<crate::incidents::Incidents>,
    pub(crate) discards: Mutex<discards::DiscardLog>,
    pub(crate) queue_metrics: Mutex<QueueMetrics>,
    running: OnceLock<Running>,
    doors: watch::Sender<DoorState>,
    /// False while a door is about to open its addresses.
    listens: AtomicBool,
    /// When a leader that counts was last heard.
    heard: Mutex<Option<Instant>>,
    /// Set once the node drains. The drain waits for all receivers to be dropped.
    pub(crate) shedding: watch::Sender<Option<Shedding>>,
    /// When a client last connected or made a request without a connection.
    last_arrival: Mutex<Option<Instant>>,
    totals: Mutex<Totals>,
    /// No new origin after this one.
    stopping: Mutex<bool>,
    /// Why no client may be served, as long as that is so.
    shut: watch::Sender<Option<&'static str>>,
    tasks: Mutex<JoinSet<()>>,
}

#[derive(Clone)]
pub(crate) struct Running {
    pub(crate) consensus: Consensus,
    pub(crate) peers: Arc<dyn PeerCalls>,
}

impl Core {
    /// A core that does not serve yet. `bodies` are those of the state store.
    pub fn new(me: NodeId, settings: NodeSettings, bodies: Arc<dyn Bodies>) -> Self {
        Self::beside(WallClock::default(), me, settings, bodies)
    }

    /// As [`Self::new`], on a machine whose wall clock is `wall`.
    pub fn beside(
        wall: WallClock,
        me: NodeId,
        settings: NodeSettings,
        bodies: Arc<dyn Bodies>,
    ) -> Self {
        let budget = Arc::new(Budget::new(settings.pending_bytes_max));
        let origin = Origin::new(
            budget.clone(),
            settings.commit_timeout,
            settings.connections_max,
        );
        Self(Arc::new(Inner {
            me,
            settings,
            origin: Mutex::new(origin),
            budget,
            groups: Groups::default(),
            bodies,
            clocks: Clocks::beside(wall),
            forward_wake: Notify::new(),
            look: Notify::new(),
            phase: watch::Sender::new(Phase::Fenced),
            reads: ReadQueue::default(),
            leading: Mutex::new(None),
            room: Room::default(),
            first_level: AtomicU32::new(0),
            started: crate::now(),
            incidents: Mutex::default(),
            discards: Mutex::default(),
            queue_metrics: Mutex::default(),
            running: OnceLock::new(),
            doors: watch::Sender::new(DoorState::Closed { why: "starting" }),
            listens: AtomicBool::new(true),
            heard: Mutex::new(None),
            shedding: watch::Sender::new(None),
            last_arrival: Mutex::new(None),
            totals: Mutex::default(),
            stopping: Mutex::new(false),
            shut: watch::Sender::new(None),
            tasks: Mutex::new(JoinSet::new()),
        }))
    }

    /// What consensus is to be built with.
    pub fn listener(&self) -> CoreListener {
        CoreListener::new(self.0.clone())
    }

    /// Starts everything; to be called once, inside a runtime. Clients are served when this node
    /// has applied its own OpenOrigin.
    pub fn start(&self, parts: CoreParts) {
        let CoreParts {
            consensus,
            peers,
            next_run,
        } = parts;
        let running = Running {
            consensus: consensus.clone(),
            peers: peers.clone(),
        };
        if self.0.running.set(running.clone()).is_err() {
            error!("the core was started twice");
            return;
        }
        consensus.with_machine(|machine| self.0.groups.learn(machine));
        let mut tasks = self.0.tasks.lock();
        tasks.spawn(groups::notify(self.0.clone(), running.clone()));
        tasks.spawn(draw_runs(self.0.clone(), next_run));
        tasks.spawn(forward(self.0.clone(), consensus.clone(), peers));
        tasks.spawn(watch_role(self.0.clone(), consensus));
        tasks.spawn(census::restore_totals(self.0.clone(), running.clone()));
        tasks.spawn(serve_reads(self.0.clone(), running));
        tasks.spawn(look_after(self.0.clone()));
    }

    /// Ends all tasks. Sessions are not told.
    pub async fn shutdown(&self) {
        let mut tasks = std::mem::take(&mut *self.0.tasks.lock());
        tasks.shutdown().await;
    }

    /// Whether clients are served.
    pub fn doors(&self) -> watch::Receiver<DoorState> {
        self.0.doors.subscribe()
    }

    /// Whether the door that clients come through has opened its addresses.
    pub fn listens(&self, listens: bool) {
        self.0.listens.store(listens, Ordering::Release);
    }

    /// A new client.
    ///
    /// # Errors
    ///
    /// [`Refused`]: the node does not serve, or has as many clients as it may have.
    pub fn connect(&self, sink: Arc<dyn ReplySink>) -> Result<Session, Refused> {
        *self.0.last_arrival.lock() = Some(crate::now());
        if let Some(table) = self.0.groups.table() {
            return groups::connect(self, table, sink);
        }
        let line = Line::new(sink);
        let id = self.0.with_origin(|origin| origin.connect(line.clone()))?;
        Ok(Session::new(id, line, self.0.clone()))
    }

    /// Whether puts of this node's clients get `DRAINING` (SIGUSR1).
    pub fn drain_puts(&self, on: bool) {
        self.0.with_origin(|origin| origin.draining = on);
    }

    /// Lets go of all clients in good order: no new ones, what is under way is answered, then
    /// every session is closed. Returns when all are gone and the cluster knows, or after
    /// `timeout`. There is no way back.
    pub async fn release_clients(&self, timeout: Duration) {
        *self.0.stopping.lock() = true;
        let deadline = tokio::time::Instant::now() + timeout;
        let now = crate::now();
        self.0.with_origin(|origin| origin.leave(now));
        let half = tokio::time::Instant::now() + timeout / 2;
        let mut applied = self
            .0
            .running
            .get()
            .map(|running| running.consensus.applied());
        loop {
            let (sessions, batches) = self.0.with_origin(|origin| origin.left());
            let routed = self.0.groups.clients();
            if sessions == 0 && batches == 0 && routed == 0 {
                break;
            }
            let now = tokio::time::Instant::now();
            if now >= half {
                self.0
                    .with_origin(|origin| origin.close_all(CloseReason::Drained));
            }
            if now >= deadline {
                warn!(
                    sessions,
                    batches, routed, "timed out waiting for sessions to end"
                );
                break;
            }
            let change = async {
                match &mut applied {
                    Some(applied) => drop(applied.changed().await),
                    None => std::future::pending().await,
                }
            };
            // Whatever comes first.
            let _ = tokio::time::timeout(LOOK_INTERVAL, change).await;
        }
        self.0
            .with_origin(|origin| origin.fence(CloseReason::Drained));
        if let Some(running) = self.0.running.get() {
            census::share_totals(&self.0, running).await;
        }
    }

    /// Lets no client in for as long as there is a reason, and gives up those who are there.
    pub fn shut(&self, why: Option<&'static str>) {
        let news = self
            .0
            .shut
            .send_if_modified(|known| std::mem::replace(known, why) != why);
        if !news {
            return;
        }
        if let Some(why) = why {
            self.0.doors.send_if_modified(|doors| {
                let closed = matches!(doors, DoorState::Closed { .. });
                if closed {
                    *doors = DoorState::Closed { why };
                }
                closed
            });
            self.0.with_origin(|origin| {
                if origin.phase() != Phase::Fenced {
                    origin.fence(CloseReason::Fenced);
                }
            });
        }
    }

    /// How long ago a leader that counts was heard; `None` if none was since the start.
    pub fn leader_heard(&self) -> Option<Duration> {
        let heard = *self.0.heard.lock();
        heard.map(|heard| crate::now().saturating_duration_since(heard))
    }

    /// Ready means: listeners open and a counting leader heard lately enough.
    pub fn is_ready(&self) -> bool {
        matches!(*self.0.doors.borrow(), DoorState::Open { .. })
            && self
                .leader_heard()
                .is_some_and(|age| age <= self.0.settings.ready_within())
    }

    /// What this node measures by itself. Cloning shares the histograms.
    pub fn metrics(&self) -> NodeMetrics {
        self.0.with_origin(|origin| origin.metrics.clone())
    }

    /// What the front end of this node counts.
    pub fn counters(&self) -> Counters {
        self.0.with_origin(|origin| origin.counters)
    }

    /// Reads the metrics of the managed queues. `apply` waits meanwhile.
    pub fn queue_metrics<R>(&self, read: impl FnOnce(&QueueMetrics) -> R) -> R {
        read(&self.0.queue_metrics.lock())
    }

    /// A short look at the replicated state as this node has applied it; `None` before the start.
    /// Apply waits meanwhile.
    pub fn look<R>(&self, look: impl FnOnce(&trellis_queue::Machine) -> R) -> Option<R> {
        self.0
            .running
            .get()
            .map(|running| running.consensus.with_machine(look))
    }

    /// The content of a job that a [`look`](Self::look) finds. To be asked for during that look: from then on it is kept.
    pub fn body(&self, job: JobId, bytes: u32) -> Owed {
        self.0.bodies.owe(job, bytes)
    }

    /// This node's clock, for answers to hello and to requests for votes.
    pub fn clock_report(&self) -> pb::Clock {
        self.0.clocks.reading().into()
    }

    /// Whether no client of this node is waiting for a commit.
    pub(crate) fn is_idle(&self) -> bool {
        !self.0.origin.lock().may_have_waiting_client()
    }

    /// What another node said of its clock in an answer to hello, just now.
    pub fn learn_clock(&self, node: NodeId, clock: pb::Clock) {
        self.0.clocks.heard(node, clock.into());
    }

    /// Forgets the clocks of nodes for which `keep` is false.
    pub fn retain_clocks(&self, keep: impl Fn(NodeId) -> bool) {
        self.0.clocks.retain(keep);
    }

    /// Cluster time as this node estimates it.
    pub fn cluster_time(&self) -> Option<Timestamp> {
        self.0.clocks.now()
    }

    /// Milliseconds since 1970, by the clocks of most nodes. It may jump; cluster time does not.
    pub fn wall_ms(&self) -> u64 {
        self.0.clocks.wall_ms()
    }

    /// Whether this node leads, as far as it knows.
    pub fn leads(&self) -> bool {
        self.0.leading.lock().is_some()
    }

    /// Leader only: whether an open origin of `node` is present. `false` on any other node.
    pub fn is_present(&self, node: NodeId) -> bool {
        let leading = self.0.leading.lock().clone();
        leading.is_some_and(|leading| leading.present().iter().any(|origin| origin.node == node))
    }

    /// Leader only: proposes commands of the leader itself as one entry; the index at which this
    /// node has applied it.
    ///
    /// # Errors
    ///
    /// [`LeadError`]; after `Failed` it may have been done all the same.
    pub async fn propose(&self, commands: Vec<LeaderCommand>) -> Result<u64, LeadError> {
        let leading = self.0.leading.lock().clone();
        let leading = leading.ok_or(LeadError::NotLeader)?;
        let (done, result) = oneshot::channel();
        leading
            .events
            .send(LeaderEvent::Lead { commands, done })
            .await
            .map_err(|_| LeadError::NotLeader)?;
        match result.await {
            Ok(result) => result.map_err(LeadError::Failed),
            Err(_) => Err(LeadError::Failed("the term ended".to_owned())),
        }
    }

    /// Serves a `Forward` call. `from` is who sends it, if the caller knows.
    pub fn forward(
        &self,
        from: Option<NodeId>,
        up: impl futures::Stream<Item = Result<pb::ForwardUp, Status>> + Send + 'static,
    ) -> BoxStream<'static, Result<pb::ForwardDown, Status>> {
        serve_forward(self.0.clone(), from, up)
    }

    /// Serves the `ReadIndex` call.
    ///
    /// # Errors
    ///
    /// FAILED_PRECONDITION if this node does not lead, UNAVAILABLE if no majority acknowledges it.
    pub async fn read_index(&self) -> Result<pb::ReadIndexReply, Status> {
        let (index, at) = self.0.read_index().await?;
        Ok(pb::ReadIndexReply { index, at: at.0 })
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
            ..self.0.census(tube.as_ref())
        })
    }

    /// Serves the `HasSession` call.
    pub fn has_session(&self, session: pb::Session) -> pb::HasSessionReply {
        let session = SessionId {
            origin: session.origin.unwrap_or_default().into(),
            connection: ConnectionId(session.connection),
        };
        let (origin_exists, exists) = self.0.with_origin(|origin| origin.has_session(session));
        pb::HasSessionReply {
            exists,
            origin_exists,
        }
    }
}
