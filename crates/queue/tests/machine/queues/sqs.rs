//! Tests of the features that the SQS frontend needs: trailers, consecutive pulls, delays that keep
//! key order, full deduplication windows and the time of the first delivery (ADR 0020).

use trellis_queue::{
    Machine,
    managed::{Dedup, DedupMode, PerKeyPolicy},
};

use super::*;

fn fifo() -> Policy {
    Policy {
        per_key: PerKeyPolicy {
            ordered: true,
            ..PerKeyPolicy::default()
        },
        retry_delay: Seconds(0),
        ..two_retries()
    }
}

fn with_trailer() -> Message {
    Message {
        trailer_bytes: 2,
        ..message("body{}")
    }
}

fn keeping_key_order(delay_ms: u64) -> Message {
    Message {
        delay_ms,
        keeps_key_order: true,
        ..keyed_message("k")
    }
}

fn with_full_window() -> Message {
    let dedup = Dedup {
        hash: [1, 2],
        mode: DedupMode::FullWindow,
        window_ms: 300_000,
    };
    Message {
        dedup: Some(dedup),
        ..message("body")
    }
}

fn consecutive_pull(max: u32) -> PullCommand {
    PullCommand {
        consecutive: true,
        ..pull("q", max)
    }
}

fn jobs(pulled: &[PulledMessage]) -> Vec<JobId> {
    pulled.iter().map(|message| message.job).collect()
}

#[test]
fn a_trailer_survives_a_restart_and_a_move_to_a_plain_tube() {
    let (mut fixture, client) = setup();
    fixture.configure_queue(client, "q", two_retries());
    fixture.add_reference(client, "plain");
    let empty = fixture.machine.memory_bytes();
    let job = fixture.send_message(client, "q", with_trailer());
    fixture.apply_bulk(client, "q", &[job], BulkOperation::Move(name("plain")));
    assert_eq!(
        Machine::load(fixture.machine.rows())
            .unwrap()
            .trailer_bytes(job),
        2
    );
    let reserved = CommandReply::Reserved {
        job,
        attempt: 1,
        body_bytes: 6,
        trailer_bytes: 2,
    };
    assert_eq!(fixture.poll(client, &["plain"]), reserved);
    fixture.delete(client, job);
    assert_eq!(fixture.machine.memory_bytes(), empty);
}

#[test]
fn a_consecutive_pull_takes_one_key_first_and_blocks_it_until_all_are_settled() {
    let (mut fixture, client) = setup();
    fixture.configure_queue(client, "q", fifo());
    let [a1, b1, a2, a3] =
        ["a", "b", "a", "a"].map(|key| fixture.send_message(client, "q", keyed_message(key)));
    let first = fixture.pull_messages(client, consecutive_pull(2));
    assert_eq!(jobs(&first), [a1, a2]);
    fixture.fail_lease(client, "q", first[0]);
    assert_eq!(
        jobs(&fixture.pull_messages(client, consecutive_pull(9))),
        [b1]
    );
    fixture.fail_lease(client, "q", first[1]);
    assert_eq!(
        jobs(&fixture.pull_messages(client, consecutive_pull(9))),
        [a1, a2, a3]
    );
}

#[test]
fn a_consecutive_pull_obeys_the_concurrency_limit() {
    let (mut fixture, client) = setup();
    fixture.configure_queue(
        client,
        "q",
        Policy {
            concurrency: Some(2),
            ..fifo()
        },
    );
    fixture.send_messages(client, "q", vec![keyed_message("k"); 3]);
    assert_eq!(fixture.pull_messages(client, consecutive_pull(9)).len(), 2);
}

#[test]
fn a_message_that_keeps_key_order_waits_for_delayed_messages() {
    let (mut fixture, client) = setup();
    fixture.configure_queue(client, "q", fifo());
    let sent =
        [5_000, 0, 1_000].map(|delay| fixture.send_message(client, "q", keeping_key_order(delay)));
    let other = fixture.send_message(
        client,
        "q",
        Message {
            keeps_key_order: true,
            ..keyed_message("other")
        },
    );
    assert_eq!(fixture.at(4).drain(client, "q"), [other]);
    assert_eq!(fixture.at(6).drain(client, "q"), sent);
}

#[test]
fn a_full_window_outlasts_dead_lettering_and_moves_but_not_deletion() {
    let (mut fixture, client) = setup();
    fixture.configure_queue(client, "dead", two_retries());
    fixture.configure_queue(
        client,
        "q",
        Policy {
            dead_letter_queue: Some(name("dead")),
            ..two_retries()
        },
    );
    let first = fixture.send_message(client, "q", with_full_window());
    fixture.reject_next(client, "q");
    fixture.apply_bulk(client, "dead", &[first], BulkOperation::Redrive);
    assert_eq!(fixture.drain(client, "q"), [first]);
    assert_eq!(
        fixture
            .at(299)
            .send_messages(client, "q", vec![with_full_window()]),
        [SendOutcome::Duplicate(first)]
    );
    let second = fixture
        .at(301)
        .send_message(client, "q", with_full_window());
    fixture.apply_bulk(
        client,
        "q",
        &[second],
        BulkOperation::Delete {
            include_in_flight: true,
        },
    );
    assert_ne!(
        fixture.send_message(client, "q", with_full_window()),
        second
    );
}

#[test]
fn the_first_delivery_is_recorded_from_level_3() {
    for level in [2, 3] {
        let (mut fixture, client) = setup_at_level(level);
        fixture.configure_queue(client, "q", fifo());
        let job = fixture.send_message(client, "q", message("body"));
        let mut starts = Vec::new();
        for second in [5, 9] {
            let lease = fixture.at(second).lease_one(client, "q").unwrap();
            starts.push(fixture.message(job).reserved_at);
            fixture.fail_lease(client, "q", lease);
        }
        assert_eq!(
            fixture.message(job).first_delivered,
            starts[0].filter(|_| level == 3)
        );
    }
}
