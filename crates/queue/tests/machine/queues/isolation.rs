//! Tests of isolation between keys: fairness by messages in flight, rates, caps, and the number of
//! workers that a queue can use.

use trellis_queue::managed::{DeliveryBlocker, KeyBlocker, PerKeyPolicy, Rate};

use super::*;
use crate::fixture::put;

const ONE_PER_MINUTE: Rate = Rate {
    deliveries: 1,
    per: Seconds(60),
    burst: 1,
};

fn per_key(change: impl FnOnce(&mut PerKeyPolicy)) -> Policy {
    let mut policy = Policy {
        processing_timeout: Seconds(3_600),
        ..two_retries()
    };
    change(&mut policy.per_key);
    policy
}

/// Lets a worker keep each slow message and finish each other one. Returns the number of messages
/// that it finished before it held four.
fn finished_beside(fixture: &mut Fixture, client: SessionId, slow: Option<&str>) -> usize {
    let (mut held, mut finished) = (0, 0);
    while held < 4 {
        let lease = fixture.lease_one(client, "mail").unwrap();
        if fixture.message(lease.job).key.as_deref() == slow {
            held += 1;
        } else {
            fixture.settle(client, "mail", lease, Disposition::Ack);
            finished += 1;
        }
    }
    finished
}

#[test]
fn the_key_with_the_fewest_messages_in_flight_goes_first_from_level_5() {
    for slow in [keyed_message("slow"), message("no key")] {
        let (mut fixture, client) = setup_at_level(4);
        fixture.configure_queue(client, "mail", per_key(|keys| keys.fair = true));
        fixture.send_messages(client, "mail", vec![slow.clone(); 10]);
        fixture.send_messages(client, "mail", vec![keyed_message("fast"); 20]);
        assert_eq!(
            finished_beside(&mut fixture, client, slow.key.as_deref()),
            3
        );
        fixture.set(Setting::FeatureLevel(5));
        assert_eq!(
            finished_beside(&mut fixture, client, slow.key.as_deref()),
            17
        );
    }
}

#[test]
fn messages_in_flight_do_not_put_a_fair_queue_behind_other_tubes() {
    let (mut fixture, client) = setup();
    fixture.configure_queue(client, "mail", per_key(|keys| keys.fair = true));
    fixture.send_messages(client, "mail", vec![keyed_message("a"); 2]);
    fixture.lease_one(client, "mail").unwrap();
    for _ in 0..5 {
        fixture.request(client, put("other", 1024, 0, 9, "later"));
    }
    let reserve = Command::Reserve {
        tubes: vec![name("mail"), name("other")],
        timeout: None,
    };
    for _ in 0..5 {
        fixture.request(client, reserve.clone());
    }
    assert_eq!(fixture.totals("mail").delivered, 2);
}

#[test]
fn the_bucket_of_a_key_outlasts_its_messages_and_delays_no_other_key() {
    let (mut fixture, client) = setup();
    fixture.configure_queue(
        client,
        "mail",
        per_key(|keys| keys.rate = Some(ONE_PER_MINUTE)),
    );
    let empty = fixture.machine.memory_bytes();
    let first = fixture.send_message(client, "mail", keyed_message("a"));
    assert_eq!(fixture.drain(client, "mail"), [first]);
    assert!(fixture.machine.memory_bytes() > empty);
    let second = fixture.send_message(client, "mail", keyed_message("a"));
    let other = fixture.send_message(client, "mail", keyed_message("b"));
    assert_eq!(fixture.drain(client, "mail"), [other]);
    let keys = fixture.machine.keys(&name("mail"), "", 9).unwrap();
    assert_eq!(keys[0].blocker, Some(KeyBlocker::Rate));
    let blocker = fixture
        .machine
        .activity(&name("mail"), Timestamp(0))
        .unwrap()
        .blocker;
    assert_eq!(
        blocker,
        Some(DeliveryBlocker::KeyRate("a".to_owned(), ONE_PER_MINUTE))
    );
    assert_eq!(
        fixture
            .machine
            .workers_wanted(&name("mail"), 10, Timestamp(0)),
        Some(1)
    );
    fixture.at_ms(59_999);
    assert_eq!(fixture.drain(client, "mail"), []);
    fixture.at_ms(60_000);
    let lease = fixture.lease_one(client, "mail").unwrap();
    assert_eq!((lease.job, lease.attempt), (second, 1));
}

