//! Tests of the deduplication mode `latest`.

use trellis_queue::managed::{Dedup, DedupMode, ExitReason, IdempotencyKey, PerKeyPolicy};

use super::*;

fn latest(delay_ms: u64, max_wait_ms: u64) -> Message {
    Message {
        delay_ms,
        dedup: Some(Dedup {
            hash: [1, 1],
            mode: DedupMode::Latest,
            window_ms: max_wait_ms,
        }),
        ..keyed_message("user")
    }
}

fn setup_with(policy: Policy) -> (Fixture, SessionId) {
    let (mut fixture, client) = setup();
    fixture.configure_queue(client, "mail", policy);
    (fixture, client)
}

fn with_keys(ordered: bool, fair: bool) -> Policy {
    Policy {
        per_key: PerKeyPolicy {
            ordered,
            fair,
            ..PerKeyPolicy::default()
        },
        ..two_retries()
    }
}

impl Fixture {
    fn replace(&mut self, client: SessionId, message: Message) -> JobId {
        match self.send_messages(client, "mail", vec![message])[..] {
            [SendOutcome::Replaced { job, old }] if self.machine.message(old).is_none() => job,
            ref other => panic!("not a replacement: {other:?}"),
        }
    }
}

#[test]
fn a_replacement_keeps_the_place_and_the_turn_of_the_pending_message() {
    for fair in [false, true] {
        let policy = Policy {
            history: Some(Seconds(60)),
            ..with_keys(false, fair)
        };
        let (mut fixture, client) = setup_with(policy);
        let first = fixture.send_message(client, "mail", latest(0, 0));
        let other = fixture.send_message(client, "mail", keyed_message("other"));
        let second = fixture.replace(client, latest(9_000, 60_000));
        let exits = fixture
            .records()
            .into_iter()
            .filter_map(|record| Some((record.job, record.exit?.reason)));
        assert_eq!(
            exits.collect::<Vec<_>>(),
            [(first, ExitReason::Replaced(second))]
        );
        assert_eq!(fixture.drain(client, "mail"), [second, other]);
        let totals = fixture.totals("mail");
        assert_eq!((totals.sent, totals.duplicates, totals.dropped), (2, 1, 0));
    }
}

#[test]
fn a_delivered_message_is_never_replaced_and_does_not_free_the_id_of_its_successor() {
    let (mut fixture, client) = setup_with(two_retries());
    fixture.send_message(client, "mail", latest(0, 0));
    let running = fixture.lease_one(client, "mail").unwrap();
    fixture.send_message(client, "mail", latest(0, 0));
    fixture.fail_lease(client, "mail", running);
    fixture.replace(client, latest(0, 0));
    fixture.settle(client, "mail", running, Disposition::Ack);
    let last = fixture.replace(client, latest(0, 0));
    assert_eq!(fixture.drain(client, "mail"), [last]);
}

#[test]
fn debouncing_ends_at_the_bound_of_each_burst() {
    let (mut fixture, client) = setup_with(two_retries());
    for start in [0, 20_000] {
        fixture.at_ms(start);
        fixture.send_message(client, "mail", latest(4_000, 10_000));
        for (at, max_wait_ms, due) in [
            (1_000, 0, 4_000),
            (3_000, 10_000, 7_000),
            (6_500, 10_000, 10_000),
        ] {
            fixture.at_ms(start + at);
            let job = fixture.replace(client, latest(4_000, max_wait_ms));
            assert_eq!(fixture.message(job).until, Some(Timestamp(start + due)));
        }
        fixture.at_ms(start + 10_000);
        assert_eq!(fixture.drain(client, "mail").len(), 1);
    }
}

#[test]
fn a_replacement_does_not_overtake_a_later_message_of_its_ordered_key_at_level_5() {
    for delay_ms in [0, 5_000] {
        let (mut fixture, client) = setup_at_level(5);
        fixture.configure_queue(client, "mail", with_keys(true, false));
        fixture.send_message(client, "mail", latest(delay_ms, 0));
        fixture.at_ms(1_000);
        let deletion = fixture.send_message(
            client,
            "mail",
            Message {
                delay_ms,
                ..keyed_message("user")
            },
        );
        let update = fixture.replace(client, latest(delay_ms, 0));
        let mut delivered = Vec::new();
        for at in [5_000, 6_000] {
            fixture.at_ms(at);
            delivered.extend(fixture.drain(client, "mail"));
        }
        assert_eq!(delivered, [deletion, update]);
    }
}

#[test]
fn a_key_keeps_its_turn_while_its_messages_go_behind_each_other_at_level_5() {
    let (mut fixture, client) = setup_at_level(5);
    fixture.configure_queue(client, "mail", with_keys(true, true));
    let mut second = latest(0, 0);
    second.dedup.as_mut().unwrap().hash = [2, 2];
    fixture.send_messages(
        client,
        "mail",
        vec![latest(0, 0), second.clone(), keyed_message("other")],
    );
    let first = fixture.replace(client, latest(0, 0));
    fixture.replace(client, second);
    assert_eq!(fixture.lease_one(client, "mail").unwrap().job, first);
}

