//! Tests of the rules that change at feature level 4. Each compares the results at levels 3 and 4.
//! Retention and orphaned reservations are tested separately.

use trellis_queue::{
    LeaderCommand,
    managed::{IdempotencyKey, PerKeyPolicy},
};

use trellis_queue::{Protocol, WorkerInfo};

use super::*;
use crate::resumable;

#[test]
fn a_fault_of_one_queue_excuses_only_its_deliveries() {
    for (level, expected) in [(3, [1, 1]), (4, [0, 1])] {
        let (mut fixture, client) = setup_at_level(level);
        let leases = ["a", "b"].map(|queue| {
            fixture.configure_queue(client, queue, two_retries());
            fixture.send_message(client, queue, message("x"));
            fixture.lease_one(client, queue).unwrap()
        });
        fixture.apply_leader_command(LeaderCommand::RecordQueueFault(name("a")));
        let excused = fixture.at(31).tick().last_outcome.excused_deliveries;
        assert_eq!(
            leases.map(|item| fixture.message(item.job).failures),
            expected
        );
        assert_eq!(excused, u64::from(level == 4));
    }
}

#[test]
fn a_refusal_applies_to_the_later_messages_of_an_ordered_key() {
    for (level, ordered, is_refused) in [(3, true, false), (4, false, false), (4, true, true)] {
        let (mut fixture, client) = setup_at_level(level);
        let policy = Policy {
            bytes_max: Some(10),
            per_key: PerKeyPolicy {
                ordered,
                ..PerKeyPolicy::default()
            },
            ..Policy::default()
        };
        fixture.configure_queue(client, "q", policy);
        let large = Message {
            body: "too large for the queue".into(),
            ..keyed_message("k")
        };
        let sent = fixture.send_messages(
            client,
            "q",
            vec![large, keyed_message("k"), keyed_message("other")],
        );
        let refused = sent
            .iter()
            .map(|outcome| *outcome == SendOutcome::Refused(QueueError::QueueFull));
        assert_eq!(refused.collect::<Vec<_>>(), [true, is_refused, false]);
    }
}

fn idempotent_pull(timeout: u32) -> PullCommand {
    PullCommand {
        timeout: Some(Seconds(timeout)),
        idempotency_key: Some(IdempotencyKey {
            hash: [1, 2],
            scoped_hash: None,
            fingerprint: 3,
        }),
        ..pull("q", 1)
    }
}

#[test]
fn the_idempotency_key_of_a_pull_lasts_ten_minutes_even_with_a_short_lease() {
    for (level, is_replayed) in [(3, false), (4, true)] {
        let (mut fixture, client) = setup_at_level(level);
        fixture.configure_queue(client, "q", two_retries());
        fixture.send_messages(client, "q", vec![message("x"); 2]);
        let lease = fixture.pull_messages(client, idempotent_pull(2))[0];
        fixture.settle(client, "q", lease, Disposition::Extend(Seconds(3_600)));
        assert_eq!(
            fixture.at(599).pull_messages(client, idempotent_pull(2))[0].replayed,
            is_replayed
        );
    }
}

#[test]
fn an_expired_idempotency_key_frees_its_memory_without_any_command() {
    for (level, is_freed) in [(3, false), (4, true)] {
        let (mut fixture, client) = setup_at_level(level);
        fixture.configure_queue(client, "q", two_retries());
        let empty = fixture.machine.memory_bytes();
        fixture.send_message(client, "q", message("x"));
        let lease = fixture.pull_messages(client, idempotent_pull(43_200))[0];
        fixture.settle(client, "q", lease, Disposition::Ack);
        assert_eq!(fixture.machine.next_due().is_some(), is_freed);
        assert_eq!(
            fixture.at(605).tick().machine.memory_bytes() == empty,
            is_freed
        );
        assert_eq!(fixture.machine.next_due(), None);
    }
}

#[test]
fn a_dead_letter_returns_to_a_source_that_was_created_again() {
    for (level, moved) in [(3, 0), (4, 1)] {
        let (mut fixture, client) = setup_at_level(level);
        let policy = Policy {
            dead_letter_queue: Some(name("dead")),
            ..Policy::default()
        };
        fixture.configure_queue(client, "dead", Policy::default());
        fixture.configure_queue(client, "q", policy.clone());
        let job = fixture.send_message(client, "q", message("x"));
        fixture.reject_next(client, "q");
        assert_eq!(fixture.drop_queue(client, "q"), ManagedReply::QueueDropped);
        fixture.configure_queue(client, "q", policy);
        assert_eq!(
            fixture.apply_bulk(client, "dead", &[job], BulkOperation::Redrive),
            ManagedReply::BulkApplied(moved)
        );
    }
}

#[test]
fn history_and_sends_carry_the_time_to_run() {
    for (level, recorded, effective) in [(3, 0, 30), (4, 3_600, 3_600)] {
        let (mut fixture, client) = setup_at_level(level);
        let policy = Policy {
            history: Some(Seconds(60)),
            ..Policy::default()
        };
        fixture.configure_queue(client, "q", policy);
        let long = Message {
            ttr: Some(Seconds(3_600)),
            ..message("x")
        };
        let job = fixture.send_message(client, "q", long);
        assert_eq!(fixture.job(job).ttr, Seconds(effective));
        fixture.delete(client, job);
        let exit = fixture.records().pop().and_then(|record| record.exit);
        assert_eq!(exit.map(|exit| exit.ttr), Some(Seconds(recorded)));
    }
}

#[test]
fn skipped_ids_are_never_assigned() {
    for (level, next) in [(3, 1), (4, 1_001)] {
        let (mut fixture, client) = setup_at_level(level);
        fixture.apply_leader_command(LeaderCommand::SkipIds(1_000));
        assert_eq!(fixture.put(client, "t"), JobId(next));
    }
}

#[test]
fn a_replaced_cluster_is_recorded_once() {
    let replaced = trellis_queue::ReplacedCluster {
        group: trellis_types::GroupId(0),
        cluster_id: [1, 2],
    };
    for (level, expected) in [(3, &[][..]), (4, &[replaced])] {
        let (mut fixture, _) = setup_at_level(level);
        for _ in 0..2 {
            fixture.apply_leader_command(LeaderCommand::RecordReplaced(replaced));
        }
        assert_eq!(fixture.machine.replaced_clusters(), expected);
    }
}

#[test]
fn a_message_fails_if_its_proxy_never_returns() {
    let (mut fixture, worker) = setup();
    fixture.configure_queue(worker, "mail", two_retries());
    let address = WorkerInfo::from_address(Protocol::Beanstalk, String::new());
    fixture.submit(worker, Command::Identify(address));
    let job = resumable::reserve_one(&mut fixture, worker);
    resumable::break_connection(&mut fixture, worker);
    assert_eq!(fixture.state(job), "reserved");
    fixture.at(3).tick();
    assert_eq!(fixture.totals("mail").failed, 1);
}
