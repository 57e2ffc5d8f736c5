//! Schedules whose messages do not get through.

use jiff::{SignedDuration, Timestamp};
use trellis_tests::receiver::{Reaction, Receiver};

use super::*;

fn failure(client: User<'_>) -> String {
    wait_for("a failed run", || {
        let shown = client.does("GET", "/schedules/s", Value::Null);
        (shown["last_status"] == "failed")
            .then(|| text(&shown["error"]))
            .ok_or(shown)
    })
}

#[test]
fn a_run_is_shown_as_failed_and_stays_owed_until_its_queue_accepts_it() {
    let cluster = node();
    let queue = Queue::create(&cluster, "q", json!({"closed": true}));
    let at = (Timestamp::now() + SignedDuration::from_secs(4)).to_string();
    let save = || {
        queue
            .client
            .does("PUT", "/schedules/s", json!({"at": at, "queue": "q"}))
    };
    save();
    assert!(failure(queue.client).contains("closed"));
    save();
    queue.does("DELETE", "", Value::Null);
    assert!(failure(queue.client).contains("the queue does not exist"));
    Queue::create(&cluster, "q", json!({})).reaches("/totals/sent", 1);
}

#[test]
fn a_failed_webhook_is_shown_and_a_refused_schedule_leaves_no_queue() {
    let cluster = node();
    let (client, receiver) = (
        user(&cluster, 0),
        Receiver::start(|_| Reaction::Answer(401, "")),
    );
    let long = format!("{}0 0 1 1 *", "0,".repeat(100));
    assert_eq!(
        client
            .fails(
                "PUT",
                "/schedules/s",
                json!({"cron": long, "url": receiver.url()})
            )
            .1,
        "bad_schedule"
    );
    assert_eq!(
        client.fails("GET", "/queues/schedule%2Fs", Value::Null).0,
        404
    );
    client.does(
        "PUT",
        "/schedules/s",
        json!({"cron": "@yearly", "url": receiver.url()}),
    );
    client.does("POST", "/schedules/s/run", Value::Null);
    assert!(failure(client).contains("401"));
}
