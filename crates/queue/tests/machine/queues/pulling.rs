//! Tests of pulls, leases and settlements.

use trellis_queue::managed::IdempotencyKey;

use super::*;

#[test]
fn a_lease_survives_its_connection_and_its_node_and_ends_by_time() {
    let (mut fixture, client) = setup();
    fixture.configure_queue(client, "mail", two_retries());
    let job = fixture.send_message(client, "mail", message("hello"));
    let lease = fixture
        .lease_one(client, "mail")
        .expect("a message is ready");
    fixture.disconnect(client);
    fixture.apply_leader_command(trellis_queue::LeaderCommand::ExpireIncarnation(
        super::super::fixture::incarnation(1, 1),
    ));
    assert_eq!(fixture.message(job).phase, Phase::InFlight);
    let worker = fixture.new_session_on(super::super::fixture::incarnation(2, 1));
    assert_eq!(
        fixture
            .at(30)
            .settle(worker, "mail", lease, Disposition::Extend(Seconds(60))),
        SettleOutcome::Applied
    );
    fixture.at(89).tick();
    assert_eq!(fixture.message(job).phase, Phase::InFlight);
    fixture.at(91).tick();
    let view = fixture.message(job);
    // A node failed during the delivery, so the timeout does not count as a failure.
    assert_eq!((view.phase, view.failures), (Phase::Ready, 0));
}

#[test]
fn a_stale_lease_changes_nothing_and_a_late_ack_removes_the_message() {
    let (mut fixture, client) = setup();
    fixture.configure_queue(client, "mail", two_retries());
    let job = fixture.send_message(client, "mail", message("hello"));
    let first = fixture
        .lease_one(client, "mail")
        .expect("a message is ready");
    fixture.at(31).tick();
    assert_eq!(
        fixture.fail_lease(client, "mail", first),
        SettleOutcome::Stale(1),
        "the timeout has already ended this attempt"
    );
    let second = fixture
        .at(60)
        .lease_one(client, "mail")
        .expect("the backoff has ended");
    assert_eq!(second.attempt, 2);
    assert_eq!(
        fixture.settle(client, "mail", first, Disposition::Ack),
        SettleOutcome::Stale(2)
    );
    assert_eq!(fixture.state(job), "reserved");
    fixture.at(91).tick();
    assert_eq!(
        fixture.settle(client, "mail", second, Disposition::Ack),
        SettleOutcome::Late
    );
    assert_eq!(
        fixture.settle(client, "mail", second, Disposition::Ack),
        SettleOutcome::Unknown
    );
    let never_granted = PulledMessage {
        attempt: 0,
        ..second
    };
    assert_eq!(
        fixture.settle(client, "mail", never_granted, Disposition::Ack),
        SettleOutcome::Unknown
    );
}

#[test]
fn a_late_ack_removes_the_message_from_the_dead_letter_queue() {
    let (mut fixture, client) = setup();
    fixture.configure_queue(client, "dead", Policy::default());
    let policy = Policy {
        max_retries: Some(0),
        dead_letter_queue: Some(name("dead")),
        ..Policy::default()
    };
    fixture.configure_queue(client, "mail", policy);
    let job = fixture.send_message(client, "mail", message("hello"));
    let lease = fixture
        .lease_one(client, "mail")
        .expect("a message is ready");
    fixture.at(31).tick();
    assert_eq!(fixture.message(job).queue, name("dead"));
    assert_eq!(
        fixture.settle(client, "mail", lease, Disposition::Ack),
        SettleOutcome::Late
    );
    assert_eq!(fixture.state(job), "gone");
}

#[test]
fn a_release_is_not_a_failure() {
    let (mut fixture, client) = setup();
    fixture.configure_queue(client, "mail", two_retries());
    fixture.send_message(client, "mail", message("hello"));
    for _ in 0..10 {
        let lease = fixture
            .lease_one(client, "mail")
            .expect("a message is ready");
        let release = Disposition::Release {
            delay_ms: 0,
            position: QueuePosition::Default,
            priority: None,
        };
        assert_eq!(
            fixture.settle(client, "mail", lease, release),
            SettleOutcome::Applied
        );
    }
    assert_eq!(fixture.totals("mail").failed, 0);
}

