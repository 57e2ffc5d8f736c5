//! Schedules whose message is refused by its queue or by the webhook receiver.

use jiff::{SignedDuration, Timestamp};
use trellis_testkit::receiver::{Reaction, Receiver};

use super::*;

fn wait_for_failure(client: User<'_>) -> String {
    wait_until("a failed run", || {
        let shown = client.expect_ok("GET", "/schedules/s", Value::Null);
        (shown["last_status"] == "failed")
            .then(|| text(&shown["error"]))
            .ok_or(shown)
    })
}

#[test]
fn a_run_is_shown_as_failed_and_is_retried_until_its_queue_accepts_it() {
    let cluster = start_node();
    let queue = Queue::create(&cluster, "q", json!({"closed": true}));
    let at = (Timestamp::now() + SignedDuration::from_secs(4)).to_string();
    let save = || {
        queue
            .client
            .expect_ok("PUT", "/schedules/s", json!({"at": at, "queue": "q"}))
    };
    save();
    assert!(wait_for_failure(queue.client).contains("closed"));
    save();
    queue.expect_ok("DELETE", "", Value::Null);
    assert!(wait_for_failure(queue.client).contains("the queue does not exist"));
    Queue::create(&cluster, "q", json!({})).wait_for_stat("/totals/sent", 1);
}

#[test]
fn a_failed_webhook_is_shown_and_a_refused_schedule_leaves_no_queue() {
    let cluster = start_node();
    let (client, receiver) = (
        user(&cluster, 0),
        Receiver::start(|_| Reaction::Respond(401, "")),
    );
    let long = format!("{}0 0 1 1 *", "0,".repeat(100));
    assert_eq!(
        client
            .expect_error(
                "PUT",
                "/schedules/s",
                json!({"cron": long, "url": receiver.url()})
            )
            .1,
        "bad_schedule"
    );
    assert_eq!(
        client
            .expect_error("GET", "/queues/schedule%2Fs", Value::Null)
            .0,
        404
    );
    client.expect_ok(
        "PUT",
        "/schedules/s",
        json!({"cron": "@yearly", "url": receiver.url()}),
    );
    client.expect_ok("POST", "/schedules/s/run", Value::Null);
    assert!(wait_for_failure(client).contains("401"));
}
