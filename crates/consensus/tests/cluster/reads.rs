//! Tests of how the leader confirms read indexes.

use std::time::Duration;

use tokio::time::timeout;
use trellis_consensus::ReadError;
use trellis_rpc::pb;
use trellis_types::NodeId;

use crate::support::Cluster;

/// The clock is paused, so a read that needs no held message completes within this time.
const INSTANT: Duration = Duration::from_millis(1);

#[tokio::test(start_paused = true)]
async fn a_followers_vote_replaces_the_round_only_in_a_majority() {
    for (nodes, is_enough) in [(3, true), (5, false)] {
        let mut cluster = Cluster::with_nodes(nodes).await;
        cluster.open_incarnation().await;
        let index = cluster.put(1).await;
        cluster.wait_for_agreement(index).await;
        let leader = cluster.leader().await;
        let follower = leader % nodes + 1;
        let consensus = cluster.node(leader).consensus.clone();
        let vote = cluster
            .node(follower)
            .consensus
            .vote()
            .await
            .expect("raft runs");
        cluster.network.isolate(NodeId(leader));
        let read = |node, vote| timeout(INSTANT, consensus.read_index(Some((NodeId(node), vote))));
        assert_eq!(
            read(follower, vote).await.ok(),
            is_enough.then_some(Ok(index))
        );
        assert!(read(99, vote).await.is_err(), "this node is not a voter");
        let term = vote.term + 1;
        assert!(read(follower, pb::Vote { term, ..vote }).await.is_err());
        cluster.shutdown().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_silent_follower_delays_no_read() {
    let mut cluster = Cluster::with_nodes(3).await;
    cluster.open_incarnation().await;
    let leader = cluster.leader().await;
    let consensus = cluster.node(leader).consensus.clone();
    // The messages to one follower stay unanswered, in more rounds than may be in flight.
    cluster.network.cut(NodeId(leader % 3 + 1), NodeId(leader));
    for _ in 0..100 {
        let read = timeout(INSTANT, consensus.read_index(None)).await;
        assert!(matches!(read, Ok(Ok(_))), "{read:?}");
    }
    cluster.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn voters_with_a_higher_vote_confirm_no_read() {
    let mut cluster = Cluster::with_nodes(3).await;
    cluster.open_incarnation().await;
    let old = cluster.leader().await;
    let consensus = cluster.node(old).consensus.clone();
    let vote = consensus.vote().await.expect("raft runs");
    for id in (1..=3).filter(|id| *id != old) {
        let request = pb::VoteRequest {
            vote: Some(pb::Vote {
                term: vote.term + 1,
                node: old % 3 + 1,
                committed: false,
            }),
            last_log: consensus.last_log().map(Into::into),
            leadership_transfer: true,
        };
        let inbound = cluster.node(id).consensus.inbound();
        assert!(inbound.vote(request).await.expect("a reply").granted);
    }
    assert_eq!(consensus.read_index(None).await, Err(ReadError::NoMajority));
    cluster.shutdown().await;
}
