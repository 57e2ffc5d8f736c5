//! Data folders that are copied, lost, or taken elsewhere: who is which node then.

use std::{fs, process::Command, thread, time::Duration};

use rustix::process::Signal;
use trellis_testkit::process::{free_port, trellis_binary, without_settings};
use trellis_tests::{Client, Nodes, wait_for};
use trellis_types::TubeName;
use trellis_wire::beanstalk::{Reply, Request};

/// What `trellis` answers, and whether it did what it was asked. The admin port that it asks is node 0's.
fn trellis(nodes: &Nodes, words: &[&str]) -> (bool, String) {
    let mut command: Command = without_settings(&trellis_binary().expect("the binary was built"));
    let url = format!("http://{}", nodes.admin_address(0));
    let output = command.args(words).env("TRELLIS_ADDR", url).output();
    let output = output.expect("it can be run");
    let said = [output.stdout, output.stderr].concat();
    let said = String::from_utf8_lossy(&said).into_owned();
    (output.status.success(), said)
}

/// The node ends with a word about what to do, and without having let anybody in.
fn stops_as_a_copy(nodes: &mut Nodes, node: usize) {
    let code = nodes.wait_until_it_ends(node).code();
    let log = nodes.log(node);
    assert_eq!(code, Some(76), "{log}");
    // What the others have seen of the original since may give it away first.
    let says = ["unbind --new-cluster", "outdated copy"];
    assert!(says.iter().any(|it| log.contains(it)), "{log}");
    assert!(!log.contains("listening for clients"), "{log}");
}

/// What the node waits for, as soon as that has `words` in it.
fn waits_for(nodes: &Nodes, node: usize, words: &str) -> String {
    wait_for(words, || {
        let status = nodes.status(node);
        assert_ne!(status["ready"], true, "{status:#}");
        let why = status["waits_for"].as_str().unwrap_or_default().to_owned();
        if why.contains(words) {
            Ok(why)
        } else {
            Err(status)
        }
    })
}

#[test]
fn a_copied_cluster_stops_and_the_original_goes_on() {
    let originals = Nodes::start(3);
    let terms = || [0, 1, 2].map(|node| originals.status(node)["term"].clone());
    let before = terms();

    let mut copies = originals.copy();
    for node in 0..3 {
        copies.run(node);
    }
    for node in 0..3 {
        stops_as_a_copy(&mut copies, node);
    }
    originals.wait_until_all_serve();
    assert_eq!(terms(), before, "nobody had to elect a leader");
    originals.work(1, 2, "after");
}

/// A frozen process keeps its sockets: whoever connects waits.
#[test]
fn a_copy_waits_for_a_frozen_node_and_stops_when_it_goes_on() {
    let originals = Nodes::start(3);
    originals.nodes[2].signal(Signal::STOP).expect("it runs");
    let mut copies = originals.copy();
    for node in 0..2 {
        copies.launch(node).peers = originals.nodes[node].launch.peers;
    }
    copies.run(2);
    waits_for(&copies, 2, "another process");
    originals.nodes[2].signal(Signal::CONT).expect("it runs");
    stops_as_a_copy(&mut copies, 2);
    originals.wait_until_all_serve();
}

/// The machines of a cluster that has moved are switched on again.
#[test]
fn of_two_whole_clusters_the_one_that_has_served_for_longer_stays() {
    let mut old = Nodes::start(3);
    for node in 0..3 {
        old.kill(node);
    }
    let mut moved = old.copy();
    moved.run_all();
    for node in 0..3 {
        old.run(node);
    }
    for node in 0..3 {
        let code = old.wait_until_it_ends(node).code();
        assert_eq!(code, Some(76), "{}", old.log(node));
    }
    moved.wait_until_all_serve();
    moved.work(0, 1, "after");
}

#[test]
fn copied_folders_become_a_cluster_of_their_own() {
    let mut originals = Nodes::start(3);
    let tube = TubeName::parse(b"common").expect("a good name");
    let mut client = Client::at_tube(originals.address(0), &tube).expect("a client");
    let job = client.put("of both", 0).expect("a put");
    for node in 0..3 {
        originals.kill(node);
    }
    let mut copies = originals.copy();
    for node in 0..3 {
        originals.run(node);
    }

    let mut new_cluster = "--new-cluster".to_owned();
    for node in 0..3 {
        let folder = copies.data_dir(node).display().to_string();
        let words = ["member", "unbind", &new_cluster, "--data-dir", &folder];
        let (done, said) = trellis(&copies, &words);
        assert!(done, "{said}");
        let id = said.split("--new-cluster=").nth(1).expect("an id");
        new_cluster = format!("--new-cluster={}", &id[..32]);
    }
    copies.run_all();
    originals.wait_until_all_serve();
    assert_ne!(copies.status(0)["cluster"], originals.status(0)["cluster"]);
    for cluster in [&copies, &originals] {
        let mut client = Client::at_tube(cluster.address(1), &tube).expect("a client");
        let found = client.reserve(5).expect("a reserve").map(|it| it.0);
        assert_eq!(found, Some(job));
        client
            .demand(&Request::Delete(job), &Reply::Deleted)
            .expect("each has its own");
    }
}

