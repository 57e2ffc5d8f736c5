//! Tests of elections, leadership transfers and the loss of a majority.

use std::time::Duration;

use tokio::time::timeout;
use trellis_consensus::{ChangeError, ConsensusSettings, ProposeError, ReadError, Role};
use trellis_rpc::pb;
use trellis_types::NodeId;

use crate::support::{Cluster, TEST_TIMEOUT, eventually, put_batch};

#[tokio::test(start_paused = true)]
async fn when_the_leader_stops_another_takes_over_and_nothing_is_lost() {
    let mut cluster = Cluster::with_nodes(3).await;
    cluster.open_incarnation().await;
    cluster.put(10).await;
    let old = cluster.leader().await;
    cluster.stop(old).await;
    assert_ne!(cluster.leader().await, old);
    let index = cluster.put(10).await;
    cluster.wait_for_agreement(index).await;
    let ready = |cluster: &Cluster, id| {
        cluster
            .node(id)
            .consensus
            .with_machine(|machine| machine.server().ready)
    };
    let leader = cluster.leader().await;
    assert_eq!(ready(&cluster, leader), 20);
    cluster.shutdown().await;
}

/// Several huge bodies can keep every disk busy for longer than the election timeout (ADR 0003).
#[tokio::test(start_paused = true)]
async fn slow_disks_depose_no_leader_and_nothing_is_acknowledged_unsynced() {
    let mut cluster = Cluster::with_nodes(3).await;
    cluster.open_incarnation().await;
    let leader = cluster.leader().await;
    let term = cluster.roles()[&leader]
        .leader_term()
        .expect("the node is the leader");
    let consensus = cluster.node(leader).consensus.clone();
    let followers = cluster.nodes.iter().filter(|(id, _)| **id != leader);
    let disks: Vec<_> = followers.map(|(_, node)| node.log.clone()).collect();
    for disk in &disks {
        disk.hold_syncs(true);
    }
    let payload = put_batch(1, 1, b"huge");
    let mut proposal = Box::pin(consensus.propose(term, payload).await.expect("raft runs"));

    let deadline = tokio::time::Instant::now() + Duration::from_secs(2);
    while tokio::time::Instant::now() < deadline {
        let result = timeout(Duration::from_millis(50), &mut proposal).await;
        assert!(
            result.is_err(),
            "applied without a majority of disks: {result:?}"
        );
        assert_eq!(cluster.roles()[&leader], Role::Leader { term });
        let age = consensus.quorum_ack_age().expect("the node is the leader");
        assert!(
            age < Duration::from_millis(500),
            "the last acknowledgement is {age:?} old"
        );
    }
    assert!(
        consensus.read_index(None).await.is_ok(),
        "a read needs no disk"
    );

    for disk in &disks {
        disk.hold_syncs(false);
    }
    let index = timeout(TEST_TIMEOUT, proposal)
        .await
        .expect("the proposal resolves");
    cluster.wait_for_agreement(index.expect("applied")).await;
    cluster.shutdown().await;
}

