//! Workers that reach a queue through a node of another group.

use std::{any::Any, time::Duration};

use trellis_testkit::{Client, admin::http_request, process::Timers};
use trellis_types::TubeName;
use tungstenite::Message;

use super::*;

/// Takes a message through node 1, with the protocol that the queue's name indicates. Dropping the
/// result closes the worker's connection, if it has one.
fn take(cluster: &Cluster, name: &str) -> Box<dyn Any> {
    match name {
        "beanstalk" => {
            let tube = TubeName::parse(name.as_bytes()).unwrap();
            let mut client = Client::for_tube(cluster.address(1), &tube).unwrap();
            client.reserve(10).unwrap().expect("a job");
            Box::new(client)
        }
        "websocket" => {
            let (mut socket, _) =
                tungstenite::connect(format!("ws://{}/v1/work", cluster.api_address(1))).unwrap();
            socket
                .send(Message::text(json!({"queue": name}).to_string()))
                .unwrap();
            while !socket.read().unwrap().is_text() {}
            Box::new(socket)
        }
        _ => Box::new(user(cluster, 1).expect_ok(
            "POST",
            "/queues/lease/pull",
            json!({"timeout_s": 3}),
        )),
    }
}

#[test]
fn a_worker_crash_costs_an_attempt_but_a_node_crash_does_not() {
    let cluster = Cluster::builder()
        .timers(Timers::Production)
        .groups(2)
        .start()
        .unwrap();
    // The request returns once both groups use the routing table.
    let rule = r#"{"pattern":"other","groups":[1]}"#;
    let placed = http_request(
        cluster.admin_address(0),
        "POST",
        "/v1/routing",
        rule,
        Duration::from_secs(30),
    );
    assert_eq!(placed.unwrap().status, 200);
    let queues = ["beanstalk", "websocket", "lease"].map(|name| {
        Queue::create(
            &cluster,
            name,
            json!({"max_retries": 0, "exhausted": "drop"}),
        )
    });
    for queue in queues {
        queue.send(0..1);
        // Retry, because a stall of the test machine counts as a cluster fault, and the message is
        // then redelivered without a failure.
        wait_until("a counted failure", || {
            drop(take(&cluster, queue.name));
            queue.wait_for_stat("/queue/in_flight", 0);
            (queue.stat("/totals/dropped") == 1)
                .then_some(())
                .ok_or(queue.name)
        });
        queue.send(1..2);
    }
    let _workers = queues.map(|queue| take(&cluster, queue.name));
    cluster.kill(1).unwrap();
    for queue in queues {
        queue.wait_for_stat("/queue/in_flight", 0);
        assert_eq!(queue.stat("/queue/ready"), 1, "{}", queue.name);
    }
    // Group 1 stays down. That must not excuse later timeouts, because no worker is connected
    // through it.
    wait_until("a counted timeout during the outage", || {
        let options = json!({"timeout_s": 2, "wait_s": 20});
        user(&cluster, 0).expect_ok("POST", "/queues/lease/pull", options);
        queues[2].wait_for_stat("/queue/in_flight", 0);
        let dropped = queues[2].stat("/totals/dropped");
        (dropped == 2).then_some(()).ok_or(dropped)
    });
}
