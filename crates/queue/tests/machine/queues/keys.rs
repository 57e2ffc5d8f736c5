//! Tests of the per-key policy: ordering, concurrency limits and fairness.

use trellis_queue::managed::PerKeyPolicy;

use super::*;

fn per_key(per_key: PerKeyPolicy) -> Policy {
    Policy {
        per_key,
        ..two_retries()
    }
}

const ORDERED: PerKeyPolicy = PerKeyPolicy {
    concurrency: None,
    ordered: true,
    fair: false,
    rate: None,
    messages_max: None,
};

#[test]
fn an_ordered_key_delivers_its_next_message_only_after_the_previous_one_is_done() {
    let (mut fixture, client) = setup();
    fixture.configure_queue(client, "mail", per_key(ORDERED));
    let first = fixture.send_message(client, "mail", keyed_message("a"));
    let second = fixture.send_message(client, "mail", keyed_message("a"));
    let other = fixture.send_message(client, "mail", keyed_message("b"));
    let lease = fixture.lease_one(client, "mail").expect("the first of a");
    assert_eq!(lease.job, first);
    assert_eq!(
        fixture.lease_one(client, "mail").map(|lease| lease.job),
        Some(other)
    );
    assert_eq!(
        fixture.lease_one(client, "mail"),
        None,
        "key a is blocked by its first message"
    );

    // The failed message blocks its key throughout the backoff.
    fixture.fail_lease(client, "mail", lease);
    assert_eq!(fixture.lease_one(client, "mail"), None);
    let worker = fixture.new_session();
    fixture.reserve_blocking(worker, &["mail"]);
    fixture.at(13).tick();
    assert_eq!(fixture.take_received_job(worker), Some(first));
    fixture.delete(worker, first);
    assert_eq!(
        fixture.lease_one(client, "mail").map(|lease| lease.job),
        Some(second)
    );
}

#[test]
fn burying_an_ordered_message_unblocks_its_key() {
    let (mut fixture, client) = setup();
    fixture.configure_queue(client, "mail", per_key(ORDERED));
    let first = fixture.send_message(client, "mail", keyed_message("a"));
    let second = fixture.send_message(client, "mail", keyed_message("a"));
    let worker = fixture.new_session();
    assert_eq!(fixture.try_reserve(client, &["mail"]), Some(first));
    fixture.reserve_blocking(worker, &["mail"]);
    fixture.bury(client, first, 0);
    assert_eq!(fixture.take_received_job(worker), Some(second));
}

#[test]
fn per_key_concurrency_limits_messages_in_flight() {
    let (mut fixture, client) = setup();
    let two_per_key = PerKeyPolicy {
        concurrency: Some(2),
        ..PerKeyPolicy::default()
    };
    fixture.configure_queue(client, "mail", per_key(two_per_key));
    for _ in 0..5 {
        fixture.send_message(client, "mail", keyed_message("a"));
    }
    let pulled = fixture.pull_messages(client, pull("mail", 10));
    assert_eq!(pulled.len(), 2);
    assert_eq!(fixture.tube("mail").ready, 3);
    let keys = fixture
        .machine
        .keys(&name("mail"), "", 10)
        .expect("a queue");
    assert_eq!((keys[0].waiting, keys[0].in_flight), (3, 2));
    assert!(keys[0].blocker.is_some());
    fixture.settle(client, "mail", pulled[0], Disposition::Ack);
    assert_eq!(fixture.pull_messages(client, pull("mail", 10)).len(), 1);
    // A changed limit takes effect at once.
    fixture.configure_queue(client, "mail", per_key(PerKeyPolicy::default()));
    assert_eq!(fixture.pull_messages(client, pull("mail", 10)).len(), 2);
}

#[test]
fn a_fair_queue_delays_a_small_key_by_at_most_one_message() {
    let (mut fixture, client) = setup();
    let fair = PerKeyPolicy {
        fair: true,
        ..PerKeyPolicy::default()
    };
    fixture.configure_queue(client, "mail", per_key(fair));
    for _ in 0..50 {
        fixture.send_message(client, "mail", keyed_message("large"));
    }
    let small = fixture.send_message(client, "mail", keyed_message("small"));
    // With nothing in flight at either pull, only the turns can favor the small key.
    let first = fixture.lease_one(client, "mail").expect("a message");
    fixture.settle(client, "mail", first, Disposition::Ack);
    assert_eq!(
        fixture.lease_one(client, "mail").map(|lease| lease.job),
        Some(small)
    );
}

