//! Tests of adding, replacing and removing members.

use std::collections::BTreeSet;

use futures::FutureExt;
use trellis_consensus::{
    Role, StateStore,
    testing::{MemoryLog, MemoryState},
};
use trellis_types::NodeId;

use crate::support::{Cluster, eventually, member};

#[tokio::test(start_paused = true)]
async fn a_new_learner_gets_a_snapshot_and_then_the_log() {
    let mut cluster = Cluster::with_nodes(3).await;
    cluster.open_incarnation().await;
    let index = cluster.put(30).await;
    let leader = cluster.leader().await;
    let consensus = cluster.node(leader).consensus.clone();

    consensus.trigger_snapshot().await;
    let snapshot = eventually("snapshot", || {
        let metrics = consensus.metrics();
        metrics
            .snapshot
            .filter(|position| position.index >= index)
            .ok_or_else(|| format!("{metrics:?}"))
    })
    .await;
    consensus.purge(snapshot.index).await;
    eventually("purge", || match cluster.node(leader).log.index_range() {
        Some((first, _)) if first <= snapshot.index => Err(format!("log from {first}")),
        _ => Ok(()),
    })
    .await;

    cluster.start(4, MemoryLog::new(), MemoryState::new()).await;
    consensus
        .add_learner(member(4))
        .await
        .expect("the learner is added");
    let index = cluster.put(10).await;
    cluster.wait_for_agreement(index).await;
    let newcomer = cluster.node(4);
    assert!(matches!(cluster.roles()[&4], Role::Learner { .. }));
    assert!(
        newcomer
            .observer
            .0
            .lock()
            .replacements
            .contains(&Some(snapshot))
    );
    assert_eq!(newcomer.consensus.membership(), consensus.membership());

    // The snapshot must include the job bodies, and the learner must be able to restart from it.
    let job = newcomer.consensus.with_machine(|machine| {
        machine
            .peek_ready(&trellis_types::TubeName::default_tube())
            .expect("jobs are ready")
    });
    let body = newcomer.state.bodies().pin_body(job, 4);
    assert_eq!(body.in_memory().as_deref(), Some(&b"body"[..]));
    cluster.crash(4).await;
    let index = cluster.put(1).await;
    cluster.wait_for_agreement(index).await;
    cluster.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn a_dead_voter_is_replaced_in_one_change() {
    let mut cluster = Cluster::with_nodes(3).await;
    cluster.open_incarnation().await;
    cluster.put(5).await;
    let leader = cluster.leader().await;
    let dead = (1..=3).find(|id| *id != leader).expect("three nodes");
    cluster.stop(dead).await;

    cluster.start(4, MemoryLog::new(), MemoryState::new()).await;
    let consensus = cluster.node(leader).consensus.clone();
    consensus
        .add_learner(member(4))
        .await
        .expect("the learner is added");
    eventually("the learner has caught up", || {
        let metrics = consensus.metrics();
        let caught_up = metrics.peers.iter().any(|peer| {
            peer.node == NodeId(4) && peer.matched.is_some() && peer.matched == metrics.last_log
        });
        if caught_up {
            Ok(())
        } else {
            Err(format!("{metrics:?}"))
        }
    })
    .await;
    consensus
        .replace_voter(Some(NodeId(dead)), NodeId(4))
        .await
        .expect("the voter is replaced");

    let expected: BTreeSet<_> = [1, 2, 3, 4]
        .into_iter()
        .filter(|id| *id != dead)
        .map(NodeId)
        .collect();
    let membership = consensus.membership();
    assert_eq!(membership.voters, vec![expected.clone()]);
    assert_eq!(
        membership.members.keys().copied().collect::<BTreeSet<_>>(),
        expected
    );
    assert_eq!(membership.members[&NodeId(4)], member(4));
    // Finishing a change that is already complete has no effect.
    consensus.finish_joint().await.expect("nothing to finish");
    assert_eq!(consensus.membership().voters, vec![expected]);
    let index = cluster.put(5).await;
    cluster.wait_for_agreement(index).await;
    cluster.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn the_next_leader_finishes_an_interrupted_replacement() {
    let mut cluster = Cluster::with_nodes(3).await;
    cluster.open_incarnation().await;
    let old = cluster.leader().await;
    let replaced = old % 3 + 1;
    cluster.start(4, MemoryLog::new(), MemoryState::new()).await;
    let consensus = cluster.node(old).consensus.clone();
    let added = consensus.add_learner(member(4)).await;
    added.expect("the learner is added");
    // The caller's future proposes the second step, so dropping it interrupts the change.
    let change = consensus.replace_voter(Some(NodeId(replaced)), NodeId(4));
    assert_eq!(change.now_or_never(), None);
    let index = cluster.put(1).await;
    cluster.wait_for_agreement(index).await;
    cluster.stop(old).await;

    // The change is requested before the next leader has committed anything.
    for node in cluster.nodes.values() {
        node.log.delay_reads(std::time::Duration::from_millis(200));
    }
    let consensus = &cluster.node(cluster.leader().await).consensus;
    let joint = consensus.membership().voters;
    assert_eq!(joint.len(), 2, "{joint:?}");
    consensus.finish_joint().await.expect("a majority of both");
    assert_eq!(consensus.membership().voters, joint[1..]);
    cluster.shutdown().await;
}

/// A node that still counted the removed voter could form a majority with it, and commit entries
/// that the other members never receive.
#[tokio::test(start_paused = true)]
async fn a_removed_voter_stays_removed_after_all_nodes_restart() {
    let mut cluster = Cluster::with_nodes(3).await;
    cluster.open_incarnation().await;
    cluster.put(5).await;
    let leader = cluster.leader().await;
    let removed = (1..=3).find(|id| *id != leader).expect("three nodes");
    let consensus = cluster.node(leader).consensus.clone();
    consensus
        .remove(NodeId(removed))
        .await
        .expect("the voter is removed");
    cluster.stop(removed).await;
    let index = cluster.put(5).await;
    cluster.wait_for_agreement(index).await;

    let remaining: Vec<u64> = cluster.nodes.keys().copied().collect();
    // Wait until the stored state includes the change, so that the restart reads the membership
    // from the state instead of the log.
    for id in &remaining {
        let state = &cluster.node(*id).state;
        eventually("written state", || match state.durable_position() {
            Some(written) if written.index >= index => Ok(()),
            written => Err(format!("{written:?} of {index}")),
        })
        .await;
    }
    for id in &remaining {
        cluster.crash(*id).await;
    }
    let index = cluster.put(1).await;
    cluster.wait_for_agreement(index).await;
    let expected: BTreeSet<_> = remaining.iter().copied().map(NodeId).collect();
    for id in &remaining {
        let membership = cluster.node(*id).consensus.membership();
        assert_eq!(membership.voters, vec![expected.clone()], "node {id}");
        assert!(!membership.members.contains_key(&NodeId(removed)));
    }
    cluster.shutdown().await;
}
