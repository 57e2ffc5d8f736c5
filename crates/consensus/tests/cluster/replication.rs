//! Tests of replication, crashes and `apply` in an in-memory cluster.

use std::time::Duration;

use bytes::Bytes;
use tokio::time::timeout;
use trellis_consensus::{Payload, ProposeError, Role, StateStore};
use trellis_queue::{BatchStatus, Event, LeaderCommand};
use trellis_rpc::codec::encode_leader_command;
use trellis_types::NodeId;

use crate::support::{self, Cluster, TEST_TIMEOUT, eventually, put_batch};

/// This runs on threads to find races. It needs no stable leader, so the real clock does no harm.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn three_nodes_elect_apply_in_order_and_agree() {
    let mut cluster = Cluster::with_nodes(3).await;
    cluster.open_incarnation().await;
    let index = cluster.put(50).await;
    cluster.wait_for_agreement(index).await;

    for node in cluster.nodes.values() {
        assert_eq!(
            node.consensus
                .with_machine(|machine| machine.server().ready),
            50
        );
        let events = node.observer.0.lock();
        let positions: Vec<_> = events
            .applied
            .iter()
            .map(|(position, _)| *position)
            .collect();
        assert!(
            positions.is_sorted_by(|a, b| a.index < b.index),
            "{positions:?}"
        );
        assert!(events.rounds > 0);
        let machine_events = events
            .applied
            .iter()
            .flat_map(|(_, outcome)| &outcome.events);
        let seqs: Vec<_> = machine_events
            .filter_map(|event| match event {
                Event::Batch {
                    seq,
                    status: BatchStatus::Applied(_),
                    ..
                } => Some(*seq),
                _ => None,
            })
            .collect();
        assert_eq!(seqs, (1..=50).collect::<Vec<_>>());
        assert!(
            events
                .applied
                .iter()
                .all(|(_, outcome)| outcome.changes.is_empty())
        );
    }
    cluster.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn a_proposal_for_an_earlier_term_is_refused() {
    let mut cluster = Cluster::with_nodes(3).await;
    cluster.open_incarnation().await;
    let old = cluster.leader().await;
    let term = cluster.roles()[&old]
        .leader_term()
        .expect("the node is the leader");

    let consensus = cluster.node(old).consensus.clone();
    let refused = consensus
        .propose(term - 1, put_batch(1, 1, b""))
        .await
        .expect("raft runs")
        .await;
    assert!(
        matches!(refused, Err(ProposeError::NotLeader { .. })),
        "{refused:?}"
    );

    // Isolate the leader until another is elected, then reconnect it so that it learns of the new
    // term.
    cluster.network.isolate(NodeId(old));
    cluster.leader_other_than(&[old]).await;
    cluster.network.heal();
    eventually("step-down", || match cluster.roles()[&old] {
        Role::Leader { term: current } if current == term => Err("it still leads".into()),
        _ => Ok(()),
    })
    .await;
    let refused = consensus
        .propose(term, put_batch(1, 1, b""))
        .await
        .expect("raft runs")
        .await;
    assert!(
        matches!(refused, Err(ProposeError::NotLeader { .. })),
        "{refused:?}"
    );
    cluster.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn a_proposal_in_flight_at_shutdown_has_an_unknown_outcome() {
    let mut cluster = Cluster::with_nodes(3).await;
    cluster.open_incarnation().await;
    let leader = cluster.leader().await;
    for node in cluster.nodes.values() {
        node.log.hold_syncs(true);
    }
    let term = cluster.roles()[&leader]
        .leader_term()
        .expect("the node is the leader");
    let consensus = cluster.node(leader).consensus.clone();
    let proposal = consensus
        .propose(term, put_batch(1, 1, b""))
        .await
        .expect("raft runs");
    consensus.shutdown().await;
    let result = timeout(TEST_TIMEOUT, proposal)
        .await
        .expect("the proposal resolves");
    assert_eq!(result, Err(ProposeError::OutcomeUnknown));
    assert!(matches!(
        consensus.propose(term, put_batch(1, 1, b"")).await,
        Err(ProposeError::Stopped)
    ));
    cluster.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn acknowledged_entries_survive_a_power_failure_of_all_nodes() {
    let mut cluster = Cluster::with_nodes(3).await;
    for node in cluster.nodes.values() {
        // The stored states stop advancing and log syncs are slow, so recovery depends on the logs.
        node.state.hold_windows(true);
        node.log.delay_syncs(Duration::from_millis(2));
    }
    let durable_before: Vec<_> = cluster
        .nodes
        .values()
        .map(|node| node.state.durable_position())
        .collect();
    cluster.open_incarnation().await;
    cluster.put(20).await;
    for (id, durable_before) in (1..=3).zip(durable_before) {
        assert_eq!(cluster.node(id).state.durable_position(), durable_before);
    }
    cluster.crash_all().await;
    let index = cluster.put(1).await;
    cluster.wait_for_agreement(index).await;
    let ready = cluster
        .node(1)
        .consensus
        .with_machine(|machine| machine.server().ready);
    assert_eq!(ready, 21);
    cluster.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn the_stored_state_is_never_ahead_of_the_synced_log() {
    let mut cluster = Cluster::with_nodes(1).await;
    cluster.open_incarnation().await;
    let index = cluster.put(3).await;
    let node = cluster.node(1);
    eventually("stored state", || match node.state.durable_position() {
        Some(written) if written.index >= index => Ok(()),
        written => Err(format!("{written:?}")),
    })
    .await;
    let flushed = node.consensus.flushed().expect("entries are durable");
    assert!(node.state.durable_position().expect("written").index <= flushed.index);
    cluster.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn before_run_a_node_rejects_messages_but_reports_its_recovered_state() {
    let mut cluster = Cluster::with_nodes(3).await;
    cluster.open_incarnation().await;
    let index = cluster.put(3).await;
    cluster.wait_for_agreement(index).await;
    let membership = cluster.node(3).consensus.membership();
    let (log, state) = (cluster.node(3).log.crash(), cluster.node(3).state.crash());
    cluster.stop(3).await;

    let node = support::build(3, log, state, cluster.network.transport(NodeId(3))).await;
    assert_eq!(*node.consensus.role().borrow(), Role::Stopped);
    assert_eq!(node.consensus.membership(), membership);
    assert!(node.consensus.metrics().term >= 1);
    assert_eq!(node.consensus.flushed().map(|last| last.index), Some(index));
    let refused = node
        .consensus
        .inbound()
        .vote(Default::default())
        .await
        .expect_err("refused");
    assert_eq!(refused.code(), tonic::Code::Unavailable);
    assert!(
        node.consensus
            .inbound()
            .append(futures::stream::empty())
            .is_err()
    );
    cluster.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn all_nodes_skip_undecodable_batches_and_commands() {
    let mut cluster = Cluster::with_nodes(3).await;
    cluster.open_incarnation().await;
    let garbage = Bytes::from_static(b"no batch at all");
    let mut payload = put_batch(1, 1, b"x");
    payload.batches.insert(0, garbage.clone());
    payload.leader_commands.push(garbage.clone());
    let index = cluster.propose(payload).await;
    cluster.wait_for_agreement(index).await;
    let only_garbage = Payload {
        batches: vec![garbage],
        ..Payload::default()
    };
    let index = cluster.propose(only_garbage).await;
    cluster.wait_for_agreement(index).await;
    for node in cluster.nodes.values() {
        assert_eq!(
            node.consensus
                .with_machine(|machine| machine.server().ready),
            1
        );
    }
    cluster.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn leader_commands_are_applied_before_the_batches_of_their_entry() {
    let mut cluster = Cluster::with_nodes(1).await;
    let mut payload = put_batch(1, 1, b"x");
    payload
        .leader_commands
        .push(encode_leader_command(&LeaderCommand::OpenIncarnation(
            support::incarnation(),
        )));
    cluster.propose(payload).await;
    let ready = cluster
        .node(1)
        .consensus
        .with_machine(|machine| machine.server().ready);
    assert_eq!(ready, 1, "the incarnation was opened first");
    cluster.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn apply_waits_until_the_state_store_has_capacity() {
    let mut cluster = Cluster::with_nodes(1).await;
    cluster.open_incarnation().await;
    let before = cluster.put(1).await;
    let node = cluster.node(1);
    let term = cluster.roles()[&1]
        .leader_term()
        .expect("the only node is the leader");
    node.state.set_windows_max(4);
    node.state.hold_windows(true);
    let mut proposals = Vec::new();
    for seq in 2..=20 {
        proposals.push(
            node.consensus
                .propose(term, put_batch(seq, 1, b""))
                .await
                .expect("raft runs"),
        );
    }
    eventually("full windows", || {
        if node.state.has_capacity() {
            Err(format!("{} applied", node.applied()))
        } else {
            Ok(())
        }
    })
    .await;
    assert!(node.applied() <= before + 4);
    node.state.hold_windows(false);
    for proposal in proposals {
        timeout(TEST_TIMEOUT, proposal)
            .await
            .expect("in time")
            .expect("applied");
    }
    cluster.shutdown().await;
}

static MEBIBYTE: [u8; 1 << 20] = [0; 1 << 20];

#[tokio::test(start_paused = true)]
async fn a_follower_with_a_stalled_apply_takes_a_bounded_amount_of_entries() {
    let mut cluster = Cluster::with_nodes(3).await;
    cluster.open_incarnation().await;
    let before = cluster.put(1).await;
    cluster.wait_for_agreement(before).await;
    let follower = cluster.node(cluster.leader().await % 3 + 1);
    follower.state.set_windows_max(1);
    follower.state.hold_windows(true);
    let mut index = 0;
    for seq in 2..42 {
        index = cluster.propose(put_batch(seq, 1, &MEBIBYTE)).await;
    }
    // The leader gives up on several streams meanwhile, and none may raise the limit.
    tokio::time::sleep(TEST_TIMEOUT).await;
    let (_, last) = follower.log.index_range().expect("entries");
    let unapplied = last - follower.applied();
    assert!((1..=17).contains(&unapplied), "{unapplied} MiB");
    follower.state.hold_windows(false);
    cluster.wait_for_agreement(index).await;
    cluster.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn the_backlog_is_also_bounded_before_a_restarted_leaders_first_commit() {
    let mut cluster = Cluster::with_nodes(3).await;
    cluster.open_incarnation().await;
    let leader = cluster.leader().await;
    let (lagging, dead) = (leader % 3 + 1, (leader + 1) % 3 + 1);
    cluster.network.isolate(NodeId(lagging));
    let mut index = 0;
    for seq in 1..=40 {
        index = cluster.propose(put_batch(seq, 1, &MEBIBYTE)).await;
    }
    cluster.crash_all().await;
    cluster.stop(dead).await;
    let follower = cluster.node(lagging);
    follower.state.set_windows_max(1);
    follower.state.hold_windows(true);
    cluster.network.heal();
    tokio::time::sleep(TEST_TIMEOUT).await;
    let (_, last) = follower.log.index_range().expect("entries");
    let unapplied = last - follower.applied();
    // One read of this log has up to 8 MiB.
    assert!((8..=32).contains(&unapplied), "{unapplied} MiB");
    follower.state.hold_windows(false);
    cluster.wait_for_agreement(index).await;
    cluster.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn a_follower_that_freezes_during_a_log_read_blocks_no_purge() {
    let read_time = Duration::from_millis(50);
    let mut cluster = Cluster::with_nodes(3).await;
    cluster.open_incarnation().await;
    let old = cluster.leader().await;
    let (frozen, new) = (old % 3 + 1, (old + 1) % 3 + 1);
    let node = cluster.node(old);
    node.log.delay_reads(read_time);
    // The link stops with the first entry, while the second is being read.
    let freeze = async {
        tokio::time::sleep(read_time / 2).await;
        cluster.network.isolate(NodeId(frozen));
        cluster.propose(put_batch(2, 1, b"")).await
    };
    let (_, index) = tokio::join!(cluster.propose(put_batch(1, 1, b"")), freeze);

    let start = tokio::time::Instant::now();
    let transfer = node.consensus.transfer_leader(NodeId(new)).await;
    transfer.expect("the node is the leader");
    assert_eq!(cluster.leader_other_than(&[old]).await, new);
    node.consensus.trigger_snapshot().await;
    let snapshot = || node.consensus.metrics().snapshot.ok_or("none".into());
    eventually("snapshot", snapshot).await;
    node.consensus.purge(index).await;

    // This needs the former leader's acknowledgement, which waits behind the purge.
    cluster.propose(put_batch(3, 1, b"")).await;
    let (first, _) = node.log.index_range().expect("entries");
    assert_eq!(first, index + 1);
    assert!(start.elapsed().as_secs() < 1, "{:?}", start.elapsed());
    cluster.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn a_follower_with_a_slow_disk_applies_entries_as_soon_as_the_others() {
    let mut cluster = Cluster::with_nodes(3).await;
    cluster.open_incarnation().await;
    let slow = cluster.leader().await % 3 + 1;
    cluster.node(slow).log.delay_syncs(Duration::from_secs(1));
    let index = cluster.put(100).await;
    let consensus = &cluster.node(slow).consensus;
    let applied = consensus
        .wait_applied(index, Duration::from_millis(50))
        .await;
    assert!(applied.is_ok(), "{:?}", consensus.metrics());
    cluster.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn a_slow_follower_gets_a_snapshot_instead_of_blocking_a_purge() {
    let mut cluster = Cluster::with_nodes(3).await;
    cluster.open_incarnation().await;
    let leader = cluster.leader().await;
    let slow = leader % 3 + 1;
    // Each sync ends before the stream times out, and leaves the follower behind the snapshot.
    cluster.node(slow).log.delay_syncs(Duration::from_secs(1));
    cluster.put(1).await;
    tokio::time::sleep(Duration::from_millis(500)).await;
    let index = cluster.put(5).await;
    let consensus = &cluster.node(leader).consensus;
    consensus.trigger_snapshot().await;
    eventually("snapshot", || {
        consensus.metrics().snapshot.ok_or("none".into())
    })
    .await;
    consensus.purge(index).await;
    consensus.stop_streams_below(index);

    let matched = eventually("the purge", || {
        let metrics = consensus.metrics();
        let peer = metrics.peers.iter().find(|peer| peer.node == NodeId(slow));
        let matched = peer
            .filter(|_| metrics.purged == Some(index))
            .map(|peer| peer.matched);
        matched.ok_or_else(|| format!("{metrics:?}"))
    });
    assert!(matched.await < Some(index));
    let index = cluster.put(1).await;
    cluster.wait_for_agreement(index).await;
    cluster.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn a_replay_does_not_load_many_large_entries_at_once() {
    let mut cluster = Cluster::with_nodes(1).await;
    cluster.open_incarnation().await;
    let mut index = 0;
    for seq in 1..=20 {
        index = cluster.propose(put_batch(seq, 1, &MEBIBYTE)).await;
    }
    let log = cluster.node(1).log.clone();
    cluster.stop(1).await;
    log.take_longest_read();

    cluster.start(1, log.clone(), Default::default()).await;
    assert!(cluster.node(1).applied() >= index);
    assert_eq!(log.take_longest_read(), 1);
    cluster.shutdown().await;
}
