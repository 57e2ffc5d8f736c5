//! Tests of leadership transfers, fast elections and forward streams.

use std::time::Duration;

use tokio_stream::StreamExt as _;
use trellis_harness::{
    Timers, assert_latency_below,
    client::{Client, put},
    nodes::Cluster,
};
use trellis_rpc::{
    ChannelKind, ClusterId, Identity, Peers, SharedIdentity,
    pb::{self, forward_downstream::FromLeader, forward_end::Reason, forward_upstream::ToLeader},
};
use trellis_types::NodeId;

#[test]
fn leadership_is_transferred_on_request_and_by_drain() {
    let all = ["n1", "n2", "n3"];
    let mut cluster = Cluster::new(&all);
    cluster.start_all();
    cluster.wait_ready(&all);
    let first = cluster.wait_leader(&all);
    let to = all.into_iter().find(|name| *name != first).unwrap_or("n1");
    let via = all
        .into_iter()
        .find(|name| *name != first && *name != to)
        .unwrap_or("n1");
    let members = cluster.node(via).cluster().clone();
    let moved = cluster.block_on(via, members.transfer_leader(Some(to)));
    assert!(moved.is_ok(), "{moved:?}");
    assert_eq!(cluster.wait_leader(&all), to);

    cluster.put(to, "letter");
    let members = cluster.node(to).cluster().clone();
    cluster.block_on(to, members.drain());
    let health = members.health();
    assert!(
        health.draining && !health.ready && health.live,
        "{health:?}"
    );
    let rest: Vec<&str> = all.into_iter().filter(|name| *name != to).collect();
    cluster.wait_leader(&rest);
    cluster.put(rest[0], "another");
}

#[test]
fn the_last_node_to_drain_leads_until_another_is_fit() {
    let all = ["n1", "n2", "n3"];
    let mut cluster = Cluster::with_timers(&all, Timers::Tolerant);
    cluster.start_all();
    cluster.wait_ready(&all);
    let leader = cluster.wait_leader(&all);
    let others: Vec<&str> = all.into_iter().filter(|name| *name != leader).collect();
    let first_term = cluster.status(&leader).term;
    for name in [others[0], others[1], leader.as_str()] {
        let members = cluster.node(name).cluster().clone();
        cluster.block_on(name, members.drain());
    }

    // A new leader has no reports yet, and must not take the others for fit.
    let members = cluster.node(&leader).cluster().clone();
    let moved = cluster.block_on(&leader, members.transfer_leader(Some(others[0])));
    assert!(moved.is_ok(), "{moved:?}");
    // The refusal shows that one node has led long enough to judge the disks.
    for (free, is_refused) in [(1 << 20, true), (1 << 39, false)] {
        for name in [leader.as_str(), others[1]] {
            cluster.dir(name).disk.set_free(free);
        }
        cluster.wait("a decision on puts", |cluster| {
            (cluster.status(others[0]).puts_refused == is_refused).then_some(())
        });
    }
    // A poll that times out on a busy machine causes one more transfer.
    let status = cluster.status(others[0]);
    assert!(status.leads && status.term <= first_term + 2, "{status:?}");

    cluster.kill(others[1]);
    cluster.start(others[1]);
    cluster.wait("the restarted node to lead", |cluster| {
        cluster.status(others[1]).leads.then_some(())
    });
}

