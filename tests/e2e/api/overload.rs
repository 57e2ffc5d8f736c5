//! A small node under more load than it has memory for.

use std::{
    fs,
    io::{BufRead as _, BufReader, Write as _},
    net::TcpStream,
    thread,
};

use serde_json::{Value, json};
use trellis_testkit::{admin::get, process::Cluster, user::user, wait_until};

const MEMORY_MIB: u64 = 256;

fn small_node(memory_mib: u64) -> Cluster {
    let memory = (memory_mib << 20).to_string();
    let settings = [("TRELLIS_MEMORY_BYTES_MAX", memory.as_str())];
    let cluster = Cluster::builder()
        .settings(&settings)
        .start()
        .expect("a node");
    for queue in ["busy", "quiet"] {
        user(&cluster, 0).expect_ok(
            "PUT",
            &format!("/queues/{queue}"),
            json!({"max_retries": 0}),
        );
    }
    cluster
}

/// Sends a request and leaves its response unread.
fn post(cluster: &Cluster, path: &str, body: &str) -> TcpStream {
    let mut stream = TcpStream::connect(cluster.api_address(0)).expect("the server is listening");
    let length = body.len();
    let request = format!(
        "POST /v1{path} HTTP/1.1\r\nHost: localhost\r\nContent-Length: {length}\r\n\r\n{body}"
    );
    stream.write_all(request.as_bytes()).expect("written");
    stream
}

fn status_line(stream: &TcpStream) -> String {
    let mut line = String::new();
    BufReader::new(stream)
        .read_line(&mut line)
        .expect("a response");
    line
}

fn peak_mib(cluster: &Cluster) -> u64 {
    let pid = cluster.pid(0).expect("a process").as_raw_nonzero();
    let status = fs::read_to_string(format!("/proc/{pid}/status")).expect("its status");
    let peak = status
        .lines()
        .find_map(|line| line.strip_prefix("VmHWM:")?.trim().strip_suffix(" kB"));
    peak.and_then(|kib| kib.parse::<u64>().ok())
        .expect("a size")
        / 1024
}

#[test]
fn producers_and_stalled_workers_neither_exhaust_memory_nor_block_another_queue() {
    let cluster = small_node(MEMORY_MIB);
    let batch = json!({"messages": vec![json!({"body": "x".repeat(130_000)}); 2]}).to_string();
    thread::scope(|scope| {
        for _ in 0..400 {
            scope.spawn(|| {
                let status = status_line(&post(&cluster, "/queues/busy/messages", &batch));
                assert!(status.contains("200") || status.contains("503"), "{status}");
            });
        }
    });
    let _stalled: Vec<_> = (0..40)
        .map(|_| post(&cluster, "/queues/busy/pull", r#"{"max": 100}"#))
        .collect();
    let client = user(&cluster, 0);
    wait_until("messages in flight", || {
        let queue = client.expect_ok("GET", "/queues/busy", Value::Null);
        (queue["in_flight"] != 0).then_some(()).ok_or(queue)
    });
    client.expect_ok(
        "POST",
        "/queues/quiet/messages",
        json!({"body": "y".repeat(100_000)}),
    );
    let pulled = client.expect_ok("POST", "/queues/quiet/pull", json!({}));
    assert_eq!(pulled["messages"][0]["body_bytes"], 100_002);
    assert!(
        peak_mib(&cluster) <= MEMORY_MIB,
        "{} MiB",
        peak_mib(&cluster)
    );
}

#[test]
fn long_polls_beyond_the_connection_limit_are_refused_and_a_send_still_works() {
    // The node allows one connection per 512 KiB of memory.
    let (cluster, connections) = (small_node(MEMORY_MIB), 512);
    let poll = || post(&cluster, "/queues/busy/pull", r#"{"wait_s": 60}"#);
    let _waiting: Vec<_> = (0..connections + 8).map(|_| poll()).collect();
    assert!(status_line(&poll()).contains("503"));
    user(&cluster, 0).expect_ok("POST", "/queues/quiet/messages", json!({"body": 1}));
    let metrics = get(cluster.admin_address(0), "/metrics").expect("metrics");
    let refused = metrics
        .lines()
        .find_map(|line| line.strip_prefix("trellis_api_overloads_total{reason=\"connections\"} "));
    assert!(refused.is_some_and(|count| count != "0"), "{metrics}");
}

#[test]
fn idle_connections_free_their_memory_after_a_pipelined_burst() {
    const COMMANDS: usize = 2_000;
    let cluster = small_node(MEMORY_MIB);
    let burst = || {
        let mut stream = TcpStream::connect(cluster.address(0)).expect("the server is listening");
        let commands = "use a\r\n".repeat(COMMANDS);
        stream.write_all(commands.as_bytes()).expect("written");
        let replies = BufReader::new(&stream).lines().take(COMMANDS);
        let replies = replies.map(|reply| reply.expect("a reply"));
        assert_eq!(replies.filter(|line| line == "USING a").count(), COMMANDS);
        stream
    };
    let _first = burst();
    let before = peak_mib(&cluster);
    let _idle: Vec<_> = (0..300).map(|_| burst()).collect();
    let growth = peak_mib(&cluster).saturating_sub(before);
    assert!(growth < 24, "{growth} MiB");
}

#[test]
fn a_preview_refuses_the_consumer_that_does_not_fit() {
    let cluster = small_node(128);
    let client = user(&cluster, 0);
    let queues: Vec<_> = (0..8).map(|n| format!("/queues/q{n}")).collect();
    for queue in &queues {
        client.expect_ok("PUT", queue, json!({}));
    }
    let schedule = json!({"cron": "@yearly", "queue": "quiet", "body": "x".repeat(36_000)});
    let refusal = (0..1_000)
        .map(|n| client.request("PUT", &format!("/schedules/s{n}"), &schedule))
        .find(|(status, _)| *status >= 300);
    assert_eq!(refusal.expect("a refusal").1["code"], "memory_full");

    let consumer = json!({"kind": "function"});
    let mut codes = Vec::new();
    for queue in &queues {
        let change = json!({"consumer": consumer});
        let (_, preview) = client.request("POST", &format!("{queue}/preview"), &change);
        let (_, real) = client.request("PUT", &format!("{queue}/consumer"), &consumer);
        assert_eq!(preview["code"], real["code"], "{queue}");
        codes.push(real["code"].clone());
    }
    assert_eq!(codes.last(), Some(&json!("memory_full")));
}

#[test]
fn oversized_headers_are_refused_and_counted() {
    let cluster = small_node(MEMORY_MIB);
    let mut stream = TcpStream::connect(cluster.api_address(0)).expect("the server is listening");
    let head = format!("GET /v1/queues HTTP/1.1\r\nCookie: {}", "x".repeat(65_536));
    stream.write_all(head.as_bytes()).expect("written");
    let status = status_line(&stream);
    assert!(status.contains("431"), "{status}");
    drop(stream);
    wait_until("the overload metric", || {
        let metrics = get(cluster.admin_address(0), "/metrics").expect("metrics");
        let line = "trellis_api_overloads_total{reason=\"headers\"} 1";
        metrics.contains(line).then_some(()).ok_or(metrics)
    });
}
