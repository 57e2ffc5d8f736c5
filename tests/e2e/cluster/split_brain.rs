//! Clusters that were restored from the same data must not both serve unnoticed.

use std::{fs, net::TcpListener};

use trellis_testkit::{
    Client,
    process::{Nodes, clean_command, temporary_dir, trellis_binary},
    wait_until,
};
use trellis_types::TubeName;

/// Runs `trellis` on the data directory of a stopped node, and asserts that it succeeds.
fn run_offline(nodes: &Nodes, node: usize, args: &[&str]) {
    let mut command = clean_command(&trellis_binary().expect("the binary was built"));
    command
        .args(args)
        .arg("--data-dir")
        .arg(nodes.data_dir(node));
    let output = command.output().expect("the command starts");
    assert!(output.status.success(), "{args:?}: {output:?}");
}

fn client(nodes: &Nodes, node: usize) -> Client {
    let tube = TubeName::parse(b"kept").expect("a valid name");
    Client::for_tube(nodes.address(node), &tube).expect("a client")
}

/// Returns `count` stopped nodes, each of which was restored from the same backup of one job.
fn restored_everywhere(count: u16) -> Nodes {
    let original = Nodes::start(1);
    client(&original, 0).put("saved", 0).expect("a put");
    let dir = temporary_dir().expect("a directory");
    let file = dir.path().join("jobs.trellis").display().to_string();
    original.admin(0, &["backup", "save", &file]);
    let nodes = Nodes::prepare(count, &trellis_binary().expect("the binary was built"));
    for (node, process) in nodes.nodes.iter().enumerate() {
        let name = format!("--name={}", process.launch.name);
        let peers = format!("--peer-listen={}", process.launch.peers);
        run_offline(&nodes, node, &["restore", &file, &name, &peers]);
    }
    nodes
}

/// Waits until the JSON text of a field in the node's status contains `part`.
fn wait_for_status(nodes: &Nodes, node: usize, field: &str, part: &str) {
    wait_until(field, || match nodes.status(node) {
        status if status.is_object() && status[field].to_string().contains(part) => Ok(()),
        status => Err((status, nodes.log(node))),
    });
}

fn assert_yields(nodes: &mut Nodes, node: usize) {
    let code = nodes.wait_for_exit(node).code();
    let log = nodes.log(node);
    assert_eq!(code, Some(76), "{log}");
    assert!(log.contains("trellis rebuild --force"), "{log}");
    assert!(log.contains("may have newer jobs"), "{log}");
    assert!(!log.contains("listening for clients"), "{log}");
}

fn assert_has_job(nodes: &Nodes, node: usize) {
    let (_, body) = client(nodes, node)
        .reserve(5)
        .expect("a reserve")
        .expect("a job");
    assert_eq!(body, "saved");
}

#[test]
fn a_restore_on_every_machine_ends_as_one_cluster() {
    let mut nodes = restored_everywhere(3);
    // An address that does not answer keeps node 2 from starting, until node 1 is starting too.
    let silent = TcpListener::bind(nodes.nodes[0].launch.peers).expect("the port is free");
    nodes.start_node(2);
    wait_for_status(&nodes, 2, "waits_for", "but does not answer");
    nodes.start_node(1);
    assert_yields(&mut nodes, 2);
    drop(silent);
    wait_for_status(&nodes, 1, "ready", "true");

    // Node 0 has the smallest name, but comes too late.
    nodes.start_node(0);
    assert_yields(&mut nodes, 0);

    for node in [0, 2] {
        run_offline(&nodes, node, &["rebuild", "--force"]);
        nodes.start_node(node);
    }
    nodes.wait_until_ready();
    assert_eq!(nodes.status(0)["cluster"], nodes.status(1)["cluster"]);
    assert_has_job(&nodes, 2);
}

#[test]
fn both_clusters_report_a_split_brain_until_one_has_joined_the_other() {
    let mut nodes = restored_everywhere(2);
    nodes.start_node(0);
    wait_for_status(&nodes, 0, "ready", "true");
    // Node 1 lists no peer, and node 0 is down, so nothing keeps node 1 from starting.
    nodes.kill(0);
    nodes.list_initial_members = false;
    nodes.start_node(1);
    wait_for_status(&nodes, 1, "ready", "true");
    nodes.list_initial_members = true;
    nodes.start_node(0);
    for node in 0..2 {
        wait_for_status(&nodes, node, "forked", "two clusters have the same jobs");
        wait_for_status(&nodes, node, "assessment", "split_brain");
    }

    nodes.kill(1);
    fs::remove_dir_all(nodes.data_dir(1)).expect("the directory is removed");
    nodes.start_node(1);
    nodes.wait_until_ready();
    wait_for_status(&nodes, 0, "forked", "null");
}

#[test]
fn a_clone_does_not_disturb_a_single_node() {
    let mut restored = restored_everywhere(1);
    restored.start_all();
    let plain = Nodes::start(1);
    client(&plain, 0).put("saved", 0).expect("a put");
    let mut originals = [restored, plain];
    let mut clones = Vec::new();
    for original in &mut originals {
        original.kill(0);
        let mut clone = original.copy();
        run_offline(&clone, 0, &["member", "unbind", "--new-cluster"]);
        original.start_all();
        clone.start_node(0);
        clones.push(clone);
    }
    for nodes in clones.iter().chain(&originals) {
        nodes.wait_until_ready();
        assert_has_job(nodes, 0);
        assert!(nodes.status(0)["forked"].is_null());
    }
}

#[test]
fn a_recovered_node_awaits_its_former_members_until_they_are_removed() {
    let mut nodes = Nodes::prepare(2, &trellis_binary().expect("the binary was built"));
    nodes.list_initial_members = false;
    let join = format!("--join={}", nodes.nodes[0].launch.peers);
    nodes.launch(1).flags.push(join);
    nodes.start_all();
    let cluster = nodes.status(0)["cluster"].clone();
    (0..2).for_each(|node| nodes.kill(node));
    let give_up = format!("--give-up={}", cluster.as_str().expect("an ID"));
    run_offline(&nodes, 0, &["recover", &give_up]);
    nodes.start_node(0);
    wait_for_status(&nodes, 0, "assessment", "still awaits trellis-1");

    nodes.admin(0, &["member", "remove", "trellis-1"]);
    wait_until("the warning to end", || {
        let warnings = nodes.status(0)["assessment"]["warnings"].to_string();
        (warnings == "[]").then_some(()).ok_or(warnings)
    });
}
