//! An in-process cluster and other fixtures for this crate's integration tests.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep, timeout};
use trellis_consensus::{
    ApplyObserver, Consensus, ConsensusSettings, Member, Membership, Payload, Position, Proposal,
    ProposeError, Role, Transport,
    testing::{LocalNetwork, MemoryLog, MemoryState},
};
use trellis_queue::{Batch, BatchItem, Command, LeaderCommand, Machine, Outcome};
use trellis_rpc::codec::{encode_batch, encode_leader_command};
use trellis_types::{
    ConnectionId, Epoch, IncarnationId, NodeId, Priority, Seconds, Timestamp, TubeName,
};

/// The time limit for waits in the tests. It is generous, because the machine may be busy.
pub(crate) const TEST_TIMEOUT: Duration = Duration::from_secs(30);

/// Calls `poll` until it succeeds. After [`TEST_TIMEOUT`], this panics with the last error.
pub(crate) async fn eventually<T>(
    description: &str,
    mut poll: impl FnMut() -> Result<T, String>,
) -> T {
    let deadline = Instant::now() + TEST_TIMEOUT;
    loop {
        match poll() {
            Ok(found) => return found,
            Err(last_state) if Instant::now() > deadline => {
                panic!("timed out waiting for: {description}; last state: {last_state}")
            }
            Err(_) => sleep(Duration::from_millis(5)).await,
        }
    }
}

/// The calls that a [`RecordingObserver`] has received.
#[derive(Default)]
pub(crate) struct ObservedEvents {
    pub(crate) applied: Vec<(Position, Outcome)>,
    pub(crate) memberships: Vec<Membership>,
    pub(crate) replacements: Vec<Option<Position>>,
    pub(crate) rounds: usize,
}

#[derive(Clone, Default)]
pub(crate) struct RecordingObserver(pub(crate) Arc<Mutex<ObservedEvents>>);

impl ApplyObserver for RecordingObserver {
    fn on_changes(&mut self, _: &[trellis_queue::Change], _: &Machine) {}

    fn on_applied(&mut self, position: Position, _: Timestamp, outcome: Outcome, _: &Machine) {
        self.0.lock().applied.push((position, outcome));
    }

    fn on_membership(&mut self, membership: &Membership) {
        self.0.lock().memberships.push(membership.clone());
    }

    fn on_state_replaced(&mut self, _: &Machine, position: Option<Position>) {
        self.0.lock().replacements.push(position);
    }

    fn on_round_end(&mut self) {
        self.0.lock().rounds += 1;
    }
}

pub(crate) struct Node {
    pub(crate) consensus: Consensus,
    pub(crate) log: MemoryLog,
    pub(crate) state: MemoryState,
    pub(crate) observer: RecordingObserver,
}

impl Node {
    pub(crate) fn digest(&self) -> u64 {
        self.consensus.with_machine(Machine::digest)
    }

    pub(crate) fn applied(&self) -> u64 {
        *self.consensus.applied().borrow()
    }
}

pub(crate) struct Cluster {
    pub(crate) network: LocalNetwork,
    pub(crate) nodes: BTreeMap<u64, Node>,
    next_seq: u64,
}

pub(crate) fn member(id: u64) -> Member {
    Member {
        id: NodeId(id),
        name: format!("trellis-{id}"),
        address: format!("node-{id}:1"),
    }
}

pub(crate) async fn build(
    id: u64,
    log: MemoryLog,
    state: MemoryState,
    transport: Arc<dyn Transport>,
) -> Node {
    build_with(ConsensusSettings::default(), id, log, state, transport).await
}

pub(crate) async fn build_with(
    settings: ConsensusSettings,
    id: u64,
    log: MemoryLog,
    state: MemoryState,
    transport: Arc<dyn Transport>,
) -> Node {
    let observer = RecordingObserver::default();
    let consensus = Consensus::build(
        settings,
        NodeId(id),
        log.clone(),
        Arc::new(state.clone()),
        transport,
        Box::new(observer.clone()),
    )
    .await
    .expect("the log and the state can be loaded");
    // Odd-numbered nodes report that they are idle, so that the tests cover both delayed and
    // immediate commit notices.
    consensus.inbound().report_idle_with(move || id % 2 == 1);
    Node {
        consensus,
        log,
        state,
        observer,
    }
}

impl Cluster {
    /// Starts the nodes 1 to `count` and initializes them as one Raft group.
    pub(crate) async fn with_nodes(count: u64) -> Self {
        let mut cluster = Self::empty();
        for id in 1..=count {
            cluster
                .start(id, MemoryLog::new(), MemoryState::new())
                .await;
        }
        let members = (1..=count).map(member).collect();
        cluster
            .node(1)
            .consensus
            .initialize(members)
            .await
            .expect("an empty log");
        cluster
    }

    pub(crate) fn empty() -> Self {
        Self {
            network: LocalNetwork::new(),
            nodes: BTreeMap::new(),
            next_seq: 1,
        }
    }

    pub(crate) async fn start(&mut self, id: u64, log: MemoryLog, state: MemoryState) {
        let node = build(id, log, state, self.network.transport(NodeId(id))).await;
        node.consensus.run();
        self.network.attach(NodeId(id), node.consensus.inbound());
        self.nodes.insert(id, node);
    }

    pub(crate) fn node(&self, id: u64) -> &Node {
        &self.nodes[&id]
    }

    /// Shuts the node down cleanly and removes it from `nodes`.
    pub(crate) async fn stop(&mut self, id: u64) {
        self.network.detach(NodeId(id));
        if let Some(node) = self.nodes.remove(&id) {
            node.consensus.shutdown().await;
        }
    }