/// The large key has 100,000 messages. The test bypasses the fixture, which would check the whole
/// state after every entry.
#[test]
fn a_fair_queue_serves_a_small_key_despite_a_huge_backlog() {
    let (mut fixture, client) = setup();
    let fair = PerKeyPolicy {
        fair: true,
        ..PerKeyPolicy::default()
    };
    fixture.configure_queue(client, "mail", per_key(fair));
    let mut machine = fixture.machine.clone();
    let mut seq = fixture.last_seq(client.incarnation);
    let mut apply = |machine: &mut trellis_queue::Machine, command| {
        seq += 1;
        let batch = trellis_queue::Batch {
            incarnation: client.incarnation,
            seq,
            items: vec![trellis_queue::BatchItem {
                connection: client.connection,
                command,
            }],
        };
        machine.apply(&trellis_queue::Entry {
            timestamp: Timestamp(0),
            content: trellis_queue::EntryContent::Batches(vec![batch]),
        })
    };
    let send = |messages| {
        Command::Send(Box::new(SendCommand {
            tube: name("mail"),
            idempotency_key: None,
            messages,
        }))
    };
    for _ in 0..1_000 {
        apply(&mut machine, send(vec![keyed_message("large"); 100]));
    }
    apply(&mut machine, send(vec![keyed_message("small")]));
    let outcome = apply(&mut machine, Command::Pull(Box::new(pull("mail", 2))));
    assert!(
        format!("{outcome:?}").contains("JobId(100001)"),
        "{outcome:?}"
    );
    assert_eq!(machine.check(), Ok(()));
}

#[test]
fn a_message_keeps_its_key_through_dead_lettering_and_retry() {
    let (mut fixture, client) = setup();
    fixture.configure_queue(client, "dead", per_key(ORDERED));
    let policy = Policy {
        max_retries: Some(0),
        dead_letter_queue: Some(name("dead")),
        ..per_key(ORDERED)
    };
    fixture.configure_queue(client, "mail", policy);
    let job = fixture.send_message(client, "mail", keyed_message("a"));
    let lease = fixture
        .lease_one(client, "mail")
        .expect("a message is ready");
    fixture.fail_lease(client, "mail", lease);
    assert_eq!(fixture.message(job).key.as_deref(), Some("a"));
    fixture.apply_bulk(client, "mail", &[job], BulkOperation::Retry);
    let retried = fixture.message(job);
    assert_eq!(
        (retried.key.as_deref(), retried.queue),
        (Some("a"), name("mail"))
    );
}

/// A beanstalkd `release` always sets a priority, often a library's default, which must not reorder
/// an ordered key.
#[test]
fn a_released_message_stays_the_first_of_its_ordered_key() {
    let (mut fixture, client) = setup();
    fixture.configure_queue(client, "mail", per_key(ORDERED));
    let first = fixture.send_message(client, "mail", keyed_message("a"));
    fixture.send_message(client, "mail", keyed_message("a"));
    assert_eq!(fixture.try_reserve(client, &["mail"]), Some(first));
    assert_eq!(
        fixture.release(client, first, 65_536, 0),
        CommandReply::Released
    );
    fixture.at(13).tick();
    assert_eq!(fixture.try_reserve(client, &["mail"]), Some(first));
    // If keys are not ordered, the new priority applies.
    fixture.configure_queue(client, "fax", per_key(PerKeyPolicy::default()));
    let demoted = fixture.send_message(client, "fax", keyed_message("a"));
    let next = fixture.send_message(client, "fax", keyed_message("a"));
    assert_eq!(fixture.try_reserve(client, &["fax"]), Some(demoted));
    fixture.release(client, demoted, 65_536, 0);
    fixture.at(26).tick();
    assert_eq!(fixture.try_reserve(client, &["fax"]), Some(next));
}
