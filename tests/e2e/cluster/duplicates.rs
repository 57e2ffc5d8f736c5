//! Node identity when data directories are copied, lost or moved. Two processes must not serve as
//! the same node.

use std::{fs, process::Command, thread, time::Duration};

use rustix::process::Signal;
use trellis_testkit::{
    Client,
    process::{Nodes, Timers, clean_command, free_port, trellis_binary},
    wait_until,
};
use trellis_types::TubeName;
use trellis_wire::beanstalk::{Reply, Request};

/// Runs `trellis` against node 0's admin port. Returns whether it succeeded, and standard output
/// followed by standard error.
fn trellis(nodes: &Nodes, args: &[&str]) -> (bool, String) {
    let mut command: Command = clean_command(&trellis_binary().expect("the binary was built"));
    let url = format!("http://{}", nodes.admin_address(0));
    let output = command.args(args).env("TRELLIS_ADDR", url).output();
    let output = output.expect("the command starts");
    let output_text = [output.stdout, output.stderr].concat();
    let output_text = String::from_utf8_lossy(&output_text).into_owned();
    (output.status.success(), output_text)
}

/// Asserts that the node exits with an explanation, without having listened for clients.
fn assert_stops_as_duplicate(nodes: &mut Nodes, node: usize) {
    let code = nodes.wait_for_exit(node).code();
    let log = nodes.log(node);
    assert_eq!(code, Some(76), "{log}");
    // The node may be rejected as an outdated copy first, if its peers have seen the original make
    // progress since.
    let messages = ["unbind --new-cluster", "outdated copy"];
    assert!(
        messages.iter().any(|message| log.contains(message)),
        "{log}"
    );
    assert!(!log.contains("listening for clients"), "{log}");
}

/// Waits until the `waits_for` field of the node's status contains `expected`, and returns that
/// field. The node must not become ready meanwhile.
fn wait_until_blocked_on(nodes: &Nodes, node: usize, expected: &str) -> String {
    wait_until(expected, || {
        let status = nodes.status(node);
        assert_ne!(status["ready"], true, "{status:#}");
        let reason = status["waits_for"].as_str().unwrap_or_default().to_owned();
        if reason.contains(expected) {
            Ok(reason)
        } else {
            Err(status)
        }
    })
}

#[test]
fn a_copied_cluster_stops_and_the_original_keeps_serving() {
    let originals = Nodes::start_with_timers(3, Timers::Tolerant);
    let terms = || [0, 1, 2].map(|node| originals.status(node)["term"].clone());
    let before = terms();

    let mut copies = originals.copy();
    for node in 0..3 {
        copies.start_node(node);
    }
    for node in 0..3 {
        assert_stops_as_duplicate(&mut copies, node);
    }
    originals.wait_until_ready();
    assert_eq!(terms(), before, "the copy must not cause an election");
    originals.put_and_reserve(1, 2, "after");
}

/// A frozen process keeps its sockets open, so the copy gets no response and cannot rule out that
/// the original is running.
#[test]
fn a_copy_waits_for_the_frozen_original_and_stops_when_it_resumes() {
    let originals = Nodes::start(3);
    originals.nodes[2].signal(Signal::STOP).expect("it runs");
    let mut copies = originals.copy();
    for (node, original) in originals.nodes[..2].iter().enumerate() {
        copies.launch(node).peers = original.launch.peers;
    }
    copies.start_node(2);
    wait_until_blocked_on(&copies, 2, "another process");
    originals.nodes[2].signal(Signal::CONT).expect("it runs");
    assert_stops_as_duplicate(&mut copies, 2);
    originals.wait_until_ready();
}

/// A cluster has been moved to new machines, and the old machines are switched on again.
#[test]
fn an_old_cluster_stops_when_its_copy_has_taken_over() {
    let mut old = Nodes::start(3);
    for node in 0..3 {
        old.kill(node);
    }
    let mut moved = old.copy();
    moved.start_all();
    for node in 0..3 {
        old.start_node(node);
    }
    for node in 0..3 {
        let code = old.wait_for_exit(node).code();
        assert_eq!(code, Some(76), "{}", old.log(node));
    }
    moved.wait_until_ready();
    moved.put_and_reserve(0, 1, "after");
}

#[test]
fn copied_data_directories_become_a_separate_cluster_after_unbind() {
    let mut originals = Nodes::start(3);
    let tube = TubeName::parse(b"common").expect("a valid name");
    let mut client = Client::for_tube(originals.address(0), &tube).expect("a client");
    let job = client.put("of both", 0).expect("a put");
    for node in 0..3 {
        originals.kill(node);
    }
    let mut copies = originals.copy();
    for node in 0..3 {
        originals.start_node(node);
    }

    let mut new_cluster = "--new-cluster".to_owned();
    for node in 0..3 {
        let dir = copies.data_dir(node).display().to_string();
        let args = ["member", "unbind", &new_cluster, "--data-dir", &dir];
        let (succeeded, output_text) = trellis(&copies, &args);
        assert!(succeeded, "{output_text}");
        let id = output_text.split("--new-cluster=").nth(1).expect("an id");
        new_cluster = format!("--new-cluster={}", &id[..32]);
    }
    copies.start_all();
    originals.wait_until_ready();
    assert_ne!(copies.status(0)["cluster"], originals.status(0)["cluster"]);
    for cluster in [&copies, &originals] {
        let mut client = Client::for_tube(cluster.address(1), &tube).expect("a client");
        let found = client
            .reserve(5)
            .expect("a reserve")
            .map(|reserved| reserved.0);
        assert_eq!(found, Some(job));
        client
            .expect_reply(&Request::Delete(job), &Reply::Deleted)
            .expect("each cluster has its own copy of the job");
    }
}

