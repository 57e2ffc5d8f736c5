//! Tests of the data and the peers of old releases.

use tokio::{runtime::Builder, time::timeout};
use trellis_cluster::{Identity as _, IdentityChange};
use trellis_consensus::{Consensus, ConsensusSettings, Member, Payload, testing::LocalNetwork};
use trellis_harness::{Timers, WAIT_TIMEOUT, nodes::Cluster};
use trellis_queue::{LeaderCommand, SERVING_LEVEL, Setting};
use trellis_rpc::{ClusterId, codec::encode_leader_command};
use trellis_types::Timestamp;

/// Writes the data directory of a single-node cluster at this feature level to the host `name`.
fn write_dir_at_level(cluster: &Cluster, name: &str, level: u32) {
    let dir = cluster.dir(name);
    let id = dir.identity.get().node;
    dir.identity
        .update(IdentityChange::Bind(ClusterId(7)))
        .expect("it is not bound");
    let member = Member {
        id,
        name: name.to_owned(),
        address: cluster.address(name),
    };
    let writing = async {
        let consensus = Consensus::build(
            ConsensusSettings::default(),
            id,
            dir.log.clone(),
            dir.state.clone(),
            LocalNetwork::new().transport(id),
            Box::new(()),
        )
        .await
        .expect("the data directory is empty");
        consensus.run();
        consensus
            .initialize(vec![member])
            .await
            .expect("no log yet");
        let mut role = consensus.role();
        let role = *role
            .wait_for(|role| role.leader_term().is_some())
            .await
            .expect("raft runs");
        let raise = LeaderCommand::Set(Setting::FeatureLevel(level));
        let payload = Payload {
            timestamp: Timestamp(1),
            leader_commands: vec![encode_leader_command(&raise)],
            batches: vec![],
        };
        let term = role.leader_term().expect("it leads");
        let proposal = consensus.propose(term, payload).await.expect("raft runs");
        proposal.await.expect("it is applied");
        consensus.shutdown().await;
    };
    let runtime = Builder::new_multi_thread()
        .worker_threads(1)
        .enable_all()
        .build()
        .expect("a runtime");
    runtime
        .block_on(async { timeout(WAIT_TIMEOUT, writing).await })
        .expect("in time");
}

#[test]
fn a_cluster_raises_itself_to_the_serving_level_before_it_accepts_clients() {
    let mut cluster = Cluster::new(&["n1"]);
    write_dir_at_level(&cluster, "n1", 1);
    cluster.add_joining_host("n2", &["n1"]);
    cluster.start_all();
    for name in ["n1", "n2"] {
        cluster.wait("open listeners", |cluster| {
            cluster.status(name).doors_open.then_some(())
        });
        assert_eq!(cluster.status(name).feature_level, SERVING_LEVEL, "{name}");
    }
    cluster.put("n2", "job");
}

/// Asserts that `name` stops because `peer` runs 0.8.0, and has not taken part in Raft.
fn assert_refuses_old_peer(cluster: &Cluster, name: &str, peer: &str) {
    let members = cluster.node(name).cluster().clone();
    let message = cluster.block_on(name, members.stopped()).to_string();
    for part in [
        &format!("{peer} runs Trellis 0.8.0"),
        "upgrade the cluster to 0.9.0 first",
        "stop all nodes",
    ] {
        assert!(message.contains(part), "{message}");
    }
    assert!(!members.has_participated());
}

#[test]
fn a_member_does_not_start_beside_an_old_peer() {
    let all = ["n1", "n2", "n3"];
    let mut cluster = Cluster::with_timers(&all, Timers::Production);
    cluster.start_all();
    cluster.wait_ready(&all);

    // The running nodes tolerate an old peer, which lets the test add one.
    let current = std::mem::replace(&mut cluster.version, "0.8.0");
    cluster.kill("n3");
    cluster.start("n3");
    cluster.wait_ready(&all);

    cluster.version = current;
    cluster.kill("n2");
    cluster.start("n2");
    assert_refuses_old_peer(&cluster, "n2", "n3");
}

#[test]
fn a_new_node_does_not_join_an_old_cluster() {
    let mut cluster = Cluster::new(&["n1"]);
    let current = std::mem::replace(&mut cluster.version, "0.8.0");
    cluster.start_all();
    cluster.wait_ready(&["n1"]);

    cluster.version = current;
    cluster.add_joining_host("n2", &["n1"]);
    cluster.start("n2");
    assert_refuses_old_peer(&cluster, "n2", "n1");
    assert_eq!(cluster.status("n1").members.len(), 1);
    assert_eq!(cluster.dir("n2").identity.get().cluster, None);
}
