//! Nodes that restart with a different peer address. A DNS name is resolved again for each
//! connection, so these tests change the configured address itself.

use serde_json::Value;
use trellis_testkit::{
    Client,
    process::{Nodes, Timers, free_base_port},
    wait_until,
};
use trellis_types::TubeName;

/// The leader must switch to the new address within its term, without an election.
#[test]
fn the_current_leader_learns_the_new_address_of_a_member() {
    // The test kills only a follower and expects no election, so it uses the tolerant timers.
    let mut nodes = Nodes::start_with_timers(3, Timers::Tolerant);
    let (leader, new_base_port) = (nodes.leader(), free_base_port().expect("ports"));
    let (moved_node, other) = ((leader + 1) % 3, (leader + 2) % 3);
    let term = nodes.status(leader)["term"].clone();

    nodes.kill(moved_node);
    nodes.launch(moved_node).peers.set_port(new_base_port + 1);
    nodes.start_node(moved_node);
    nodes.wait_until_ready();

    nodes.put_and_reserve(moved_node, other, "from the new place");
    let status = wait_until("the new address in the membership", || {
        let status = nodes.status(leader);
        let members = status["members"].as_array().into_iter().flatten();
        let recorded = members
            .filter(|member| member["name"] == format!("trellis-{moved_node}"))
            .any(|member| member["address"] == format!("127.0.0.1:{}", new_base_port + 1));
        if recorded { Ok(status) } else { Err(status) }
    });
    assert_eq!(
        (&status["leads"], &status["term"]),
        (&Value::from(true), &term)
    );
}

/// With the old address there is no majority, so no leader can be elected to record the new one.
/// The nodes must reconnect first.
#[test]
fn a_moved_node_of_a_two_node_cluster_announces_its_new_address() {
    let mut nodes = Nodes::start(2);
    let (leader, new_base_port) = (nodes.leader(), free_base_port().expect("ports"));
    let moved_node = 1 - leader;
    nodes.kill(moved_node);
    // The leader may append entries meanwhile. Its log is then the longer one, and the moved node
    // cannot be elected.
    wait_until("the leader to become unready", || {
        let status = nodes.status(leader);
        if status["ready"] == false {
            Ok(())
        } else {
            Err(status)
        }
    });
    nodes.launch(moved_node).peers.set_port(new_base_port + 1);
    nodes.start_node(moved_node);
    nodes.wait_until_ready();
    nodes.put_and_reserve(moved_node, leader, "from the new place");
}

#[test]
fn nodes_that_all_moved_find_each_other_through_their_configuration() {
    let mut nodes = Nodes::start(3);
    let tube = TubeName::parse(b"kept").expect("a valid name");
    let mut client = Client::for_tube(nodes.address(0), &tube).expect("a client");
    let job = client.put("from the old place", 0).expect("a put");
    let new_base_port = free_base_port().expect("ports");
    for node in 0..3 {
        nodes.kill(node);
        let port = new_base_port + 10 * node as u16 + 1;
        nodes.launch(node).peers.set_port(port);
    }
    for node in 0..3 {
        nodes.start_node(node);
    }
    nodes.wait_until_ready();
    let mut client = Client::for_tube(nodes.address(1), &tube).expect("a client");
    assert_eq!(
        client
            .reserve(5)
            .expect("a reserve")
            .map(|reserved| reserved.0),
        Some(job)
    );
    nodes.put_and_reserve(0, 2, "from the new place");
}

#[test]
fn a_member_does_not_get_the_address_in_a_copied_configuration() {
    let mut nodes = Nodes::start(3);
    let [other, own] = [1, 2].map(|node| nodes.launch(node).peers.to_string());
    nodes.kill(2);
    nodes
        .launch(2)
        .flags
        .push(format!("--peer-address={other}"));
    nodes.start_node(2);
    nodes.wait_until_ready();
    // A leader records its own address without a report.
    nodes.admin(0, &["member", "transfer-leader", "trellis-2"]);
    nodes.put_and_reserve(2, 0, "from the old place");
    assert_eq!(nodes.leader(), 2);
    let status = nodes.status(0);
    let mut members = status["members"].as_array().into_iter().flatten();
    let member = members.find(|member| member["name"] == "trellis-2");
    assert_eq!(member.expect("a member")["address"], own);
}