#[test]
fn a_delivery_is_charged_only_if_both_buckets_allow_it_and_a_new_rate_starts_full() {
    let (mut fixture, client) = setup();
    let mut policy = per_key(|keys| keys.rate = Some(ONE_PER_MINUTE));
    policy.rate = Some(Rate {
        burst: 2,
        ..ONE_PER_MINUTE
    });
    fixture.configure_queue(client, "mail", policy.clone());
    fixture.send_messages(
        client,
        "mail",
        ["a", "a", "a", "b", "c"].map(keyed_message).into(),
    );
    assert_eq!(fixture.drain(client, "mail"), [1, 4].map(JobId));
    policy.rate = None;
    fixture.configure_queue(client, "mail", policy.clone());
    assert_eq!(fixture.drain(client, "mail"), [JobId(5)]);
    policy.per_key.rate = Some(Rate {
        burst: 2,
        ..ONE_PER_MINUTE
    });
    fixture.configure_queue(client, "mail", policy);
    assert_eq!(fixture.drain(client, "mail"), [2, 3].map(JobId));
}

#[test]
fn a_full_key_refuses_only_its_own_sends() {
    let (mut fixture, client) = setup();
    fixture.configure_queue(client, "mail", per_key(|keys| keys.messages_max = Some(1)));
    let sent = fixture.send_messages(client, "mail", ["a", "a", "b"].map(keyed_message).into());
    let results: Vec<_> = sent.into_iter().map(SendOutcome::job).collect();
    assert_eq!(
        results,
        [Ok(JobId(1)), Err(QueueError::KeyFull), Ok(JobId(2))]
    );
    let source = Policy {
        dead_letter_queue: Some(name("mail")),
        ..two_retries()
    };
    fixture.configure_queue(client, "source", source);
    let dead = fixture.send_message(client, "source", keyed_message("a"));
    fixture.reject_next(client, "source");
    assert_eq!(fixture.message(dead).queue, name("mail"));
}

#[test]
fn only_messages_that_may_start_want_a_worker() {
    let ten_per_second = Some(Rate {
        deliveries: 10,
        per: Seconds(1),
        burst: 2,
    });
    for (policy, wanted) in [
        (two_retries(), 45),
        (per_key(|keys| keys.ordered = true), 5 + 2),
        (per_key(|keys| keys.concurrency = Some(3)), 5 + 6),
        (per_key(|keys| keys.rate = ten_per_second), 5 + 5),
        (per_key(|keys| keys.rate = Some(ONE_PER_MINUTE)), 5 + 2),
        (
            Policy {
                concurrency: Some(2),
                ..two_retries()
            },
            2,
        ),
        (
            Policy {
                rate: ten_per_second,
                ..two_retries()
            },
            3,
        ),
    ] {
        let (mut fixture, client) = setup();
        fixture.configure_queue(client, "mail", policy.clone());
        for (message, count) in [
            (keyed_message("a"), 20),
            (keyed_message("b"), 20),
            (message(""), 5),
        ] {
            fixture.send_messages(client, "mail", vec![message; count]);
        }
        fixture.lease_one(client, "mail").unwrap();
        assert_eq!(
            fixture
                .machine
                .workers_wanted(&name("mail"), 250, Timestamp(0)),
            Some(wanted),
            "{policy:?}"
        );
        let pause = Command::PauseTube {
            tube: name("mail"),
            delay: Seconds(9),
            lasting: false,
        };
        fixture.request(client, pause);
        assert_eq!(
            fixture
                .machine
                .workers_wanted(&name("mail"), 250, Timestamp(0)),
            Some(1)
        );
    }
}

