//! An in-process cluster of data planes for the integration tests. The Raft log, the stored state
//! and the network are in memory.

use std::{
    collections::BTreeMap,
    io,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use tokio::{
    runtime::{Handle, RuntimeFlavor},
    time::{Instant, sleep},
};
use trellis_consensus::{
    Consensus, Member, StateStore,
    testing::{LocalNetwork, MemoryLog, MemoryState},
};
use trellis_node::{DataPlane, DataPlaneParts, NodeSettings, ServingState};
use trellis_queue::Machine;
use trellis_types::{Epoch, NodeId};

use crate::{
    Timers, WAIT_TIMEOUT,
    client::Client,
    fake_peers::FakePeers,
    settings::{consensus_settings, node_settings},
};

/// Calls `check` until it succeeds. After [`WAIT_TIMEOUT`], panics with its last error.
pub async fn eventually<T>(description: &str, mut check: impl FnMut() -> Result<T, String>) -> T {
    let deadline = Instant::now() + WAIT_TIMEOUT;
    loop {
        match check() {
            Ok(found) => return found,
            Err(last_state) if Instant::now() > deadline => {
                panic!("timed out waiting for {description}; last seen: {last_state}")
            }
            Err(_) => sleep(Duration::from_millis(5)).await,
        }
    }
}

pub struct TestNode {
    pub data_plane: DataPlane,
    pub consensus: Consensus,
    pub log: MemoryLog,
    state: MemoryState,
    epoch_counter: Arc<AtomicU64>,
}

pub struct Cluster {
    pub raft: LocalNetwork,
    pub peers: FakePeers,
    pub nodes: BTreeMap<u64, TestNode>,
    timers: Timers,
    settings: NodeSettings,
}

pub fn member(id: u64) -> Member {
    Member {
        id: NodeId(id),
        name: format!("trellis-{id}"),
        address: format!("node-{id}:1"),
    }
}

impl Cluster {
    /// Starts a cluster of the nodes 1 to `count`, and waits until all of them serve clients. The
    /// test must pause tokio's clock, because a busy machine could exceed the default timeouts.
    pub async fn new(count: u64) -> Self {
        Self::with_settings(count, NodeSettings::default()).await
    }

    pub async fn with_settings(count: u64, settings: NodeSettings) -> Self {
        assert_eq!(
            Handle::current().runtime_flavor(),
            RuntimeFlavor::CurrentThread,
            "use `#[tokio::test(start_paused = true)]` or `Cluster::on_threads`"
        );
        Self::start(count, Timers::Production, settings).await
    }

    /// Like [`Self::new`], for a test that looks for races between threads. Such a test runs on the
    /// real clock, so the nodes get long timeouts that tolerate a busy machine.
    pub async fn on_threads(count: u64) -> Self {
        Self::start(count, Timers::Tolerant, node_settings(Timers::Tolerant)).await
    }

    async fn start(count: u64, timers: Timers, settings: NodeSettings) -> Self {
        let _ = tracing_subscriber::fmt()
            .with_env_filter(tracing_subscriber::EnvFilter::from_default_env())
            .with_test_writer()
            .try_init();
        let mut cluster = Self {
            raft: LocalNetwork::new(),
            peers: FakePeers::default(),
            nodes: BTreeMap::new(),
            timers,
            settings,
        };
        for id in 1..=count {
            let epoch_counter = Arc::new(AtomicU64::new(0));
            cluster
                .start_node(id, MemoryLog::new(), MemoryState::new(), epoch_counter)
                .await;
        }
        cluster
            .node(1)
            .consensus
            .initialize((1..=count).map(member).collect())
            .await
            .expect("an empty log");
        for id in 1..=count {
            cluster.wait_until_serving(id).await;
        }
        cluster
    }

    async fn start_node(
        &mut self,
        id: u64,
        log: MemoryLog,
        state: MemoryState,
        epoch_counter: Arc<AtomicU64>,
    ) {
        let node_id = NodeId(id);
        let data_plane = DataPlane::new(node_id, self.settings.clone(), state.bodies());
        let consensus = Consensus::build(
            consensus_settings(self.timers),
            node_id,
            log.clone(),
            Arc::new(state.clone()),
            self.raft.transport(node_id),
            Box::new(data_plane.apply_observer()),
        )
        .await
        .expect("the log and state are valid");
        consensus.set_clock_source({
            let data_plane = data_plane.clone();
            Arc::new(move || data_plane.clock_report())
        });
        consensus.run();
        self.raft.attach(node_id, consensus.inbound());
        self.peers.attach(node_id, data_plane.clone());
        let counter = epoch_counter.clone();
        data_plane.start(DataPlaneParts {
            consensus: consensus.clone(),
            peers: Arc::new(self.peers.endpoint(node_id)),
            next_epoch: Arc::new(move || {
                Ok::<_, io::Error>(Epoch(counter.fetch_add(1, Ordering::SeqCst) + 1))
            }),
        });
        let node = TestNode {
            data_plane,
            consensus,
            log,
            state,
            epoch_counter,
        };
        self.nodes.insert(id, node);
    }

    pub fn node(&self, id: u64) -> &TestNode {
        &self.nodes[&id]
    }

    pub async fn wait_until_serving(&self, id: u64) {
        let state = self.node(id).data_plane.serving_state();
        eventually("serving node", || match &*state.borrow() {
            ServingState::Open { .. } => Ok(()),
            closed @ ServingState::Closed { .. } => {
                Err(format!("node {id} {closed:?}; roles {:?}", self.roles()))
            }
        })
        .await;
    }

    pub async fn wait_until_closed(&self, id: u64) {
        let state = self.node(id).data_plane.serving_state();
        eventually("closed node", || match &*state.borrow() {
            ServingState::Open { .. } => {
                Err(format!("node {id} is open; roles {:?}", self.roles()))
            }
            ServingState::Closed { .. } => Ok(()),
        })
        .await;
    }

    pub fn roles(&self) -> Vec<(u64, String)> {
        self.nodes
            .iter()
            .map(|(id, node)| (*id, format!("{:?}", *node.consensus.role().borrow())))
            .collect()
    }

    /// Waits for a leader that a majority has recently acknowledged, and returns its ID.
    pub async fn leader(&self) -> u64 {
        self.leader_other_than(0).await
    }

    pub async fn leader_other_than(&self, excluded: u64) -> u64 {
        eventually("leader", || {
            self.nodes
                .iter()
                .filter(|(id, _)| **id != excluded)
                .filter_map(|(id, node)| Some((node.consensus.role().borrow().leader_term()?, *id)))
                .max()
                .filter(|(_, id)| {
                    let age = self.node(*id).consensus.quorum_ack_age();
                    age.is_some_and(|age| age < Duration::from_millis(900))
                })
                .map(|(_, id)| id)
                .ok_or_else(|| format!("{:?}", self.roles()))
        })
        .await
    }

    /// Returns the ID of a node other than the leader.
    pub async fn follower(&self) -> u64 {
        let leader = self.leader().await;
        *self
            .nodes
            .keys()
            .find(|id| **id != leader)
            .expect("more than one node")
    }

    /// Stops a node as if its process had died. The returned value can be passed to
    /// [`Self::restart`].
    pub async fn kill(&mut self, id: u64) -> TestNode {
        self.raft.detach(NodeId(id));
        self.peers.detach(NodeId(id));
        let node = self.nodes.remove(&id).expect("a node");
        node.data_plane.shutdown().await;
        node.consensus.shutdown().await;
        node
    }

    /// Restarts a killed node with the log and state that survive a crash.
    pub async fn restart(&mut self, id: u64, dead: TestNode) {
        self.start_node(id, dead.log.crash(), dead.state.crash(), dead.epoch_counter)
            .await;
    }

    /// Blocks all messages to and from node `id`.
    pub fn isolate(&self, id: u64) {
        self.raft.isolate(NodeId(id));
        self.peers.isolate(NodeId(id));
    }

    /// Blocks the messages from `from` to `to`, but not those in the other direction.
    pub fn cut(&self, from: u64, to: u64) {
        self.raft.cut(NodeId(from), NodeId(to));
        self.peers.cut(NodeId(from), NodeId(to));
    }

    /// Blocks all messages between nodes.
    pub fn isolate_all(&self) {
        for id in self.nodes.keys() {
            self.isolate(*id);
        }
    }

    pub fn heal(&self) {
        self.raft.heal();
        self.peers.heal();
    }

    pub fn with_machine<R>(&self, id: u64, read: impl FnOnce(&Machine) -> R) -> R {
        self.node(id).consensus.with_machine(read)
    }

    /// Waits until all running nodes have the same applied index and digest.
    pub async fn wait_for_convergence(&self) {
        eventually("agreement", || {
            let states: Vec<_> = self
                .nodes
                .values()
                .map(|node| {
                    let digest = node.consensus.with_machine(Machine::digest);
                    (*node.consensus.applied().borrow(), digest)
                })
                .collect();
            if states.windows(2).all(|pair| pair[0] == pair[1]) {
                Ok(())
            } else {
                Err(format!("(applied, digest): {states:?}"))
            }
        })
        .await;
    }

    pub fn client(&self, id: u64) -> Client {
        Client::connect(&self.node(id).data_plane)
    }

    pub async fn shutdown(&mut self) {
        self.heal();
        for id in self.nodes.keys().copied().collect::<Vec<_>>() {
            self.kill(id).await;
        }
    }
}