    /// Simulates a power failure of the node, and restarts it.
    pub(crate) async fn crash(&mut self, id: u64) {
        // Detach the node first, so that it cannot acknowledge anything that the crash loses.
        self.network.detach(NodeId(id));
        let (log, state) = (self.node(id).log.crash(), self.node(id).state.crash());
        self.stop(id).await;
        self.start(id, log, state).await;
    }

    /// Simulates a power failure of all nodes at once. None restarts until all are down, so none
    /// can recover an entry from another's memory.
    pub(crate) async fn crash_all(&mut self) {
        for id in self.nodes.keys() {
            self.network.detach(NodeId(*id));
        }
        let disks: Vec<_> = self
            .nodes
            .iter()
            .map(|(id, node)| (*id, node.log.crash(), node.state.crash()))
            .collect();
        for (id, ..) in &disks {
            self.stop(*id).await;
        }
        for (id, log, state) in disks {
            self.start(id, log, state).await;
        }
    }

    /// Waits until a majority has acknowledged the leader of the highest term, and returns its ID.
    pub(crate) async fn leader(&self) -> u64 {
        self.leader_other_than(&[]).await
    }

    pub(crate) async fn leader_other_than(&self, excluded: &[u64]) -> u64 {
        eventually("leader", || {
            let roles = self.roles();
            roles
                .iter()
                .filter(|(id, _)| !excluded.contains(id))
                .filter_map(|(id, role)| Some((role.leader_term()?, *id)))
                .max()
                .filter(|(_, id)| self.node(*id).consensus.quorum_ack_age().is_some())
                .map(|(_, id)| id)
                .ok_or_else(|| format!("{roles:?}"))
        })
        .await
    }

    pub(crate) fn roles(&self) -> BTreeMap<u64, Role> {
        self.nodes
            .iter()
            .map(|(id, node)| (*id, *node.consensus.role().borrow()))
            .collect()
    }

    /// Proposes `payload` to the current leader, and returns the index at which it was applied.
    /// Retrying after an unknown outcome is safe, because the state machine skips duplicate
    /// batches.
    pub(crate) async fn propose(&self, payload: Payload) -> u64 {
        let deadline = Instant::now() + TEST_TIMEOUT;
        loop {
            assert!(
                Instant::now() < deadline,
                "no leader applied the proposal; roles: {:?}",
                self.roles()
            );
            let leader = self.node(self.leader().await);
            let Some(term) = leader.consensus.role().borrow().leader_term() else {
                continue;
            };
            match leader.consensus.propose(term, payload.clone()).await {
                Ok(proposal) => match self.await_proposal(proposal).await {
                    Ok(index) => return index,
                    Err(ProposeError::NotLeader { .. } | ProposeError::OutcomeUnknown) => {
                        sleep(Duration::from_millis(10)).await;
                    }
                    Err(error) => panic!("{error}"),
                },
                Err(error) => panic!("{error}"),
            }
        }
    }

    async fn await_proposal(&self, proposal: Proposal) -> Result<u64, ProposeError> {
        let result = timeout(TEST_TIMEOUT, proposal).await;
        result.unwrap_or_else(|_| panic!("the proposal did not resolve; roles: {:?}", self.roles()))
    }

    pub(crate) async fn open_incarnation(&mut self) {
        let open = encode_leader_command(&LeaderCommand::OpenIncarnation(incarnation()));
        self.propose(Payload {
            timestamp: Timestamp(1),
            leader_commands: vec![open],
            batches: vec![],
        })
        .await;
    }

    /// Puts `count` jobs, each in a separate entry, and returns the index of the last entry.
    pub(crate) async fn put(&mut self, count: u64) -> u64 {
        let mut index = 0;
        for _ in 0..count {
            index = self.propose(put_batch(self.next_seq, 1, b"body")).await;
            self.next_seq += 1;
        }
        index
    }

    /// Waits until all running nodes have applied `index` and have the same state digest.
    pub(crate) async fn wait_for_agreement(&self, index: u64) {
        eventually("agreement", || {
            let states: Vec<_> = self
                .nodes
                .iter()
                .map(|(id, node)| (*id, node.applied(), node.digest()))
                .collect();
            let digests: BTreeSet<_> = states.iter().map(|(_, _, digest)| *digest).collect();
            let reached = states.iter().all(|(_, applied, _)| *applied >= index);
            if reached && digests.len() == 1 {
                return Ok(());
            }
            Err(format!(
                "(node, applied, digest): {states:?}; roles {:?}",
                self.roles()
            ))
        })
        .await;
    }

    pub(crate) async fn shutdown(&mut self) {
        self.network.heal();
        for id in self.nodes.keys().copied().collect::<Vec<_>>() {
            self.stop(id).await;
        }
    }
}

pub(crate) fn incarnation() -> IncarnationId {
    IncarnationId {
        node: NodeId(1),
        epoch: Epoch(1),
    }
}

/// Returns a payload with one batch of `count` puts.
pub(crate) fn put_batch(seq: u64, count: u64, body: &'static [u8]) -> Payload {
    let put = |connection| BatchItem {
        connection: ConnectionId(connection),
        command: Command::Put {
            tube: TubeName::default_tube(),
            priority: Priority(0),
            delay: Seconds(0),
            ttr: Seconds(60),
            body: Bytes::from_static(body),
        },
    };
    let batch = Batch {
        incarnation: incarnation(),
        seq,
        items: (1..=count).map(put).collect(),
    };
    Payload {
        timestamp: Timestamp(seq),
        batches: vec![encode_batch(&batch)],
        leader_commands: vec![],
    }
}