#[test]
fn a_key_wants_workers_for_its_tokens_or_for_its_rate() {
    let wanted = |fixture: &Fixture| {
        let (machine, queue) = (&fixture.machine, name("mail"));
        machine.workers_wanted(&queue, machine.run_time_ms(&queue)?, machine.now())
    };
    let (mut fixture, client) = setup();
    fixture.configure_queue(
        client,
        "mail",
        per_key(|keys| keys.rate = Some(ONE_PER_MINUTE)),
    );
    let recipients = (0..300).map(|key| keyed_message(&key.to_string()));
    fixture.send_messages(client, "mail", recipients.collect());
    assert_eq!(wanted(&fixture), Some(300));

    let (mut fixture, client) = setup();
    let rate = Rate {
        deliveries: 100,
        ..ONE_PER_MINUTE
    };
    fixture.configure_queue(client, "mail", per_key(|keys| keys.rate = Some(rate)));
    fixture.send_messages(client, "mail", vec![keyed_message("a"); 50]);
    let lease = fixture.at(1).lease_one(client, "mail").unwrap();
    fixture
        .at(7)
        .settle(client, "mail", lease, Disposition::Ack);
    fixture.machine = trellis_queue::Machine::load(fixture.machine.rows()).unwrap();
    assert_eq!(wanted(&fixture), Some(10));
}

#[test]
fn a_fair_queue_competes_with_its_oldest_message_after_the_level_rises() {
    let (mut fixture, client) = setup_at_level(5);
    fixture.configure_queue(client, "mail", per_key(|keys| keys.fair = true));
    // Each round-robin turn uses up a sort position, so after these deliveries the queue's sort
    // positions are higher than the IDs of new jobs.
    fixture.send_messages(client, "mail", vec![keyed_message("a"); 20]);
    fixture.drain(client, "mail");
    fixture
        .at(1)
        .send_messages(client, "mail", vec![keyed_message("a"); 2]);
    fixture.at(2).put_with(client, "other", 1024, 0, 60);
    fixture
        .at(3)
        .send_message(client, "mail", keyed_message("b"));
    fixture.set(Setting::FeatureLevel(6));
    for job in [21, 24, 22] {
        assert_eq!(
            fixture.machine.best_ready(&[name("mail")]),
            Some((Priority(1024), Timestamp(1_000)))
        );
        assert_eq!(
            fixture.try_reserve(client, &["other", "mail"]),
            Some(JobId(job))
        );
        fixture.delete(client, JobId(job));
    }
}

#[test]
fn a_fair_queue_does_not_compete_with_the_age_of_a_busier_key() {
    for slow in [keyed_message("slow"), message("no key")] {
        let (mut fixture, client) = setup();
        fixture.configure_queue(client, "mail", per_key(|keys| keys.fair = true));
        fixture.at(1).send_messages(client, "mail", vec![slow; 2]);
        fixture.lease_one(client, "mail").unwrap();
        fixture.at(2).put_with(client, "other", 1024, 0, 60);
        fixture
            .at(3)
            .send_message(client, "mail", keyed_message("fast"));
        assert_eq!(
            fixture.machine.best_ready(&[name("mail")]),
            Some((Priority(1024), Timestamp(3_000)))
        );
        for job in [3, 4, 2] {
            assert_eq!(
                fixture.try_reserve(client, &["other", "mail"]),
                Some(JobId(job))
            );
        }
    }
}

#[test]
fn a_key_keeps_its_turn_when_its_head_expires() {
    for busy in [keyed_message("busy"), message("no key")] {
        let (mut fixture, client) = setup();
        let policy = Policy {
            retention: Some(Seconds(3)),
            ..per_key(|keys| keys.fair = true)
        };
        fixture.configure_queue(client, "mail", policy);
        fixture.send_message(client, "mail", busy.clone());
        let other = fixture
            .at(2)
            .send_message(client, "mail", keyed_message("other"));
        let next = fixture.send_message(client, "mail", busy);
        assert_eq!(fixture.at(4).drain(client, "mail"), [next, other]);
    }
}

#[test]
fn a_reservation_that_reached_no_worker_returns_only_its_own_tokens() {
    for (returned_at, before, after) in [(5, 0, 1), (61, 1, 0)] {
        let (mut fixture, client) = setup();
        let policy = Policy {
            rate: Some(ONE_PER_MINUTE),
            ..per_key(|keys| keys.rate = Some(ONE_PER_MINUTE))
        };
        fixture.configure_queue(client, "mail", policy);
        fixture.send_messages(client, "mail", vec![keyed_message("a"); 3]);
        let frozen = fixture.new_session();
        fixture.at(1).try_reserve(frozen, &["mail"]).unwrap();
        assert_eq!(fixture.at(returned_at).drain(client, "mail").len(), before);
        fixture.close_undelivered(frozen);
        assert_eq!(fixture.drain(client, "mail").len(), after);
    }
}