/// Without the fast election (design 14), a follower would campaign only after the leader lease of
/// 900 ms and an election timeout of at least 500 ms.
#[test]
fn a_killed_leader_is_replaced_before_its_lease_runs_out() {
    let all = ["n1", "n2", "n3"];
    let mut cluster = Cluster::with_timers(&all, Timers::Production);
    cluster.start_all();
    cluster.wait_ready(&all);
    let mut gaps = Vec::new();
    for _ in 0..5 {
        let leader = cluster.wait_leader(&all);
        let others: Vec<&str> = all.into_iter().filter(|name| *name != leader).collect();
        cluster.put(others[0], "before");
        cluster.kill(&leader);
        let start = std::time::Instant::now();
        cluster.put(others[0], "after");
        gaps.push(start.elapsed());
        cluster.start(&leader);
        cluster.wait_ready(&all);
    }
    gaps.sort_unstable();
    println!("gaps: {gaps:?}");
    assert_latency_below(gaps[0], Duration::from_millis(900));
    cluster.wait_equal(&all);
    assert_eq!(cluster.status("n1").jobs, 10);
}

/// See design 10.7.
#[test]
fn a_leader_with_a_stalled_log_transfers_leadership() {
    let all = ["n1", "n2", "n3"];
    let mut cluster = Cluster::with_timers(&all, Timers::Production);
    cluster.start_all();
    cluster.wait_ready(&all);
    let slow = cluster.wait_leader(&all);
    let others: Vec<&str> = all.into_iter().filter(|name| *name != slow).collect();
    cluster.dir(&slow).log.hold_syncs(true);
    cluster.put(others[0], "the others are a majority");
    let next = cluster.wait("another leader", |cluster| {
        let leader = cluster.status(others[0]).leader?;
        (leader != slow).then_some(leader)
    });
    cluster.dir(&slow).log.hold_syncs(false);
    cluster.put(&next, "letter");
    cluster.wait_equal(&all);
}

#[test]
fn a_stall_of_all_disks_is_reported_and_changes_nothing() {
    let all = ["n1", "n2", "n3"];
    let mut cluster = Cluster::with_timers(&all, Timers::Production);
    cluster.start_all();
    cluster.wait_ready(&all);
    let leader = cluster.wait_leader(&all);
    let before = cluster.status(&leader);
    all.iter()
        .for_each(|name| cluster.dir(name).log.hold_syncs(true));
    let data_plane = cluster.node(&leader).data_plane().clone();
    let client = Client::connect(&data_plane);
    client.send([put("letter")]);
    // This exceeds the time after which a stalled leader transfers leadership or resigns.
    cluster.wait("a long stall", |cluster| {
        (cluster.status(&leader).commit_wait_ms > 4_000).then_some(())
    });
    for name in all {
        let status = cluster.status(name);
        assert!(status.ready && status.term == before.term, "{status:?}");
        cluster.dir(name).log.hold_syncs(false);
    }
    cluster.put(&leader, "another");
}

/// An election takes three syncs in sequence, which is longer than any election timeout.
#[test]
fn slow_disks_elect_a_leader() {
    let all = ["n1", "n2", "n3", "n4", "n5"];
    let mut cluster = Cluster::with_timers(&all, Timers::Production);
    cluster.start_all();
    cluster.wait_ready(&all);
    let leader = cluster.wait_leader(&all);
    let others: Vec<&str> = all.into_iter().filter(|name| *name != leader).collect();
    for name in &others {
        cluster
            .dir(name)
            .log
            .delay_syncs(Duration::from_millis(600));
    }
    cluster.kill(&leader);
    let next = cluster.wait_leader(&others);
    cluster.wait_ready(&[&next]);
    cluster.put(&next, "letter");
}

#[test]
fn a_drained_node_with_the_longest_log_is_elected_and_then_transfers_leadership() {
    let all = ["n1", "n2", "n3"];
    let mut cluster = Cluster::with_timers(&all, Timers::Production);
    cluster.start_all();
    cluster.wait_ready(&all);
    let leader = cluster.wait_leader(&all);
    let others: Vec<&str> = all.into_iter().filter(|name| *name != leader).collect();
    let (drained, behind) = (others[0], others[1]);
    let members = cluster.node(drained).cluster().clone();
    cluster.block_on(drained, members.drain());
    cluster.kill(behind);
    cluster.put(&leader, "only the leader and the drained node have this");
    cluster.kill(&leader);
    cluster.start(behind);
    cluster.wait("the transfer", |cluster| {
        cluster.status(behind).leads.then_some(())
    });
    cluster.wait_ready(&[behind]);
    assert_eq!(cluster.status(behind).jobs, 1);
}

