//! What the HTTP API says when the cluster is in trouble: each code once, from real nodes.

use std::{process::Command, time::Duration};

use rustix::process::Signal;
use serde_json::{Value, json};
use trellis_testkit::{
    admin::ask_as,
    process::{Killed, trellis_binary},
};
use trellis_tests::{Nodes, wait_for};

/// Nodes with an API of their own, and these settings.
fn nodes(count: u16, settings: &[(&str, &str)]) -> Nodes {
    let mut nodes = Nodes::prepare(count, &trellis_binary().expect("the binary was built"));
    for node in 0..count.into() {
        let api = nodes.address(node).port() + 3;
        let own = |(name, value): &(&str, &str)| ((*name).to_owned(), (*value).to_owned());
        let mut variables: Vec<_> = settings.iter().map(own).collect();
        variables.push(("TRELLIS_API_LISTEN".to_owned(), format!("127.0.0.1:{api}")));
        nodes.launch(node).variables = variables;
    }
    nodes
}

/// Status and JSON.
fn ask(nodes: &Nodes, node: usize, method: &str, path: &str, body: &Value) -> (u16, Value) {
    let clients = nodes.address(node);
    let api = (clients.ip(), clients.port() + 3).into();
    let path = format!("/v1{path}");
    let patience = Duration::from_secs(90);
    let answer = ask_as(api, method, &path, &[], &body.to_string(), patience);
    let answer = answer.expect("an answer");
    (
        answer.status,
        serde_json::from_str(&answer.body).unwrap_or_default(),
    )
}

#[track_caller]
fn does(nodes: &Nodes, node: usize, method: &str, path: &str, body: Value) -> Value {
    let (status, said) = ask(nodes, node, method, path, &body);
    assert!((200..300).contains(&status), "{path}: {said}");
    said
}

/// Sends plain messages, and says which code comes.
fn sends(nodes: &Nodes, node: usize) -> (u16, Value) {
    let (status, said) = ask(
        nodes,
        node,
        "POST",
        "/queues/q/messages",
        &json!({"body": 1}),
    );
    (status, said["code"].clone())
}

#[test]
fn a_node_that_serves_nobody_and_a_cluster_without_a_majority_say_that_nothing_was_done() {
    let mut nodes = nodes(3, &[("TRELLIS_COMMIT_TIMEOUT_MS", "1000")]);
    // One alone has no cluster yet.
    nodes.run(0);
    let starting = wait_for("an answer", || {
        let api = (nodes.address(0).ip(), nodes.address(0).port() + 3).into();
        ask_as(api, "GET", "/v1/queues", &[], "", Duration::from_secs(5))
    });
    assert!(
        starting.status == 503 && starting.body.contains("not_serving"),
        "{}",
        starting.body
    );
    nodes.run(1);
    nodes.run(2);
    nodes.wait_until_all_serve();
    does(&nodes, 0, "PUT", "/queues/q", json!({}));
    assert_eq!(sends(&nodes, 0).0, 200);

    // A follower that takes no messages (SIGUSR1), and the leader still does.
    let leader = nodes.leader();
    let [one, other] = [1, 2].map(|next| (leader + next) % 3);
    nodes.nodes[one].signal(Signal::USR1).expect("it lives");
    wait_for("a refusal", || match sends(&nodes, one) {
        (503, code) if code == "not_serving" => Ok(()),
        said => Err(said),
    });
    assert_eq!(sends(&nodes, leader).0, 200);

    nodes.kill(leader);
    nodes.kill(one);
    // What it has on the way when they die may have been done; what comes later was not.
    wait_for("certainty", || match sends(&nodes, other) {
        (503, code) if code == "no_majority" => Ok(()),
        said => Err(said),
    });
}

#[test]
fn a_cluster_whose_disks_or_memories_are_full_names_what_is_short() {
    // Its disk is short when less than nine tenths are free, or 2^60 bytes: that is always so.
    let full = [
        ("TRELLIS_DISK_LOW_BYTES", "1152921504606846976"),
        ("TRELLIS_DISK_LOW_PERCENT", "90"),
    ];
    let mut short = nodes(1, &[]);
    short.run_all();
    does(&short, 0, "PUT", "/queues/q", json!({}));
    assert_eq!(sends(&short, 0).0, 200);
    short.stop(0);
    let settings = full.map(|(name, value)| (name.to_owned(), value.to_owned()));
    short.launch(0).variables.extend(settings);
    short.run_all();
    wait_for("a refusal", || match sends(&short, 0) {
        (503, code) if code == "storage_low" => Ok(()),
        said => Err(said),
    });
    drop(short);

    // The least that a node may have holds about 36,000 messages with a label.
    let mut small = nodes(1, &[("TRELLIS_MEMORY_BYTES_MAX", "134217728")]);
    small.run_all();
    does(&small, 0, "PUT", "/queues/q", json!({}));
    let labelled = json!({"body": 1, "labels": {"a": "b"}});
    let many = json!({"messages": vec![labelled.clone(); 100]});
    let mut sent = 0;
    let refused = loop {
        let (status, said) = ask(&small, 0, "POST", "/queues/q/messages", &many);
        match status {
            200 if said["refused"] == 0 => sent += 100,
            200 => {}
            _ => break (status, said["code"].clone()),
        }
        assert!(sent < 110_000, "{said}");
    };
    assert_eq!(refused, (429, json!("memory_full")), "after {sent}");
    assert!(sent > 20_000, "{sent}");
    wait_for("a refusal of plain messages", || match sends(&small, 0) {
        (503, code) if code == "storage_low" => Ok(()),
        said => Err(said),
    });

    // Only workers make room again: they get messages though nothing more is remembered.
    let clients = small.address(0);
    let api = format!("{}:{}", clients.ip(), clients.port() + 3);
    let mut worker = Command::new(trellis_binary().expect("the binary was built"));
    worker.args(["worker", "--queue", "q", "--exec", "true", "--api", &api]);
    let worker = Killed(worker.spawn().expect("it can be run"));
    wait_for("work", || {
        let stats = does(&small, 0, "GET", "/queues/q/stats", Value::Null);
        (stats["totals"]["done"].as_u64() > Some(0))
            .then_some(())
            .ok_or(stats)
    });
    drop(worker);
}
