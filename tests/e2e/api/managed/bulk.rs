//! Moving and deleting many messages.

use super::*;

#[test]
fn a_refused_deletion_keeps_every_message() {
    let cluster = start_node();
    let failed = Queue::create(&cluster, "failed", json!({}));
    let source = Queue::create(&cluster, "source", json!({"dead_letter_queue": "failed"}));
    for (queue, later, code) in [(failed, 0, "in_use"), (source, 1, "not_empty")] {
        queue.send(0..3);
        let path = format!("?selection={}", queue.select_all());
        queue.send(0..later);
        assert_eq!(queue.expect_error("DELETE", &path, Value::Null), code);
        assert_eq!(queue.stat("/queue/ready"), 3 + later);
        assert_eq!(queue.stat("/queue/settings/closed"), false);
    }
}

mod smoke {
    use super::*;

    #[test]
    fn a_move_that_takes_several_requests_is_checked_first_and_keeps_the_order() {
        let cluster = start_node();
        let ordered = json!({"per_key": {"ordered": true}, "retry_delay_s": 600});
        let source = Queue::create(&cluster, "source", ordered.clone());
        let target = Queue::create(&cluster, "target", ordered);
        let small = Queue::create(&cluster, "small", json!({"max_messages": 10_000}));
        source.send(0..10_100);
        let first = source.pull();
        source.expect_ok(
            "POST",
            "/settle",
            json!({"fail": [{"lease_id": first["lease_id"]}]}),
        );
        let mut selection = source.select_all();
        let move_action =
            |to: &str, selection: &str| json!({"action": "move", "to": to, "selection": selection});
        assert_eq!(
            source.expect_error("POST", "/actions", move_action("small", &selection)),
            "queue_full"
        );
        assert_eq!(small.stat("/backlog"), 0);
        loop {
            let progress = source.expect_ok("POST", "/actions", move_action("target", &selection));
            assert!(progress["done"].as_u64() <= Some(1_000), "{progress}");
            assert_eq!(
                target.pull(),
                Value::Null,
                "the first message is still in its backoff"
            );
            if progress["left"] == 0 {
                break;
            }
            selection = text(&progress["selection"]);
        }
        assert_eq!(target.stat("/backlog"), 10_100);
        target.expect_ok(
            "POST",
            "/actions",
            json!({"action": "retry", "ids": [first["id"]]}),
        );
        assert_eq!(target.pull()["body"], 0);
    }
}

#[test]
fn discarded_messages_are_logged_with_queue_and_reason() {
    let cluster = start_node();
    Queue::create(&cluster, "stale", json!({"retention_s": 1})).send(0..1);
    let once = Queue::create(
        &cluster,
        "once",
        json!({"max_retries": 0, "exhausted": "drop"}),
    );
    once.send(0..1);
    once.expect_ok(
        "POST",
        "/settle",
        json!({"fail": [{"lease_id": once.pull()["lease_id"]}]}),
    );
    for (queue, reason) in [("stale", "retention"), ("once", "retries exhausted")] {
        wait_until("a log line", || {
            let log = cluster.log();
            log.lines()
                .any(|line| line.contains(queue) && line.contains(reason))
                .then_some(())
                .ok_or(log)
        });
    }
}

#[test]
fn selecting_messages_while_they_are_deleted_leaves_the_node_running() {
    let cluster = start_node();
    let queue = Queue::create(&cluster, "busy", json!({}));
    // Many delayed messages make a selection slow. While it counts them, the ready message in its
    // sample is acknowledged, and the store drops that body.
    let delayed = json!({"messages": vec![json!({"body": 0, "delay_s": 3_600}); 100]});
    for _ in 0..1_000 {
        queue.expect_ok("POST", "/messages", delayed.clone());
    }
    queue.expect_ok("POST", "/messages", json!({"body": 1}));
    std::thread::scope(|scope| {
        let operator = scope.spawn(|| (0..25).for_each(|_| drop(queue.select_all())));
        while !operator.is_finished() {
            queue.expect_ok("POST", "/messages", json!({"body": 1}));
            let ack = json!({"ack": [queue.pull()["lease_id"]]});
            queue.expect_ok("POST", "/settle", ack);
        }
    });
    assert_eq!(queue.stat("/backlog"), 100_001);
}