#[test]
fn a_blocked_pull_gets_up_to_its_maximum_or_times_out() {
    let (mut fixture, client) = setup();
    fixture.configure_queue(client, "mail", two_retries());
    let worker = fixture.new_session();
    let waiting = PullCommand {
        wait: Some(Seconds(20)),
        ..pull("mail", 3)
    };
    assert_eq!(
        fixture.submit(worker, Command::Pull(Box::new(waiting.clone()))),
        CommandStatus::Blocked
    );
    fixture.pause(client, "mail", 10);
    for body in ["a", "b", "c", "d"] {
        fixture.send_message(client, "mail", message(body));
    }
    assert!(fixture.take_replies(worker).is_empty());
    fixture.at(10).tick();
    let replies = fixture.take_replies(worker);
    let [CommandReply::Managed(reply)] = &replies[..] else {
        panic!("{replies:?}")
    };
    assert!(matches!(&**reply, ManagedReply::Pulled(pulled) if pulled.len() == 3));

    fixture.lease_one(client, "mail");
    assert_eq!(
        fixture.submit(worker, Command::Pull(Box::new(waiting))),
        CommandStatus::Blocked
    );
    fixture.at(30).tick();
    let empty_reply = CommandReply::Managed(Box::new(ManagedReply::Pulled(vec![])));
    assert_eq!(fixture.take_replies(worker), [empty_reply]);
}

#[test]
fn a_retried_pull_replays_active_leases_or_replaces_the_blocked_pull() {
    let (mut fixture, client) = setup();
    fixture.configure_queue(client, "mail", two_retries());
    let idempotent = PullCommand {
        wait: Some(Seconds(20)),
        idempotency_key: Some(IdempotencyKey {
            hash: [1, 2],
            scoped_hash: None,
            fingerprint: 3,
        }),
        ..pull("mail", 10)
    };
    let retry = || Command::Pull(Box::new(idempotent.clone()));
    let (worker, second_worker) = (fixture.new_session(), fixture.new_session());
    assert_eq!(fixture.submit(worker, retry()), CommandStatus::Blocked);
    assert_eq!(
        fixture.submit(second_worker, retry()),
        CommandStatus::Blocked
    );
    let empty_reply = CommandReply::Managed(Box::new(ManagedReply::Pulled(vec![])));
    assert_eq!(
        fixture.take_replies(worker),
        [empty_reply],
        "the retry ends the original pull"
    );
    let job = fixture.send_message(client, "mail", message("hello"));
    assert!(fixture.take_replies(worker).is_empty());
    assert_eq!(fixture.take_replies(second_worker).len(), 1);

    let other = fixture.send_message(client, "mail", message("other"));
    let replayed = fixture.pull_messages(client, idempotent.clone());
    assert_eq!(replayed.len(), 1, "not the other one: {replayed:?}");
    assert!(replayed[0].job == job && replayed[0].replayed);
    fixture.settle(client, "mail", replayed[0], Disposition::Ack);
    assert_eq!(fixture.pull_messages(client, idempotent), []);
    assert_eq!(fixture.message(other).phase, Phase::Ready);
}

#[test]
fn a_blocked_pull_fails_when_its_queue_is_dropped() {
    let (mut fixture, client) = setup();
    fixture.configure_queue(client, "mail", two_retries());
    let worker = fixture.new_session();
    let waiting = PullCommand {
        wait: None,
        ..pull("mail", 1)
    };
    fixture.submit(worker, Command::Pull(Box::new(waiting)));
    fixture.drop_queue(client, "mail");
    let no_queue = CommandReply::Managed(Box::new(ManagedReply::Refused(QueueError::NoQueue)));
    assert_eq!(fixture.take_replies(worker), [no_queue]);
}
