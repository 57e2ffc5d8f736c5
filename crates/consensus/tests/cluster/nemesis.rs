//! Puts jobs while injecting random faults into one node at a time. Every acknowledged job must
//! exist exactly once, and all nodes must reach the same state.

use std::time::{Duration, SystemTime};

use tokio::time::{Instant, sleep, timeout};
use trellis_consensus::Payload;
use trellis_queue::{LeaderCommand, Machine};
use trellis_rpc::codec::encode_leader_command;
use trellis_types::{NodeId, Timestamp};

use crate::support::{self, Cluster, incarnation, put_batch};

const ROUNDS: u64 = 25;
const NODES: u64 = 3;

/// A small random number generator, so that the seed alone determines the sequence of faults.
struct SeededRng(u64);

impl SeededRng {
    fn below(&mut self, bound: u64) -> u64 {
        // SplitMix64.
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        (z ^ (z >> 31)) % bound
    }
}

/// Proposes `payload` to the current leader, and retries after any failure or timeout. Returns the
/// index at which it was applied.
async fn propose_until_applied(cluster: &Cluster, payload: Payload) -> u64 {
    let deadline = Instant::now() + 2 * support::TEST_TIMEOUT;
    loop {
        assert!(
            Instant::now() < deadline,
            "no leader applied the proposal; roles: {:?}",
            cluster.roles()
        );
        let leading = cluster
            .roles()
            .into_iter()
            .filter_map(|(id, role)| Some((role.leader_term()?, id)));
        if let Some((term, leader)) = leading.max() {
            let consensus = &cluster.node(leader).consensus;
            if let Ok(proposal) = consensus.propose(term, payload.clone()).await
                && let Ok(Ok(index)) = timeout(Duration::from_millis(300), proposal).await
            {
                return index;
            }
        }
        sleep(Duration::from_millis(20)).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn acknowledged_jobs_survive_random_faults_exactly_once() {
    let seed = match std::env::var("TRELLIS_SEED") {
        Ok(seed) => seed.parse().expect("TRELLIS_SEED is a number"),
        Err(_) => SystemTime::UNIX_EPOCH
            .elapsed()
            .map_or(1, |now| now.as_nanos() as u64),
    };
    println!(
        "replay the choices: TRELLIS_SEED={seed} sh tests/scripts/cargo.sh test -p trellis-consensus --test cluster nemesis::"
    );
    let mut rng = SeededRng(seed);
    let mut cluster = Cluster::with_nodes(NODES).await;
    let open = encode_leader_command(&LeaderCommand::OpenIncarnation(incarnation()));
    let open = Payload {
        timestamp: Timestamp(1),
        leader_commands: vec![open],
        batches: vec![],
    };
    propose_until_applied(&cluster, open).await;

    let mut index = 0;
    for round in 1..=ROUNDS {
        let victim = 1 + rng.below(NODES);
        let fault = rng.below(8);
        println!("round {round}: fault {fault} at node {victim}");
        match fault {
            0 => cluster.network.isolate(NodeId(victim)),
            1 => {
                let other = 1 + (victim % NODES);
                cluster.network.cut(NodeId(victim), NodeId(other));
            }
            2 => cluster.crash(victim).await,
            3 => {
                cluster.node(victim).state.hold_windows(true);
                cluster
                    .node(victim)
                    .log
                    .delay_syncs(Duration::from_millis(1 + rng.below(20)));
            }
            4 => cluster.node(victim).log.hold_syncs(true),
            5 => {
                // Nodes other than the leader refuse this. There may be no leader at all, which is
                // fine.
                for node in cluster.nodes.values() {
                    let _ = node.consensus.transfer_leader(NodeId(victim)).await;
                }
            }
            6 => {
                let _ = cluster.node(victim).consensus.campaign_now().await;
            }
            _ => {
                let consensus = &cluster.node(victim).consensus;
                consensus.trigger_snapshot().await;
                consensus.purge(consensus.committed()).await;
            }
        }
        // Each round commits one batch while the fault is active.
        index = propose_until_applied(&cluster, put_batch(round, 3, b"body")).await;
        cluster.network.heal();
        for node in cluster.nodes.values() {
            node.log.hold_syncs(false);
            node.log.delay_syncs(Duration::ZERO);
            node.state.hold_windows(false);
        }
        if rng.below(3) == 0 {
            cluster.wait_for_agreement(index).await;
        }
    }
    cluster.wait_for_agreement(index).await;
    for node in cluster.nodes.values() {
        let (jobs, check) = node
            .consensus
            .with_machine(|machine| (machine.server().total_jobs, machine.check()));
        assert_eq!(jobs, ROUNDS * 3, "every batch is applied exactly once");
        check.expect("the machine's invariants hold");
    }
    // The jobs must also survive a power failure of each node in turn.
    for id in 1..=NODES {
        cluster.crash(id).await;
    }
    index = propose_until_applied(&cluster, put_batch(ROUNDS + 1, 1, b"after")).await;
    cluster.wait_for_agreement(index).await;
    let jobs = cluster
        .node(1)
        .consensus
        .with_machine(|machine: &Machine| machine.server().ready);
    assert_eq!(jobs, ROUNDS * 3 + 1);
    cluster.shutdown().await;
}
