//! Tests that a key's messages stay in order when they are released, moved or redriven, and that
//! messages without a key share one turn (ADR 0016).

use trellis_queue::KeyFilter;
use trellis_queue::managed::{
    DeadLetterReason, ExhaustedAction, ImportedDeadLetter, ImportedState, PerKeyPolicy,
};

use super::*;

fn fifo() -> Policy {
    Policy {
        per_key: PerKeyPolicy {
            ordered: true,
            ..PerKeyPolicy::default()
        },
        exhausted: Some(ExhaustedAction::Bury),
        ..two_retries()
    }
}

/// Creates the ordered queue `a` with the dead-letter queue `b`, and sends three messages of one
/// key, each more urgent than the last.
fn setup_three_messages() -> (Fixture, SessionId, [JobId; 3]) {
    let (mut fixture, client) = setup();
    fixture.configure_queue(client, "b", fifo());
    fixture.configure_queue(
        client,
        "a",
        Policy {
            dead_letter_queue: Some(name("b")),
            ..fifo()
        },
    );
    let jobs = [3, 2, 1].map(|priority| {
        fixture.send_message(
            client,
            "a",
            Message {
                priority: Priority(priority),
                ..keyed_message("k")
            },
        )
    });
    (fixture, client, jobs)
}

fn dead_letters(fixture: &Fixture, queue: &str) -> Vec<JobId> {
    let found = fixture
        .machine
        .dead_letters(&name(queue), None, 10, 10, |_| true)
        .unwrap();
    found.messages.iter().map(|message| message.job).collect()
}

#[test]
fn neither_priority_nor_a_release_to_the_back_reorders_a_key() {
    let (mut fixture, client, jobs) = setup_three_messages();
    let lease = fixture.lease_one(client, "a").unwrap();
    fixture.settle(
        client,
        "a",
        lease,
        Disposition::Release {
            delay_ms: 0,
            position: QueuePosition::Back,
            priority: Some(Priority(9)),
        },
    );
    assert_eq!(fixture.drain(client, "a"), jobs);
}

#[test]
fn redriven_messages_keep_their_order_and_precede_later_ones() {
    let (mut fixture, client, [one, two, three]) = setup_three_messages();
    (0..3).for_each(|_| fixture.reject_next(client, "a"));
    fixture.apply_bulk(client, "b", &[three, one, two], BulkOperation::Redrive);
    let four = fixture.send_message(client, "a", keyed_message("k"));
    assert_eq!(fixture.drain(client, "a"), [one, two, three, four]);
}

#[test]
fn a_moved_message_keeps_its_backoff_and_blocks_its_key() {
    let (mut fixture, client, jobs @ [one, two, three]) = setup_three_messages();
    let lease = fixture.lease_one(client, "a").unwrap();
    fixture.fail_lease(client, "a", lease);
    let listed = fixture
        .machine
        .keyed_messages(&name("a"), KeyFilter::Any, None, None, (10, 10), |_| true)
        .unwrap();
    assert!(listed.messages.iter().map(|message| message.job).eq(jobs));
    fixture.apply_bulk(
        client,
        "a",
        &[two, three, one],
        BulkOperation::Move(name("b")),
    );
    assert_eq!(fixture.drain(client, "b"), []);
    assert_eq!(fixture.at(13).drain(client, "b"), jobs);
}

#[test]
fn a_kick_gives_a_waiting_worker_the_earliest_message() {
    let (mut fixture, client, [one, two, three]) = setup_three_messages();
    for job in [three, two, one] {
        fixture.reserve_job(client, job);
        fixture.bury(client, job, 0);
    }
    let worker = fixture.new_session();
    fixture.reserve_blocking(worker, &["a"]);
    fixture.kick(client, "a", 3);
    assert_eq!(fixture.take_received_job(worker), Some(one));
}

#[test]
fn nothing_moves_unless_everything_fits() {
    let targets = [
        (
            Policy {
                messages_max: Some(2),
                ..fifo()
            },
            QueueError::QueueFull,
        ),
        (
            Policy {
                bytes_max: Some(2),
                ..fifo()
            },
            QueueError::QueueFull,
        ),
        (
            Policy {
                closed: true,
                ..fifo()
            },
            QueueError::Closed,
        ),
    ];
    for (policy, error) in targets {
        let (mut fixture, client, jobs) = setup_three_messages();
        fixture.configure_queue(client, "b", policy.clone());
        assert_eq!(
            fixture.apply_bulk(client, "a", &jobs, BulkOperation::Move(name("b"))),
            ManagedReply::Refused(error)
        );
        // Dead-lettering ignores the limits of the target, because the messages have nowhere else
        // to go.
        (0..3).for_each(|_| fixture.reject_next(client, "a"));
        fixture.configure_queue(client, "a", policy);
        fixture.apply_bulk(client, "b", &jobs, BulkOperation::Redrive);
        assert_eq!(fixture.drain(client, "b"), jobs);
    }
}

#[test]
fn dead_letters_are_listed_after_a_second_rejection_a_policy_change_or_an_import() {
    let (mut fixture, client, [one, two, three]) = setup_three_messages();
    fixture.reject_next(client, "a");
    fixture.reject_next(client, "b");
    fixture.configure_queue(client, "a", fifo());
    let dead_letter = Some(ImportedDeadLetter {
        queue: name("a"),
        reason: DeadLetterReason::RetriesExhausted,
        age_ms: 0,
        failures: 3,
    });
    let imported = Some(Box::new(ImportedState {
        dead_letter,
        ..ImportedState::default()
    }));
    let four = fixture.send_message(
        client,
        "b",
        Message {
            imported,
            ..keyed_message("k")
        },
    );
    assert_eq!(dead_letters(&fixture, "a"), [one, four]);
    assert_eq!(
        fixture.apply_bulk(client, "a", &[four, one], BulkOperation::Retry),
        ManagedReply::BulkApplied(2)
    );
    assert_eq!(fixture.drain(client, "a"), [two, three, one, four]);
}

#[test]
fn a_pull_by_id_respects_key_order() {
    let (mut fixture, client, [_, two, _]) = setup_three_messages();
    let other = fixture.send_message(client, "a", keyed_message("other"));
    let pull_by_id = |job| PullCommand {
        only_message: Some(job),
        ..pull("a", 1)
    };
    assert_eq!(fixture.pull_messages(client, pull_by_id(two)), []);
    assert_eq!(
        fixture.pull_messages(client, pull_by_id(other))[0].job,
        other
    );
}

#[test]
fn messages_without_a_key_share_one_turn() {
    let (mut fixture, client) = setup();
    fixture.configure_queue(client, "q", two_retries());
    let [a, b, c] = [(); 3].map(|()| fixture.send_message(client, "q", message("no key")));
    fixture.configure_queue(
        client,
        "q",
        Policy {
            per_key: PerKeyPolicy {
                fair: true,
                ..PerKeyPolicy::default()
            },
            ..two_retries()
        },
    );
    let [x, y] = [(); 2].map(|()| fixture.send_message(client, "q", keyed_message("k")));
    assert_eq!(fixture.drain(client, "q"), [a, x, b, y, c]);
}
