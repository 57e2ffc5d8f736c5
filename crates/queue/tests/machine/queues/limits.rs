//! Tests of a queue's limits: size, daily quota, concurrency, rate and retention.

use trellis_queue::managed::{PerKeyPolicy, Rate};

use super::*;

#[test]
fn a_full_or_closed_queue_refuses_sends_and_puts() {
    let message_limit = Policy {
        messages_max: Some(1),
        ..two_retries()
    };
    let byte_limit = Policy {
        bytes_max: Some(4),
        ..two_retries()
    };
    let daily_quota = Policy {
        operations_per_day: Some(1),
        ..two_retries()
    };
    let closed = Policy {
        closed: true,
        ..two_retries()
    };
    for (policy, error) in [
        (message_limit, QueueError::QueueFull),
        (byte_limit, QueueError::QueueFull),
        (daily_quota, QueueError::OperationsLimit),
        (closed, QueueError::Closed),
    ] {
        let (mut fixture, client) = setup();
        fixture.configure_queue(client, "mail", two_retries());
        fixture.send_message(client, "mail", message("body"));
        fixture.configure_queue(client, "mail", policy);
        assert_eq!(
            fixture.send_messages(client, "mail", vec![message("body")]),
            [SendOutcome::Refused(error)]
        );
        let put = super::super::fixture::put("mail", 0, 0, 60, "body");
        assert_eq!(fixture.request(client, put), CommandReply::OutOfMemory);
    }
}

#[test]
fn a_waiter_is_served_when_a_concurrency_slot_becomes_free() {
    let (mut fixture, client) = setup();
    let policy = Policy {
        concurrency: Some(1),
        ..two_retries()
    };
    fixture.configure_queue(client, "mail", policy);
    let (first, second) = (fixture.put(client, "mail"), fixture.put(client, "mail"));
    assert_eq!(fixture.try_reserve(client, &["mail"]), Some(first));
    let worker = fixture.new_session();
    fixture.reserve_blocking(worker, &["mail"]);
    fixture.delete(client, first);
    assert_eq!(fixture.take_received_job(worker), Some(second));
}

#[test]
fn deliveries_obey_the_rate_limit() {
    let (mut fixture, client) = setup();
    let policy = Policy {
        rate: Some(Rate {
            deliveries: 10,
            per: Seconds(1),
            burst: 3,
        }),
        max_retries: None,
        ..two_retries()
    };
    fixture.configure_queue(client, "mail", policy);
    for _ in 0..100 {
        fixture.put(client, "mail");
    }
    let mut delivery_times = Vec::new();
    for ms in (0..3_000).step_by(10) {
        fixture.at_ms(ms);
        while fixture.try_reserve(client, &["mail"]).is_some() {
            delivery_times.push(ms);
        }
    }
    assert!(
        (30..=33).contains(&delivery_times.len()),
        "{delivery_times:?}"
    );
    for (index, from) in delivery_times.iter().enumerate() {
        for (count, to) in (1_u64..).zip(&delivery_times[index..]) {
            assert!(
                count <= 3 + (to - from) / 100 + 1,
                "{from} to {to}: {count}"
            );
        }
    }
}

#[test]
fn messages_expire_after_the_retention_period_and_not_before() {
    let (mut fixture, client) = setup();
    let policy = Policy {
        retention: Some(Seconds(100)),
        ..two_retries()
    };
    fixture.configure_queue(client, "mail", policy);
    let first = fixture.put(client, "mail");
    let second = fixture.at(50).put(client, "mail");
    fixture.at(99).tick();
    assert_eq!(fixture.state(first), "ready");
    fixture.at(101).tick();
    assert_eq!(
        (fixture.state(first), fixture.state(second)),
        ("gone", "ready")
    );
    assert_eq!(fixture.try_reserve(client, &["mail"]), Some(second));
    fixture.at(155).tick();
    assert_eq!(
        fixture.state(second),
        "reserved",
        "a message in flight does not expire"
    );
    assert_eq!(fixture.totals("mail").expired, 1);
}

/// While one message of an ordered key is in flight, the others are not in the tube's ready set.
/// They must still expire.
#[test]
fn messages_of_a_blocked_key_expire_too() {
    for keys in [1, 500] {
        let (mut fixture, client) = setup();
        let policy = Policy {
            retention: Some(Seconds(6_400)),
            processing_timeout: Seconds(40_000),
            per_key: PerKeyPolicy {
                ordered: true,
                ..PerKeyPolicy::default()
            },
            ..two_retries()
        };
        fixture.configure_queue(client, "mail", policy);
        for key in 0..keys {
            for _ in 0..2 {
                fixture.send_message(client, "mail", keyed_message(&key.to_string()));
            }
        }
        let in_flight = fixture.pull_messages(client, pull("mail", keys)).len();
        assert_eq!(in_flight, keys as usize);
        for minute in 0..=200 {
            fixture.at(60 * minute).tick();
        }
        assert_eq!(fixture.totals("mail").expired, u64::from(keys));
    }
}

#[test]
fn an_import_neither_needs_nor_uses_the_daily_quota() {
    let (mut fixture, client) = setup();
    fixture.configure_queue(
        client,
        "q",
        Policy {
            operations_per_day: Some(1),
            ..two_retries()
        },
    );
    let imported = Message {
        imported: Some(Box::default()),
        ..message("old")
    };
    for message in [imported.clone(), message("new"), imported] {
        fixture.send_message(client, "q", message);
    }
    assert_eq!(fixture.totals("q").operations, 1);
}
