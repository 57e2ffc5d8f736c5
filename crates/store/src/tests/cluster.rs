//! Tests with three Raft nodes in one process, each with its own data directory.

use std::collections::{BTreeMap, BTreeSet};

use trellis_consensus::testing::LocalNetwork;
use trellis_consensus::{Consensus, ConsensusSettings, Member, ProposeError, StateStore};
use trellis_queue::{Batch, BatchItem, LeaderCommand, Machine};
use trellis_rpc::codec::{encode_batch, encode_leader_command};
use trellis_types::ConnectionId;

use super::replica::{INCARNATION, put};
use super::*;

struct Node {
    dir: TestDir,
    store: OpenStore,
    disk: FaultyDisk,
    consensus: Consensus,
}

#[derive(Default)]
struct Cluster {
    network: LocalNetwork,
    nodes: BTreeMap<u64, Node>,
    puts: u64,
}

const TIMEOUT: Duration = Duration::from_secs(60);

async fn eventually<T>(description: &str, mut poll: impl FnMut() -> Result<T, String>) -> T {
    let started_at = Instant::now();
    loop {
        match poll() {
            Ok(value) => return value,
            Err(observed) if started_at.elapsed() > TIMEOUT => {
                panic!("timed out waiting for {description}; last value: {observed}")
            }
            Err(_) => tokio::time::sleep(Duration::from_millis(5)).await,
        }
    }
}

impl Cluster {
    async fn three_nodes() -> Self {
        Self::three_nodes_with(|_| {}).await
    }

    async fn three_nodes_with(change: impl Fn(&mut StoreOptions)) -> Self {
        let mut cluster = Self::default();
        for id in 1..=3 {
            let dir = TestDir::with(|options| {
                options.state.window_duration = Duration::from_millis(20);
                change(options);
            });
            cluster.start(id, dir).await;
        }
        let members = (1..=3).map(|id| Member {
            id: NodeId(id),
            name: format!("trellis-{id}"),
            address: format!("node-{id}:11301"),
        });
        let first = &cluster.nodes[&1].consensus;
        first.initialize(members.collect()).await.unwrap();
        let open = encode_leader_command(&LeaderCommand::OpenIncarnation(INCARNATION));
        cluster
            .propose(Payload {
                timestamp: Timestamp(1),
                leader_commands: vec![open],
                batches: Vec::new(),
            })
            .await;
        cluster
    }

    async fn start(&mut self, id: u64, dir: TestDir) {
        let (store, disk) = dir.open_faulty();
        let consensus = Consensus::build(
            ConsensusSettings::default(),
            NodeId(id),
            store.log.clone(),
            store.state.clone(),
            self.network.transport(NodeId(id)),
            Box::new(()),
        )
        .await
        .unwrap();
        consensus.run();
        self.network.attach(NodeId(id), consensus.inbound());
        let node = Node {
            dir,
            store,
            disk,
            consensus,
        };
        self.nodes.insert(id, node);
    }

    async fn stop(&mut self, id: u64) -> TestDir {
        self.network.detach(NodeId(id));
        let node = self.nodes.remove(&id).unwrap();
        node.consensus.shutdown().await;
        node.dir
    }

    async fn leader(&self) -> u64 {
        eventually("leader", || {
            let leaders = self.nodes.iter().filter_map(|(id, node)| {
                node.consensus.quorum_ack_age()?;
                Some((node.consensus.role().borrow().leader_term()?, *id))
            });
            leaders
                .max()
                .map(|(_, id)| id)
                .ok_or_else(|| "there is no leader".into())
        })
        .await
    }

    async fn propose(&self, payload: Payload) {
        let started_at = Instant::now();
        loop {
            assert!(
                started_at.elapsed() < TIMEOUT,
                "no leader accepts the proposal"
            );
            let leader = &self.nodes[&self.leader().await].consensus;
            let Some(term) = leader.role().borrow().leader_term() else {
                continue;
            };
            let proposal = leader.propose(term, payload.clone()).await.unwrap();
            match proposal.await {
                Ok(_) => return,
                Err(ProposeError::NotLeader { .. } | ProposeError::OutcomeUnknown) => {
                    tokio::time::sleep(Duration::from_millis(10)).await;
                }
                Err(other) => panic!("{other}"),
            }
        }
    }

    async fn put(&mut self, count: u64) {
        for _ in 0..count {
            self.puts += 1;
            let batch = Batch {
                incarnation: INCARNATION,
                seq: self.puts,
                items: vec![BatchItem {
                    connection: ConnectionId(1),
                    command: put(format!("letter {}", self.puts)),
                }],
            };
            self.propose(Payload {
                timestamp: Timestamp(self.puts),
                batches: vec![encode_batch(&batch)],
                leader_commands: Vec::new(),
            })
            .await;
        }
    }