#[test]
fn a_full_queue_accepts_a_replacement_that_is_no_larger() {
    let mut policy = Policy {
        messages_max: Some(1),
        bytes_max: Some(4),
        ..two_retries()
    };
    policy.per_key.messages_max = Some(1);
    let (mut fixture, client) = setup_with(policy);
    fixture.send_message(client, "mail", latest(0, 0));
    fixture.set(Setting::JobsMax(1));
    let kept = fixture.replace(client, latest(0, 0));
    let larger = Message {
        body: "12345".into(),
        ..latest(0, 0)
    };
    assert_eq!(
        fixture.send_messages(client, "mail", vec![larger]),
        [SendOutcome::Refused(QueueError::QueueFull)]
    );
    assert_eq!(fixture.drain(client, "mail"), [kept]);
}

#[test]
fn a_repeated_request_replaces_nothing_again() {
    let (mut fixture, client) = setup_with(two_retries());
    let old = fixture.send_message(client, "mail", latest(0, 0));
    let send = Command::Send(Box::new(SendCommand {
        tube: name("mail"),
        idempotency_key: Some(IdempotencyKey {
            hash: [2, 2],
            scoped_hash: None,
            fingerprint: 1,
        }),
        messages: vec![latest(0, 0)],
    }));
    let reply = fixture.managed_reply(client, send.clone());
    assert_eq!(
        reply,
        ManagedReply::Sent(vec![SendOutcome::Replaced { job: JobId(2), old }])
    );
    let last = fixture.replace(client, latest(0, 0));
    assert_eq!(fixture.managed_reply(client, send), reply);
    assert_eq!(fixture.drain(client, "mail"), [last]);
}

#[test]
fn max_wait_shortens_no_delay() {
    let (mut fixture, client) = setup_with(two_retries());
    fixture.send_message(client, "mail", latest(90_000, 2_000));
    let job = fixture.at(5).replace(client, latest(90_000, 2_000));
    assert_eq!(fixture.message(job).until, Some(Timestamp(90_000)));
}

#[test]
fn a_ready_message_stays_if_its_ordered_key_has_a_later_one() {
    let (mut fixture, client) = setup_with(with_keys(true, false));
    let reminder = Message {
        delay_ms: 90_000,
        ..keyed_message("user")
    };
    let [first, _, second] = [latest(0, 0), reminder, latest(0, 0)]
        .map(|message| fixture.send_message(client, "mail", message));
    assert_eq!(fixture.drain(client, "mail"), [first, second]);
}

#[test]
fn a_shorter_delay_does_not_overtake_an_older_version_that_stayed() {
    let (mut fixture, client) = setup_with(with_keys(true, false));
    let [first, other, _] = [
        latest(5_000, 1_000),
        keyed_message("user"),
        latest(9_000, 1_000),
    ]
    .map(|message| fixture.send_message(client, "mail", message));
    let last = fixture.replace(client, latest(0, 1_000));
    assert_eq!(fixture.drain(client, "mail"), [other]);
    assert_eq!(fixture.at(5).drain(client, "mail"), [first, last]);
}

#[test]
fn a_replacement_keeps_the_age_of_a_message_from_level_5() {
    let (mut fixture, client) = setup_at_level(5);
    fixture.configure_queue(client, "mail", two_retries());
    fixture.at(1).send_message(client, "mail", latest(0, 0));
    fixture.set(Setting::FeatureLevel(6));
    for at in [5, 9] {
        fixture.at(at).replace(client, latest(0, 0));
    }
    assert_eq!(
        fixture.machine.oldest_ready(&name("mail")),
        Some(Timestamp(1_000))
    );
    assert_eq!(
        fixture.machine.best_ready(&[name("mail")]),
        Some((Priority(1024), Timestamp(1_000)))
    );
    fixture.lease_one(client, "mail");
    assert_eq!(fixture.last_outcome.timings[0].ms, 8_000);
}

#[test]
fn a_version_does_not_expire_while_it_waits_for_an_older_one() {
    let (mut fixture, client) = setup_with(Policy {
        retention: Some(Seconds(2)),
        ..with_keys(true, false)
    });
    let [first, ..] = [
        latest(5_000, 1_000),
        keyed_message("user"),
        latest(9_000, 1_000),
    ]
    .map(|message| fixture.send_message(client, "mail", message));
    let last = fixture.replace(client, latest(0, 1_000));
    fixture.at(4).tick();
    assert_eq!(fixture.at(5).drain(client, "mail"), [first, last]);
}

#[test]
fn a_version_with_another_key_does_not_wait_for_a_ready_one_that_stayed() {
    let (mut fixture, client) = setup_with(with_keys(true, false));
    let [_, stale, other, _] = [
        keyed_message("user"),
        latest(0, 0),
        keyed_message("user"),
        latest(0, 0),
    ]
    .map(|message| fixture.send_message(client, "mail", message));
    let running = fixture.lease_one(client, "mail").unwrap();
    let moved = Message {
        key: Some("other".to_owned()),
        ..latest(0, 0)
    };
    let last = fixture.replace(client, moved);
    assert_eq!(fixture.drain(client, "mail"), [last]);
    fixture.settle(client, "mail", running, Disposition::Ack);
    assert_eq!(fixture.drain(client, "mail"), [stale, other]);
}