/// Its configuration names nobody: it was the first one, and the others joined it.
#[test]
fn a_first_node_that_lost_its_disk_lets_nobody_into_an_empty_cluster() {
    let mut nodes = Nodes::prepare(3, &trellis_binary().expect("the binary was built"));
    nodes.listed = false;
    let join = format!("--join={}", nodes.nodes[0].launch.peers);
    nodes.launch(1).flags.push(join.clone());
    nodes.launch(2).flags.push(join);
    nodes.run_all();
    // In the middle of a change of members a lost disk may be the one that the majority needs.
    wait_for("log that rests", || {
        let before = nodes.status(1)["last_log"].clone();
        thread::sleep(Duration::from_secs(1));
        let after = nodes.status(1)["last_log"].clone();
        if before == after { Ok(()) } else { Err(after) }
    });
    let cluster = nodes.status(1)["cluster"].clone();
    let cluster = cluster.as_str().expect("an id");

    nodes.kill(0);
    fs::remove_dir_all(nodes.data_dir(0)).expect("the folder goes");
    nodes.run(0);
    let why = waits_for(&nodes, 0, cluster);
    assert!(Client::connect(nodes.address(0)).is_err(), "a door is open");

    // What it says helps.
    let join = why
        .split('"')
        .find(|it| it.starts_with("127."))
        .expect("whom to join");
    nodes.kill(0);
    nodes.launch(0).flags.push(format!("--join={join}"));
    nodes.run(0);
    nodes.wait_until_all_serve();
    assert_eq!(nodes.status(0)["cluster"], cluster);
}

/// As the manual says it: a new `peer_address`, and the rest of the configuration as it was.
#[test]
fn a_node_moves_although_its_initial_members_have_the_old_address() {
    let mut nodes = Nodes::start(3);
    nodes.kill(2);
    let members = nodes.members().join(",");
    nodes.launch(2).peers.set_port(free_port().expect("a port"));
    let address = nodes.launch(2).peers.to_string();
    nodes.listed = false;
    nodes.launch(2).flags = vec![
        format!("--initial-members={members}"),
        format!("--peer-address={address}"),
    ];
    nodes.run(2);
    nodes.wait_until_all_serve();
    wait_for("new address in the membership", || {
        let seen = nodes.status(0)["members"].clone();
        let mut recorded = seen.as_array().into_iter().flatten();
        if recorded.any(|it| it["address"] == address) {
            Ok(())
        } else {
            Err(seen)
        }
    });
}

#[test]
fn a_dead_node_is_replaced_by_one_with_another_name() {
    let mut nodes = Nodes::start(3);
    let wait_until_present = |nodes: &Nodes, present| {
        wait_for("leader that has noticed", || {
            let leader = nodes.status(nodes.leader());
            let mut members = leader["members"].as_array().into_iter().flatten();
            let noticed = members.any(|it| it["name"] == "trellis-2" && it["present"] == present);
            if noticed { Ok(()) } else { Err(leader) }
        });
    };
    wait_until_present(&nodes, true);
    nodes.kill(2);
    wait_until_present(&nodes, false);
    nodes.listed = false;
    nodes.launch(2).name = "another".to_owned();
    nodes.launch(2).peers.set_port(free_port().expect("a port"));
    fs::remove_dir_all(nodes.data_dir(2)).expect("the folder goes");
    let join = format!("--join={}", nodes.launch(0).peers);
    nodes.launch(2).flags.push(join);
    nodes.run(2);
    // It says what it waits for, and what to do if that never comes.
    wait_for("learner that waits for the dead one", || {
        let seen = [0, 1].map(|node| nodes.status(node)["changes"].to_string());
        if seen.iter().any(|it| it.contains("member remove trellis-2")) {
            Ok(())
        } else {
            Err((seen, nodes.log(2)))
        }
    });
    let (done, said) = trellis(&nodes, &["member", "remove", "trellis-2"]);
    assert!(done, "{said}");
    nodes.wait_until_all_serve();
}