/// The first node's configuration lists no peers, because the others joined it.
#[test]
fn a_first_node_that_lost_its_disk_does_not_serve_an_empty_cluster() {
    let mut nodes = Nodes::prepare(3, &trellis_binary().expect("the binary was built"));
    nodes.list_initial_members = false;
    let join = format!("--join={}", nodes.nodes[0].launch.peers);
    nodes.launch(1).flags.push(join.clone());
    nodes.launch(2).flags.push(join);
    nodes.start_all();
    // Wait for the joins to finish. During a membership change, a majority may depend on the node
    // that is about to lose its disk.
    wait_until("the log to stop growing", || {
        let before = nodes.status(1)["last_log"].clone();
        thread::sleep(Duration::from_secs(1));
        let after = nodes.status(1)["last_log"].clone();
        if before == after { Ok(()) } else { Err(after) }
    });
    let cluster = nodes.status(1)["cluster"].clone();
    let cluster = cluster.as_str().expect("an id");

    nodes.kill(0);
    fs::remove_dir_all(nodes.data_dir(0)).expect("the directory is removed");
    nodes.start_node(0);
    let reason = wait_until_blocked_on(&nodes, 0, "join = [");
    assert!(
        Client::connect(nodes.address(0)).is_err(),
        "the client port must be closed"
    );

    // The node's status names an address to join. Follow that advice.
    let join = reason
        .split('"')
        .find(|part| part.starts_with("127."))
        .expect("an address to join");
    nodes.kill(0);
    nodes.launch(0).flags.push(format!("--join={join}"));
    nodes.start_node(0);
    nodes.wait_until_ready();
    assert_eq!(nodes.status(0)["cluster"], cluster);
}

/// Follows the manual: only the node's peer address changes, and its `initial_members` stays as it
/// was.
#[test]
fn a_node_moves_although_its_initial_members_have_the_old_address() {
    let mut nodes = Nodes::start(3);
    nodes.kill(2);
    let members = nodes.members().join(",");
    nodes.launch(2).peers.set_port(free_port().expect("a port"));
    let address = nodes.launch(2).peers.to_string();
    nodes.list_initial_members = false;
    nodes.launch(2).flags = vec![
        format!("--initial-members={members}"),
        format!("--peer-address={address}"),
    ];
    nodes.start_node(2);
    nodes.wait_until_ready();
    wait_until("the new address in the membership", || {
        let listed_members = nodes.status(0)["members"].clone();
        let mut recorded = listed_members.as_array().into_iter().flatten();
        if recorded.any(|member| member["address"] == address) {
            Ok(())
        } else {
            Err(listed_members)
        }
    });
}

#[test]
fn a_dead_node_is_replaced_by_one_with_another_name() {
    let mut nodes = Nodes::start(3);
    let wait_until_present = |nodes: &Nodes, present| {
        wait_until("the leader to detect the change", || {
            let leader = nodes.status(nodes.leader());
            let mut members = leader["members"].as_array().into_iter().flatten();
            let noticed =
                members.any(|value| value["name"] == "trellis-2" && value["present"] == present);
            if noticed { Ok(()) } else { Err(leader) }
        });
    };
    wait_until_present(&nodes, true);
    nodes.kill(2);
    wait_until_present(&nodes, false);
    nodes.list_initial_members = false;
    nodes.launch(2).name = "another".to_owned();
    nodes.launch(2).peers.set_port(free_port().expect("a port"));
    fs::remove_dir_all(nodes.data_dir(2)).expect("the directory is removed");
    let join = format!("--join={}", nodes.launch(0).peers);
    nodes.launch(2).flags.push(join);
    nodes.start_node(2);
    // The status reports that the change is waiting for the dead node, and suggests the command
    // that removes it.
    wait_until("the replacement to be blocked by the dead node", || {
        let changes = [0, 1].map(|node| nodes.status(node)["changes"].to_string());
        if changes
            .iter()
            .any(|value| value.contains("member remove trellis-2"))
        {
            Ok(())
        } else {
            Err((changes, nodes.log(2)))
        }
    });
    let (succeeded, output_text) = trellis(&nodes, &["member", "remove", "trellis-2"]);
    assert!(succeeded, "{output_text}");
    nodes.wait_until_ready();
}
