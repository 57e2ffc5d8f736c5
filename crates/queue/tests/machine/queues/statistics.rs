//! Tests of a queue's totals and statistics over time.

use trellis_queue::managed::Resolution;

use super::*;

#[test]
fn statistics_are_kept_by_minute_hour_and_day() {
    let (mut fixture, client) = setup();
    fixture.configure_queue(client, "mail", two_retries());
    let minute = 60;
    for (at, count) in [(0, 1), (minute, 2), (5 * minute, 3), (90 * minute, 4)] {
        fixture.at(at);
        for _ in 0..count {
            fixture.put(client, "mail");
        }
    }
    let sent = |resolution| {
        let series = fixture
            .machine
            .time_series(&name("mail"), resolution)
            .expect("a queue");
        let buckets = series.closed.iter();
        buckets
            .map(|bucket| (bucket.number, bucket.totals.sent))
            .collect::<Vec<_>>()
    };
    assert_eq!(sent(Resolution::Minute), [], "older than an hour");
    assert_eq!(sent(Resolution::Hour), [(0, 6)]);
    assert_eq!(sent(Resolution::Day), []);
    let days = fixture
        .machine
        .time_series(&name("mail"), Resolution::Day)
        .expect("a queue");
    assert_eq!(
        (days.current_bucket, days.totals_at_start.sent),
        (0, 0),
        "the first day has not ended"
    );
}

#[test]
fn jobs_of_a_converted_tube_count_as_moved_in() {
    let (mut fixture, client) = setup();
    fixture.put(client, "mail");
    fixture.configure_queue(client, "mail", two_retries());
    fixture.put(client, "mail");
    let totals = fixture.totals("mail");
    assert_eq!((totals.moved_in, totals.sent), (1, 1));
}

#[test]
fn recent_failures_cover_one_hour_and_only_queues() {
    let (mut fixture, client) = setup();
    fixture.configure_queue(client, "mail", two_retries());
    fixture.put(client, "plain");
    let recent_failures = |fixture: &Fixture, queue| {
        let machine = &fixture.machine;
        machine
            .totals_last_hour(&name(queue), machine.now())
            .map(|totals| totals.failed)
    };
    for (at, count) in [(0, 1), (1_800, 2)] {
        fixture.at(at);
        for _ in 0..count {
            fixture.send_message(client, "mail", message("hello"));
            let lease = fixture
                .lease_one(client, "mail")
                .expect("a message is ready");
            fixture.fail_lease(client, "mail", lease);
        }
    }
    for (minute, expected) in [(31, 3), (59, 3), (60, 2), (89, 2), (90, 0), (500, 0)] {
        fixture.at(minute * 60).tick();
        assert_eq!(
            recent_failures(&fixture, "mail"),
            Some(expected),
            "minute {minute}"
        );
    }
    assert_eq!(recent_failures(&fixture, "plain"), None);
}