/// After writing a vote, openraft reports no last entry. A node that mistook this for a stalled log
/// would stop campaigning. If a candidate collected all votes and then failed, no node would ever
/// campaign again.
#[tokio::test(start_paused = true)]
async fn writing_a_vote_does_not_reset_the_write_progress() {
    let mut cluster = Cluster::with_nodes(3).await;
    cluster.open_incarnation().await;
    let index = cluster.put(10).await;
    cluster.wait_for_agreement(index).await;
    let leader = cluster.leader().await;
    let term = cluster.roles()[&leader]
        .leader_term()
        .expect("the node is the leader")
        + 1;
    let mut others = (1..=3).filter(|id| *id != leader);
    let (voter, candidate) = (others.next().expect("one"), others.next().expect("two"));
    cluster.stop(leader).await;
    cluster.stop(candidate).await;

    let consensus = cluster.node(voter).consensus.clone();
    let last = consensus.last_log();
    assert!(last.is_some_and(|last| last.index >= index), "{last:?}");
    assert_eq!(consensus.write_progress(), last);
    let request = pb::VoteRequest {
        vote: Some(pb::Vote {
            term,
            node: candidate,
            committed: false,
        }),
        last_log: last.map(Into::into),
        leadership_transfer: true,
    };
    let reply = consensus.inbound().vote(request).await.expect("raft runs");
    assert!(reply.granted, "{reply:?}");
    eventually("Raft reports only the vote", || match consensus.flushed() {
        flushed if flushed != last => Ok(()),
        flushed => Err(format!("{flushed:?}")),
    })
    .await;
    assert_eq!(consensus.write_progress(), last);
    cluster.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn a_leader_without_a_majority_neither_reads_nor_writes() {
    let mut cluster = Cluster::with_nodes(3).await;
    cluster.open_incarnation().await;
    let old = cluster.leader().await;
    let consensus = cluster.node(old).consensus.clone();
    assert!(consensus.read_index(None).await.is_ok());
    let term = cluster.roles()[&old]
        .leader_term()
        .expect("the node is the leader");

    cluster.network.isolate(NodeId(old));
    eventually("stale acknowledgement", || {
        match consensus.quorum_ack_age() {
            Some(age) if age < Duration::from_secs(1) => Err(format!("{age:?}")),
            _ => Ok(()),
        }
    })
    .await;
    let read = consensus.read_index(None).await;
    assert_eq!(read, Err(ReadError::NoMajority));
    let write = consensus
        .propose(term, put_batch(1, 1, b""))
        .await
        .expect("raft runs")
        .await;
    assert!(
        matches!(write, Err(ProposeError::NotLeader { .. })),
        "{write:?}"
    );

    // A follower provides no read index either. Its error names the leader.
    let new = cluster.leader_other_than(&[old]).await;
    cluster.network.heal();
    let follower = (1..=3).find(|id| *id != new).expect("three nodes");
    eventually("leader known to a follower", || {
        match cluster.roles()[&follower] {
            Role::Follower {
                leader: Some(_), ..
            } => Ok(()),
            role => Err(format!("{role:?}")),
        }
    })
    .await;
    let read = cluster.node(follower).consensus.read_index(None).await;
    assert!(
        matches!(read, Err(ReadError::NotLeader { leader: Some(_) })),
        "{read:?}"
    );
    cluster.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn leadership_is_transferred_on_request() {
    let mut cluster = Cluster::with_nodes(3).await;
    cluster.open_incarnation().await;
    let index = cluster.put(5).await;
    cluster.wait_for_agreement(index).await;
    let old = cluster.leader().await;
    let transferee = (1..=3).find(|id| *id != old).expect("three nodes");
    cluster
        .node(old)
        .consensus
        .transfer_leader(NodeId(transferee))
        .await
        .expect("the node is the leader");
    eventually("the transferee leads", || {
        match cluster.roles()[&transferee] {
            Role::Leader { .. } => Ok(()),
            _ => Err(format!("{:?}", cluster.roles())),
        }
    })
    .await;
    let refused = cluster.node(old).consensus.transfer_leader(NodeId(9)).await;
    assert!(
        matches!(
            refused,
            Err(ChangeError::NotLeader { .. } | ChangeError::Refused(_))
        ),
        "{refused:?}"
    );
    let index = cluster.put(5).await;
    cluster.wait_for_agreement(index).await;
    cluster.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn a_diverged_node_refuses_a_leadership_transfer() {
    let mut cluster = Cluster::with_nodes(3).await;
    cluster.open_incarnation().await;
    let old = cluster.leader().await;
    let term = cluster.roles()[&old]
        .leader_term()
        .expect("the node is the leader");
    let transferee = (1..=3).find(|id| *id != old).expect("three nodes");
    cluster.node(transferee).consensus.mark_state_diverged();
    cluster
        .node(old)
        .consensus
        .transfer_leader(NodeId(transferee))
        .await
        .expect("the leader does not know of the divergence");
    // The old leader accepts no proposals once the transfer has started, so the next leader must
    // win a regular election.
    let later_term = |role: &Role| role.leader_term().filter(|new| *new > term);
    eventually("next leader", || {
        match cluster
            .roles()
            .iter()
            .find(|(_, role)| later_term(role).is_some())
        {
            Some((leader, _)) if *leader != transferee => Ok(()),
            other => Err(format!("{other:?} of {:?}", cluster.roles())),
        }
    })
    .await;
    let index = cluster.put(5).await;
    cluster.wait_for_agreement(index).await;
    cluster.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn a_leader_campaigns_again_after_a_transfer_to_a_dead_node() {
    let mut cluster = Cluster::with_nodes(3).await;
    cluster.open_incarnation().await;
    let leader = cluster.leader().await;
    let (dead, drained) = (leader % 3 + 1, (leader + 1) % 3 + 1);
    cluster.stop(dead).await;
    cluster.node(drained).consensus.allow_campaign(false);
    let consensus = &cluster.node(leader).consensus;
    let transfer = consensus.transfer_leader(NodeId(dead)).await;
    transfer.expect("the node is the leader");
    let index = cluster.put(1).await;
    cluster.wait_for_agreement(index).await;
    cluster.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn campaign_now_elects_a_follower_after_the_leader_stops() {
    let mut cluster = Cluster::with_nodes(3).await;
    cluster.open_incarnation().await;
    let index = cluster.put(5).await;
    cluster.wait_for_agreement(index).await;
    let old = cluster.leader().await;
    let follower = (1..=3).find(|id| *id != old).expect("three nodes");
    let term = cluster.roles()[&old]
        .leader_term()
        .expect("the node is the leader");
    cluster.stop(old).await;
    let start = tokio::time::Instant::now();
    cluster
        .node(follower)
        .consensus
        .campaign_now()
        .await
        .expect("the log is synced");
    eventually("new leader", || match cluster.roles()[&follower] {
        Role::Leader { term: new } if new > term => Ok(()),
        _ => Err(format!("{:?}", cluster.roles())),
    })
    .await;
    let (elapsed, heartbeat) = (start.elapsed(), ConsensusSettings::default().heartbeat);
    assert!(elapsed < heartbeat, "the voter kept its lease: {elapsed:?}");
    let index = cluster.put(1).await;
    cluster.wait_for_agreement(index).await;
    cluster.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn a_leader_that_can_send_but_not_receive_is_replaced() {
    let mut cluster = Cluster::with_nodes(3).await;
    cluster.open_incarnation().await;
    let old = cluster.leader().await;
    for other in (1..=3).filter(|id| *id != old) {
        cluster.network.cut(NodeId(other), NodeId(old));
    }
    let new = cluster.leader_other_than(&[old]).await;
    assert_ne!(new, old);
    cluster.network.heal();
    let index = cluster.put(5).await;
    cluster.wait_for_agreement(index).await;
    cluster.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn a_leader_recovers_from_a_brief_loss_of_its_majority_within_three_seconds() {
    let mut cluster = Cluster::with_nodes(3).await;
    cluster.open_incarnation().await;
    let leader = cluster.leader().await;
    let (follower, dead) = (leader % 3 + 1, (leader + 1) % 3 + 1);
    cluster.stop(dead).await;
    // The leader's pause must end by itself, as when the follower has the shorter log.
    cluster.node(follower).consensus.allow_campaign(false);
    cluster.put(1).await;
    let start = tokio::time::Instant::now();
    cluster.network.isolate(NodeId(follower));
    tokio::time::sleep(Duration::from_millis(1_100)).await;
    cluster.network.heal();
    cluster.put(1).await;
    assert!(start.elapsed().as_secs() < 3, "{:?}", start.elapsed());
    cluster.shutdown().await;
}
