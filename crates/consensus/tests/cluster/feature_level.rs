//! Tests the reaction to a feature level that this binary does not support.

use std::sync::Arc;

use tokio::time::timeout;
use trellis_consensus::{BuildError, Consensus, ConsensusSettings, Payload, UnsupportedLevelError};
use trellis_queue::{FEATURE_LEVEL, LeaderCommand, Machine, Setting};
use trellis_rpc::codec::encode_leader_command;
use trellis_types::{NodeId, Timestamp};

use crate::support::{Cluster, TEST_TIMEOUT};

/// A node may be downgraded after the cluster has raised its feature level. The old binary must
/// neither apply nor record the entry that raised it, so that a newer binary can resume from there.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn apply_stops_before_an_unsupported_feature_level() {
    let mut cluster = Cluster::with_nodes(1).await;
    cluster.open_incarnation().await;
    let before = cluster.put(3).await;
    let expected = UnsupportedLevelError {
        cluster_level: FEATURE_LEVEL + 1,
    };

    let node = cluster.node(1);
    let term = cluster.roles()[&1]
        .leader_term()
        .expect("the node is the leader");
    let raise = encode_leader_command(&LeaderCommand::Set(Setting::FeatureLevel(
        expected.cluster_level,
    )));
    let payload = Payload {
        timestamp: Timestamp(9),
        leader_commands: vec![raise],
        batches: vec![],
    };
    let _proposal = node.consensus.propose(term, payload).await;
    let reported = timeout(TEST_TIMEOUT, node.consensus.wait_for_unsupported_level()).await;
    assert_eq!(reported.expect("the level is reported"), expected);
    assert_eq!(node.applied(), before);
    assert_eq!(node.consensus.with_machine(Machine::feature_level), 0);

    // After a restart, the node stops at the same entry, either while it replays the log or once it
    // learns that the entry is committed.
    let (log, state) = (node.log.crash(), node.state.crash());
    let restarted = Consensus::build(
        ConsensusSettings::default(),
        NodeId(1),
        log,
        Arc::new(state),
        cluster.network.transport(NodeId(1)),
        Box::new(()),
    );
    let reported = async {
        match restarted.await {
            Ok(consensus) => {
                consensus.run();
                consensus.wait_for_unsupported_level().await
            }
            Err(BuildError::UnsupportedLevel(reported)) => reported,
            Err(error) => panic!("{error}"),
        }
    };
    let reported = timeout(TEST_TIMEOUT, reported).await;
    assert_eq!(reported.expect("the restart does not hang"), expected);
}
