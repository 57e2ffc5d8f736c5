//! Clients that stop reading must not delay other requests on the link between groups.

use std::{net::TcpStream, time::Duration};

use serde_json::{Value, json};
use trellis_testkit::{admin::http_request, process::Cluster, user::user, wait_until};
use tungstenite::Message;

#[test]
fn workers_that_stop_reading_delay_no_request_to_their_group() {
    let cluster = Cluster::builder().groups(2).start().expect("two groups");
    let (near, far) = (user(&cluster, 0), user(&cluster, 1));
    let rule = r#"{"pattern":"far*","groups":[1]}"#;
    let timeout = Duration::from_secs(30);
    let placed = http_request(
        cluster.admin_address(0),
        "POST",
        "/v1/routing",
        rule,
        timeout,
    );
    assert_eq!(placed.expect("a response").status, 200);
    far.expect_ok("PUT", "/queues/far", json!({"processing_timeout_s": 600}));
    // Send more data than the socket buffers and the flow-control window of a Raft connection can
    // hold.
    let batch = json!({"messages": vec![json!({"body": "x".repeat(120_000)}); 2]});
    for _ in 0..300 {
        far.expect_ok("POST", "/queues/far/messages", batch.clone());
    }

    // Pause the queue until all subscriptions are made. A session that is blocked on sending
    // deliveries would not read further subscriptions.
    far.expect_ok("POST", "/queues/far/pause", json!({}));
    let address = cluster.api_address(0);
    let stalled = [(); 3].map(|()| {
        let stream = TcpStream::connect(address).expect("a connection");
        let (mut worker, _) =
            tungstenite::client(format!("ws://{address}/v1/work"), stream).expect("a WebSocket");
        for _ in 0..100 {
            let subscription = Message::text(r#"{"queue": "far"}"#);
            worker.send(subscription).expect("it is sent");
        }
        worker
    });
    let wait_for = |field: &str, expected: u64| {
        wait_until(field, || {
            let count = far.expect_ok("GET", "/queues/far", Value::Null)[field].clone();
            (count == expected).then_some(()).ok_or(count)
        });
    };
    wait_for("waiting", 300);
    far.expect_ok("POST", "/queues/far/resume", json!({}));
    wait_for("in_flight", 600);

    // If the link were blocked, a response could arrive only after the workers are disconnected,
    // and their messages would no longer be in flight.
    for _ in 0..100 {
        assert_eq!(
            near.expect_ok("GET", "/queues/far", Value::Null)["in_flight"],
            600
        );
        std::thread::sleep(Duration::from_millis(50));
    }
    drop(stalled);
}