#[test]
fn a_follower_whose_disk_hangs_is_slow_for_everyone() {
    let all = ["n1", "n2", "n3"];
    let mut cluster = Cluster::with_timers(&all, Timers::Production);
    cluster.start_all();
    cluster.wait_ready(&all);
    let leader = cluster.wait_leader(&all);
    let slow = all.into_iter().find(|name| *name != leader).unwrap_or("n1");
    cluster.dir(slow).log.hold_syncs(true);
    cluster.put(&leader, "letter");
    for name in all {
        let (member, evidence) = cluster.wait("a slow member", |cluster| {
            let mut members = cluster.status(name).members.into_iter();
            members.find_map(|member| Some((member.name, member.slow?)))
        });
        assert!(
            member == slow && evidence.starts_with("it syncs"),
            "{member}: {evidence}"
        );
        let health = cluster.node(name).cluster().health();
        assert_eq!(
            (health.ready, health.is_only_slow()),
            (name != slow, name == slow)
        );
    }
    // The slow node would respond if asked, so its absence proves that `stats` has skipped it.
    cluster.wait("stats to skip the slow node", |cluster| {
        (cluster.silent_nodes(&leader) == [slow]).then_some(())
    });
    cluster.dir(slow).log.hold_syncs(false);
}

/// Batches that one node sent for another's incarnation could create or fill a gap in its batch
/// numbers.
#[test]
fn a_node_can_open_a_forward_stream_only_for_its_own_incarnation() {
    let all = ["n1", "n2", "n3"];
    let mut cluster = Cluster::new(&all);
    cluster.start_all();
    cluster.wait_ready(&all);
    let leader = cluster.wait_leader(&all);
    let others: Vec<&str> = all.into_iter().filter(|name| *name != leader).collect();
    let id = |name: &str| {
        let id = u64::from_str_radix(&cluster.status(name).node, 16);
        NodeId(id.unwrap_or_else(|error| panic!("{error}")))
    };
    let status = cluster.status(&leader);
    let cluster_id = status.cluster.as_deref().and_then(ClusterId::parse);
    let client = Peers::new(SharedIdentity::new(Identity {
        cluster: cluster_id.unwrap_or_else(|| panic!("{status:?}")),
        node: id(others[0]),
    }));
    let open = |node: NodeId| pb::ForwardUpstream {
        to_leader: Some(ToLeader::Open(pb::ForwardOpen {
            incarnation: Some(pb::IncarnationId {
                node: node.0,
                epoch: 1_000,
            }),
            term: status.term,
        })),
    };
    let first_response = |node: NodeId| {
        cluster.block_on(&leader, async {
            let upstream = tokio_stream::once(open(node)).chain(tokio_stream::pending());
            let mut peer = client
                .peer_client(id(&leader), &cluster.address(&leader), ChannelKind::Forward)
                .unwrap_or_else(|status| panic!("{status}"));
            let downstream = peer.forward(upstream).await;
            let mut downstream = downstream
                .unwrap_or_else(|status| panic!("{status}"))
                .into_inner();
            let response = downstream.message().await;
            response.unwrap_or_else(|status| panic!("{status}"))
        })
    };
    let refused = first_response(id(others[1])).and_then(|response| response.from_leader);
    let is_reset =
        matches!(&refused, Some(FromLeader::End(end)) if end.reason == i32::from(Reason::Reset));
    assert!(is_reset, "{refused:?}");
    let accepted = first_response(id(others[0])).and_then(|response| response.from_leader);
    assert!(
        matches!(accepted, Some(FromLeader::Ping(_))),
        "{accepted:?}"
    );
}