    async fn wait_for_agreement(&self) {
        eventually("agreement", || {
            let observed: Vec<_> = self
                .nodes
                .values()
                .map(|node| {
                    let jobs = node
                        .consensus
                        .with_machine(|machine| machine.server().ready);
                    (jobs, node.consensus.with_machine(Machine::digest))
                })
                .collect();
            let digests: BTreeSet<_> = observed.iter().map(|(_, digest)| *digest).collect();
            let has_all_jobs = observed.iter().all(|(jobs, _)| *jobs == self.puts);
            if has_all_jobs && digests.len() == 1 {
                return Ok(());
            }
            Err(format!(
                "of {} jobs (jobs, digest): {observed:?}",
                self.puts
            ))
        })
        .await;
    }

    fn assert_no_failures(&self) {
        for node in self.nodes.values() {
            assert_eq!(node.dir.failures(), [""; 0]);
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_power_failure_of_all_nodes_loses_no_acknowledged_put() {
    let mut cluster = Cluster::three_nodes().await;
    for round in 0..2 {
        cluster.put(20).await;
        cluster.assert_no_failures();
        let images: Vec<_> = cluster
            .nodes
            .iter()
            .map(|(id, node)| (*id, node.dir.crash_image()))
            .collect();
        for id in 1..=3 {
            cluster.stop(id).await;
        }
        for (id, image) in images {
            cluster.start(id, image).await;
        }
        cluster.put(1).await;
        cluster.wait_for_agreement().await;
        assert_eq!(cluster.puts, 21 * (round + 1));
    }
    for id in 1..=3 {
        cluster.stop(id).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_needs_purged_entries_gets_a_snapshot_and_keeps_it() {
    let mut cluster = Cluster::three_nodes().await;
    cluster.put(5).await;
    cluster.wait_for_agreement().await;
    let absent_id = eventually("a follower", || {
        let follower = |node: &Node| node.consensus.role().borrow().leader_term().is_none();
        let mut nodes = cluster.nodes.iter();
        nodes
            .find(|(_, node)| follower(node))
            .map(|(id, _)| *id)
            .ok_or_else(String::new)
    })
    .await;
    let image = cluster.nodes[&absent_id].dir.crash_image();
    cluster.stop(absent_id).await;
    cluster.put(30).await;
    cluster.wait_for_agreement().await;
    for node in cluster.nodes.values() {
        node.consensus.trigger_snapshot().await;
        let snapshot = eventually("snapshot", || {
            let current = node.store.state.current_snapshot().unwrap();
            current
                .map(|snapshot| snapshot.position())
                .ok_or_else(|| "none".into())
        })
        .await;
        eventually("purge", || {
            futures::FutureExt::now_or_never(node.consensus.purge(snapshot.index));
            let purged = node.store.log.purged_index();
            (purged == Some(snapshot.index))
                .then_some(())
                .ok_or(format!("{purged:?}"))
        })
        .await;
    }
    cluster.start(absent_id, image).await;
    cluster.wait_for_agreement().await;
    let returned = &cluster.nodes[&absent_id];
    assert!(returned.store.state.current_snapshot().unwrap().is_some());
    cluster.put(5).await;
    cluster.wait_for_agreement().await;

    let image = cluster.nodes[&absent_id].dir.crash_image();
    cluster.stop(absent_id).await;
    cluster.start(absent_id, image).await;
    cluster.put(1).await;
    cluster.wait_for_agreement().await;
    cluster.assert_no_failures();
    for id in 1..=3 {
        cluster.stop(id).await;
    }
}

/// Fault 39: the leader cannot read the old entries that a lagging follower needs. It must stop
/// instead of skipping them, and the follower gets them from the next leader.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_that_cannot_read_its_log_stops_and_another_serves_the_lagging_follower() {
    // The default hook would end the test process along with the failed node.
    trellis_consensus::set_fail_stop_hook(|_| {});
    let mut cluster = Cluster::three_nodes_with(|options| options.log.tail_bytes = 1_000).await;
    cluster.put(5).await;
    cluster.wait_for_agreement().await;
    let leader = loop {
        let leader = cluster.leader().await;
        let lagging = (1..=3).find(|id| *id != leader).unwrap();
        let image = cluster.nodes[&lagging].dir.crash_image();
        cluster.stop(lagging).await;
        cluster.put(60).await;
        cluster.wait_for_agreement().await;

        let node = &cluster.nodes[&leader];
        node.disk.unreadable.store(true, Ordering::SeqCst);
        cluster.start(lagging, image).await;
        let node = &cluster.nodes[&leader];
        let has_stopped = eventually("stop of the leader", || match &node.dir.failures()[..] {
            [one] if one.contains("cannot read") => Ok(true),
            // On a busy machine, another node may have become leader, so this disk is never read.
            // The loop then tries again.
            [] if node.consensus.role().borrow().leader_term().is_none() => Ok(false),
            other => Err(format!("{other:?}")),
        });
        if has_stopped.await {
            break leader;
        }
        node.disk.unreadable.store(false, Ordering::SeqCst);
        cluster.wait_for_agreement().await;
    };
    cluster.stop(leader).await;
    cluster.put(5).await;
    cluster.wait_for_agreement().await;
    cluster.assert_no_failures();
    for id in (1..=3).filter(|id| *id != leader) {
        cluster.stop(id).await;
    }
}
