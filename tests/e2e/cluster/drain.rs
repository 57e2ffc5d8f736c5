//! `trellis drain` waits for an absent voter only if that keeps the cluster available.

use std::{process::Stdio, time::Duration};

use trellis_testkit::{
    admin::http_request,
    process::{KillOnDrop, Nodes},
    wait_until,
};

/// Starts a drain whose timeout is far longer than the test waits.
fn start_drain(nodes: &Nodes, node: usize) -> KillOnDrop {
    let child = nodes
        .admin_command(node, &["drain", "--wait", "600"])
        .stdout(Stdio::null())
        .spawn();
    KillOnDrop(child.expect("it runs"))
}

fn wait_for_step(nodes: &Nodes, node: usize, end: &str) {
    wait_until(end, || match nodes.status(node)["drain"].as_str() {
        Some(step) if step.ends_with(end) => Ok(()),
        step => Err(step.map(str::to_owned)),
    });
}

/// Returns a cluster in which node 2 is down, and node 0's drain is waiting for it.
fn waiting_cluster() -> (Nodes, KillOnDrop) {
    let mut nodes = Nodes::start(3);
    nodes.kill(2);
    let drain = start_drain(&nodes, 0);
    wait_for_step(&nodes, 0, "waiting for trellis-2");
    nodes.put_and_reserve(1, 1, "served while node 0 waits");
    wait_for_step(&nodes, 0, "waiting for trellis-2");
    (nodes, drain)
}

#[test]
fn the_wait_ends_when_all_remaining_nodes_are_draining() {
    let (nodes, _first) = waiting_cluster();
    let _second = start_drain(&nodes, 1);
    wait_for_step(&nodes, 0, "drained");
    wait_for_step(&nodes, 1, "drained");
}

#[test]
fn a_node_outside_a_majority_does_not_wait() {
    let (mut nodes, _first) = waiting_cluster();
    nodes.kill(1);
    wait_for_step(&nodes, 0, "drained");

    // After a restart, the node stays in the `hello` stage because no peer responds.
    nodes.kill(0);
    nodes.start_node(0);
    wait_until("the node to reach the stage hello", || {
        match nodes.status(0) {
            status if status["stage"] == "hello" => Ok(()),
            status => Err(status),
        }
    });
    let _second = start_drain(&nodes, 0);
    wait_for_step(&nodes, 0, "drained");
}

#[test]
fn a_drain_that_times_out_while_the_node_is_needed_fails_and_can_be_repeated() {
    let mut nodes = Nodes::start(3);
    nodes.kill(2);
    let output = nodes.admin_command(0, &["drain", "--wait", "1"]).output();
    let output = output.expect("it runs");
    let error = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(1), "{output:?}");
    assert!(error.contains("was canceled"), "{error}");
    assert_eq!(nodes.status(0)["draining"], false);
    nodes.put_and_reserve(0, 0, "served after the failed drain");

    nodes.start_node(2);
    nodes.admin(0, &["drain"]);
    assert_eq!(nodes.status(0)["drain"], "drained");
}

#[test]
fn a_plain_drain_does_not_join_one_that_limits_the_wait_for_jobs() {
    let mut nodes = Nodes::start(3);
    nodes.kill(2);
    let admin = nodes.admin_address(0);
    let timeout = Duration::from_secs(60);
    let started = http_request(admin, "POST", "/v1/drain?wait=600", "{}", timeout);
    assert_eq!(started.expect("a response").status, 200);
    let output = nodes.admin_command(0, &["drain"]).output();
    let output = output.expect("it runs");
    let error = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(1), "{output:?}");
    assert!(error.contains("for only 600 s"), "{error}");

    nodes.start_node(2);
    nodes.admin(0, &["drain", "--wait", "600"]);
    nodes.admin(0, &["drain"]);
}
