//! The error codes that the HTTP API returns when a real cluster is not serving, has no majority,
//! or is low on disk or memory.

use std::{process::Command, time::Duration};

use rustix::process::Signal;
use serde_json::{Value, json};
use trellis_testkit::{
    admin::http_request_with_headers,
    process::{KillOnDrop, Nodes, trellis_binary},
    wait_until,
};

/// Prepares nodes that have an API port and these environment variables. They are not started yet.
fn prepare_nodes(count: u16, settings: &[(&str, &str)]) -> Nodes {
    let mut nodes = Nodes::prepare(count, &trellis_binary().expect("the binary was built"));
    for node in 0..count.into() {
        let api = nodes.address(node).port() + 3;
        let to_owned_pair =
            |(name, value): &(&str, &str)| ((*name).to_owned(), (*value).to_owned());
        let mut variables: Vec<_> = settings.iter().map(to_owned_pair).collect();
        variables.push(("TRELLIS_API_LISTEN".to_owned(), format!("127.0.0.1:{api}")));
        nodes.launch(node).variables = variables;
    }
    nodes
}

/// Sends an API request to `node`, and returns the status and the JSON body.
fn request(nodes: &Nodes, node: usize, method: &str, path: &str, body: &Value) -> (u16, Value) {
    let clients = nodes.address(node);
    let api = (clients.ip(), clients.port() + 3).into();
    let path = format!("/v1{path}");
    let timeout = Duration::from_secs(90);
    let response = http_request_with_headers(api, method, &path, &[], &body.to_string(), timeout);
    let response = response.expect("a response");
    (
        response.status,
        serde_json::from_str(&response.body).unwrap_or_default(),
    )
}

#[track_caller]
fn expect_ok(nodes: &Nodes, node: usize, method: &str, path: &str, body: Value) -> Value {
    let (status, result) = request(nodes, node, method, path, &body);
    assert!((200..300).contains(&status), "{path}: {result}");
    result
}

/// Sends one message without labels, and returns the status and the error code.
fn send_message(nodes: &Nodes, node: usize) -> (u16, Value) {
    let (status, result) = request(
        nodes,
        node,
        "POST",
        "/queues/q/messages",
        &json!({"body": 1}),
    );
    (status, result["code"].clone())
}

#[test]
fn a_node_that_is_not_serving_or_has_no_majority_reports_that_nothing_was_done() {
    let mut nodes = prepare_nodes(3, &[("TRELLIS_COMMIT_TIMEOUT_MS", "1000")]);
    // One node of three cannot bootstrap the cluster.
    nodes.start_node(0);
    let starting = wait_until("a response", || {
        let api = (nodes.address(0).ip(), nodes.address(0).port() + 3).into();
        http_request_with_headers(api, "GET", "/v1/queues", &[], "", Duration::from_secs(5))
    });
    assert!(
        starting.status == 503 && starting.body.contains("not_serving"),
        "{}",
        starting.body
    );
    nodes.start_node(1);
    nodes.start_node(2);
    nodes.wait_until_ready();
    expect_ok(&nodes, 0, "PUT", "/queues/q", json!({}));
    assert_eq!(send_message(&nodes, 0).0, 200);

    // SIGUSR1 puts a follower in drain mode. It refuses messages, while the leader still accepts
    // them.
    let leader = nodes.leader();
    let [one, other] = [1, 2].map(|next| (leader + next) % 3);
    nodes.nodes[one]
        .signal(Signal::USR1)
        .expect("the node is running");
    wait_until("a refusal", || match send_message(&nodes, one) {
        (503, code) if code == "not_serving" => Ok(()),
        result => Err(result),
    });
    assert_eq!(send_message(&nodes, leader).0, 200);

    nodes.kill(leader);
    nodes.kill(one);
    // A request that is in flight when the majority is lost has an unknown outcome. Later ones
    // report that nothing was done.
    wait_until("the error no_majority", || {
        match send_message(&nodes, other) {
            (503, code) if code == "no_majority" => Ok(()),
            result => Err(result),
        }
    });
}

#[test]
fn a_cluster_that_is_low_on_disk_or_memory_reports_it() {
    // The smaller of the two thresholds applies, so the disk counts as low unless 90% of it is
    // free.
    let low_disk_settings = [
        ("TRELLIS_DISK_LOW_BYTES", "1152921504606846976"),
        ("TRELLIS_DISK_LOW_PERCENT", "90"),
    ];
    let mut low_disk = prepare_nodes(1, &[]);
    low_disk.start_all();
    expect_ok(&low_disk, 0, "PUT", "/queues/q", json!({}));
    assert_eq!(send_message(&low_disk, 0).0, 200);
    low_disk.stop(0);
    let settings = low_disk_settings.map(|(name, value)| (name.to_owned(), value.to_owned()));
    low_disk.launch(0).variables.extend(settings);
    low_disk.start_all();
    wait_until("a refusal", || match send_message(&low_disk, 0) {
        (503, code) if code == "storage_low" => Ok(()),
        result => Err(result),
    });
    drop(low_disk);

    // 128 MiB, the smallest allowed memory limit, holds about 36,000 messages with a label.
    let mut low_memory = prepare_nodes(1, &[("TRELLIS_MEMORY_BYTES_MAX", "134217728")]);
    low_memory.start_all();
    expect_ok(&low_memory, 0, "PUT", "/queues/q", json!({}));
    let labeled = json!({"body": 1, "labels": {"a": "b"}});
    let batch = json!({"messages": vec![labeled.clone(); 100]});
    let mut sent = 0;
    let refused = loop {
        let (status, result) = request(&low_memory, 0, "POST", "/queues/q/messages", &batch);
        match status {
            200 if result["refused"] == 0 => sent += 100,
            200 => {}
            _ => break (status, result["code"].clone()),
        }
        assert!(sent < 110_000, "{result}");
    };
    assert_eq!(refused, (429, json!("memory_full")), "after {sent}");
    assert!(sent > 20_000, "{sent}");
    wait_until("a refusal of plain messages", || {
        match send_message(&low_memory, 0) {
            (503, code) if code == "storage_low" => Ok(()),
            result => Err(result),
        }
    });

    // Workers must still get messages while memory is full, because that is how memory is freed.
    let clients = low_memory.address(0);
    let api = format!("{}:{}", clients.ip(), clients.port() + 3);
    let mut worker = Command::new(trellis_binary().expect("the binary was built"));
    worker.args(["worker", "--queue", "q", "--exec", "true", "--api", &api]);
    let worker = KillOnDrop(worker.spawn().expect("the command starts"));
    wait_until("progress by the worker", || {
        let stats = expect_ok(&low_memory, 0, "GET", "/queues/q/stats", Value::Null);
        (stats["totals"]["done"].as_u64() > Some(0))
            .then_some(())
            .ok_or(stats)
    });
    drop(worker);
}
