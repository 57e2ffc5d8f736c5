//! Tests of lease lengths, the start of the retention period, and the age of the oldest message.

use trellis_queue::{DiscardReason, managed::PerKeyPolicy};

use super::*;

#[test]
fn an_extension_without_a_timeout_uses_the_original_length() {
    let (mut fixture, client) = setup();
    fixture.configure_queue(client, "q", two_retries());
    let job = fixture.send_message(client, "q", message("slow"));
    let lease = fixture.pull_messages(
        client,
        PullCommand {
            timeout: Some(Seconds(600)),
            ..pull("q", 1)
        },
    )[0];
    fixture.settle(client, "q", lease, Disposition::Extend(Seconds(20)));
    fixture
        .at(10)
        .settle(client, "q", lease, Disposition::Extend(Seconds(0)));
    assert_eq!(fixture.message(job).until, Some(Timestamp(610_000)));
}

#[test]
fn a_changed_timeout_reaches_sent_messages_but_not_puts() {
    for (timeout, expected) in [(600, [600, 600, 30]), (5, [30, 5, 30])] {
        let (mut fixture, client) = setup_at_level(2);
        fixture.configure_queue(client, "q", two_retries());
        let old = fixture.send_message(client, "q", message("old"));
        fixture.set(Setting::FeatureLevel(3));
        let new = fixture.send_message(client, "q", message("new"));
        let put = fixture.put_with(client, "q", 1, 0, 30);
        fixture.configure_queue(
            client,
            "q",
            Policy {
                processing_timeout: Seconds(timeout),
                ..two_retries()
            },
        );
        fixture.pull_messages(client, pull("q", 3));
        assert_eq!(
            [old, new, put].map(|job| fixture.message(job).until.unwrap().0 / 1_000),
            expected
        );
    }
}

#[test]
fn retention_starts_when_a_message_is_first_due() {
    type Change = fn(&mut Fixture, SessionId, JobId);
    let cases: [(Change, u64); 4] = [
        (|_, _, _| {}, 100),
        (
            |fixture, client, job| drop(fixture.at(7).kick_job(client, job)),
            7,
        ),
        (
            |fixture, client, job| {
                drop(fixture.apply_bulk(client, "a", &[job], BulkOperation::Move(name("b"))))
            },
            100,
        ),
        (
            |fixture, client, job| {
                fixture.at(101).try_reserve(client, &["a"]);
                fixture.release(client, job, 0, 0);
            },
            100,
        ),
    ];
    for (change, due) in cases {
        let (mut fixture, client) = setup();
        for queue in ["a", "b"] {
            fixture.configure_queue(
                client,
                queue,
                Policy {
                    retention: Some(Seconds(20)),
                    ..two_retries()
                },
            );
        }
        let job = fixture.send_message(
            client,
            "a",
            Message {
                delay_ms: 100_000,
                ..message("later")
            },
        );
        change(&mut fixture, client, job);
        let queue = fixture.at(due + 19).tick().message(job).queue;
        assert_eq!(
            [19, 20].map(|age| fixture
                .machine
                .expiry_times(&queue, Seconds(age), trellis_queue::WaitingCursor::FIRST)
                .filter(|(_, at)| *at <= fixture.machine.now())
                .count()),
            [1, 0]
        );
        assert_eq!(
            fixture.at(due + 39).tick().last_outcome.discarded,
            [(queue, job, DiscardReason::Expired)]
        );
    }
}

#[test]
fn the_oldest_age_includes_blocked_keys() {
    let (mut fixture, client) = setup();
    fixture.configure_queue(
        client,
        "q",
        Policy {
            per_key: PerKeyPolicy {
                ordered: true,
                ..PerKeyPolicy::default()
            },
            ..two_retries()
        },
    );
    fixture
        .at(3)
        .send_messages(client, "q", vec![keyed_message("k"); 2]);
    fixture.lease_one(client, "q").unwrap();
    assert_eq!(
        fixture.machine.oldest_ready(&name("q")),
        Some(Timestamp(3_000))
    );
}
