//! Tests that a cluster created by an older version keeps its feature level until the upgrade is
//! finished.

use tokio::{runtime::Builder, time::timeout};
use trellis_cluster::{Identity as _, IdentityChange};
use trellis_consensus::{Consensus, ConsensusSettings, Member, Payload, testing::LocalNetwork};
use trellis_harness::{Timers, WAIT_TIMEOUT, nodes::Cluster};
use trellis_queue::{FEATURE_LEVEL, LeaderCommand, Setting};
use trellis_rpc::{ClusterId, codec::encode_leader_command};
use trellis_types::Timestamp;

/// Writes the data directory of a single-node cluster at this feature level to the host `name`.
pub(crate) fn write_dir_at_level(cluster: &Cluster, name: &str, level: u32) {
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
fn an_upgraded_cluster_keeps_its_level_until_the_upgrade_is_finished() {
    let mut cluster = Cluster::new(&["n1"]);
    write_dir_at_level(&cluster, "n1", 1);
    cluster.add_joining_host("n2", &["n1"]);
    cluster.start_all();
    cluster.wait_ready(&["n1", "n2"]);
    let leader = cluster.wait_leader(&["n1", "n2"]);
    let follower = if leader == "n1" { "n2" } else { "n1" };

    let upgrade = cluster.wait("everybody is known to be ready", |cluster| {
        let status = cluster.status(follower);
        assert_eq!(status.feature_level, 1);
        status.upgrade.filter(|upgrade| upgrade.behind.is_empty())
    });
    assert_eq!(upgrade.level, FEATURE_LEVEL);
    assert!(upgrade.rises_in_s.is_some_and(|left| left > 86_000));

    let members = cluster.node(follower).cluster().clone();
    let result = cluster.block_on(follower, members.finish_upgrade());
    assert!(result.is_ok_and(|result| result.contains("is finished")));
    for name in ["n1", "n2"] {
        cluster.wait("the new level", |cluster| {
            let status = cluster.status(name);
            (status.feature_level == FEATURE_LEVEL && status.upgrade.is_none()).then_some(())
        });
    }
    let again = cluster.block_on(follower, members.finish_upgrade());
    assert!(again.is_ok_and(|result| result.contains("nothing to finish")));
}

#[test]
fn the_level_does_not_rise_while_a_member_is_draining_or_down() {
    let all = ["n1", "n2", "n3"];
    let mut cluster = Cluster::with_timers(&["n1"], Timers::Tolerant);
    write_dir_at_level(&cluster, "n1", 1);
    cluster.add_joining_host("n2", &["n1"]);
    cluster.add_joining_host("n3", &["n1"]);
    cluster.start_all();
    cluster.wait_ready(&all);
    cluster.wait_voters("n1", 3);
    let assert_refused = |cluster: &Cluster, cause: &str| {
        for name in ["n1", "n2"] {
            let members = cluster.node(name).cluster().clone();
            let finish = cluster.block_on(name, members.finish_upgrade()).map(drop);
            let request = cluster.block_on(name, members.require_level(2));
            for result in [finish, request] {
                let reason = result.expect_err("a refusal").reason;
                assert!(reason.contains(cause), "{reason}");
            }
        }
    };

    let leaving = cluster.node("n3").cluster().clone();
    cluster.block_on("n3", async move { leaving.drain().await });
    assert_refused(&cluster, "n3 is draining");
    cluster.kill("n3");
    assert_refused(&cluster, "n3 is unreachable");

    cluster.start("n3");
    cluster.wait_ready(&all);
    assert_eq!(cluster.status("n1").feature_level, 1);
    let members = cluster.node("n1").cluster().clone();
    let result = cluster.block_on("n1", members.finish_upgrade());
    assert!(result.is_ok(), "{result:?}");
    assert_eq!(cluster.status("n1").feature_level, FEATURE_LEVEL);
}
