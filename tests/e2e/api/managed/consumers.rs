//! Webhook outages, and changes of a queue's consumer.

use std::{
    sync::{
        Arc, Barrier,
        atomic::{AtomicU32, Ordering},
    },
    thread,
};

use trellis_testkit::receiver::{Reaction, Receiver};

use super::*;

fn set_webhook(queue: Queue<'_>, receiver: &Receiver) {
    queue.expect_ok(
        "PUT",
        "/consumer",
        json!({"kind": "url", "url": receiver.url()}),
    );
}

fn healthy_receiver() -> Receiver {
    Receiver::start(|_| Reaction::Respond(204, ""))
}

#[test]
fn a_lone_message_survives_an_outage_unless_the_grace_period_is_zero() {
    let cluster = start_node();
    for (name, grace, outcome) in [
        ("patient", 600, "/totals/done"),
        ("strict", 0, "/totals/dropped"),
    ] {
        let calls = AtomicU32::new(0);
        let receiver = Receiver::start(move |_| match calls.fetch_add(1, Ordering::Relaxed) {
            0 => Reaction::Respond(503, ""),
            1 => Reaction::Close,
            _ => Reaction::Respond(204, ""),
        });
        let queue = Queue::create(
            &cluster,
            name,
            json!({"max_retries": 0, "exhausted": "drop"}),
        );
        queue.expect_ok(
            "PUT",
            "/consumer",
            json!({"kind": "url", "url": receiver.url(), "outage_grace_s": grace}),
        );
        // Setting the webhook again without `outage_grace_s` keeps the earlier value.
        set_webhook(queue, &receiver);
        queue.send(0..1);
        queue.wait_for_stat(outcome, 1);
    }
}

#[test]
fn a_good_message_is_delivered_despite_many_failing_ones() {
    let cluster = start_node();
    let receiver = Receiver::start(|delivery| {
        Reaction::Respond(if delivery.body == b"70" { 204 } else { 500 }, "")
    });
    let queue = Queue::create(&cluster, "q", json!({}));
    queue.send(0..100);
    set_webhook(queue, &receiver);
    queue.wait_for_stat("/totals/done", 1);
}

#[test]
fn a_late_response_of_the_old_receiver_has_no_effect() {
    let cluster = start_node();
    for (name, status, header) in [
        ("gone", 410, ""),
        ("error", 500, ""),
        ("busy", 503, "retry-after: 40000\r\n"),
    ] {
        let changed = Arc::new(Barrier::new(2));
        let waiting = Arc::clone(&changed);
        let old = Receiver::start(move |_| {
            waiting.wait();
            waiting.wait();
            Reaction::Respond(status, header)
        });
        let (queue, new) = (
            Queue::create(&cluster, name, json!({"max_retries": 0})),
            healthy_receiver(),
        );
        set_webhook(queue, &old);
        queue.send(0..1);
        changed.wait();
        set_webhook(queue, &new);
        changed.wait();
        queue.wait_for_stat("/totals/done", 1);
    }
}

#[test]
fn no_new_message_goes_to_the_previous_consumer() {
    let cluster = start_node();
    let (queue, first, second) = (
        Queue::create(&cluster, "q", json!({"max_retries": 0})),
        healthy_receiver(),
        healthy_receiver(),
    );
    thread::scope(|scope| {
        let pull = scope.spawn(|| queue.expect_error("POST", "/pull", json!({"wait_s": 25})));
        queue.wait_for_stat("/queue/waiting", 1);
        set_webhook(queue, &first);
        queue.send(0..1);
        assert_eq!(pull.join().unwrap(), "not_pull");
    });
    queue.wait_for_stat("/totals/done", 1);
    set_webhook(queue, &second);
    queue.send(1..2);
    queue.wait_for_stat("/totals/done", 2);
    assert_eq!(
        (first.deliveries().len(), second.deliveries().len()),
        (1, 1)
    );
}

#[test]
fn a_connection_that_is_never_established_is_an_outage_whatever_the_timeout() {
    let cluster = start_node();
    // This listener never completes the TLS handshake.
    let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("https://{}/", silent.local_addr().unwrap());
    let queue = Queue::create(
        &cluster,
        "q",
        json!({"max_retries": 0, "processing_timeout_s": 3}),
    );
    queue.expect_ok("PUT", "/consumer", json!({"kind": "url", "url": url}));
    queue.send(0..1);
    queue.wait_for_stat("/totals/delivered", 2);
}
