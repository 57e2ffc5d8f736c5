//! Tests of retention from feature level 4: no message is delivered after its retention period, and
//! expired messages are discarded promptly.

use trellis_queue::{LeaderCommand, Machine, Row, managed::PerKeyPolicy};
use trellis_types::limits;

use super::*;

fn with_retention(seconds: u32) -> Policy {
    Policy {
        max_retries: None,
        retry_delay: Seconds(0),
        retention: Some(Seconds(seconds)),
        ..Policy::default()
    }
}

#[test]
fn a_message_that_always_returns_to_a_waiting_worker_expires() {
    for (level, expired) in [(3, 0), (4, 1)] {
        let (mut fixture, client) = setup_at_level(level);
        fixture.configure_queue(client, "q", with_retention(10));
        fixture.send_message(client, "q", message("poison"));
        let lease = fixture.lease_one(client, "q").unwrap();
        let worker = fixture.new_session();
        fixture.reserve_blocking(worker, &["q"]);
        fixture.at(11).fail_lease(client, "q", lease);
        assert_eq!(fixture.totals("q").expired, expired, "level {level}");
        assert_eq!(
            fixture.take_received_job(worker).is_none(),
            expired == 1,
            "level {level}"
        );
    }
}

#[test]
fn an_expired_message_in_flight_can_be_acked_but_is_otherwise_discarded() {
    let release = Disposition::Release {
        delay_ms: 60_000,
        position: QueuePosition::Back,
        priority: None,
    };
    let reject = Disposition::Reject {
        error: String::new(),
    };
    for (disposition, expired) in [(Disposition::Ack, 0), (release, 1), (reject, 1)] {
        let (mut fixture, client) = setup();
        fixture.configure_queue(client, "dead", Policy::default());
        let policy = Policy {
            dead_letter_queue: Some(name("dead")),
            ..with_retention(10)
        };
        fixture.configure_queue(client, "q", policy);
        fixture.send_message(client, "q", message("slow"));
        let lease = fixture.lease_one(client, "q").unwrap();
        fixture.at(20).tick();
        assert_eq!(
            fixture.settle(client, "q", lease, disposition),
            SettleOutcome::Applied
        );
        assert_eq!(fixture.totals("q").expired, expired);
        assert_eq!(fixture.machine.message(lease.job), None);
    }
}

#[test]
fn messages_expire_on_time_in_every_state_and_position() {
    let (mut fixture, client) = setup();
    let per_key = PerKeyPolicy {
        ordered: true,
        ..PerKeyPolicy::default()
    };
    fixture.configure_queue(
        client,
        "q",
        Policy {
            per_key,
            ..with_retention(10)
        },
    );
    let [buried, delayed] =
        ["buried", "delayed"].map(|label| fixture.send_message(client, "q", keyed_message(label)));
    fixture.reserve_job(client, buried);
    fixture.bury(client, buried, 0);
    fixture.reserve_job(client, delayed);
    fixture.release(client, delayed, 0, 3_600);
    fixture.send_message(client, "q", keyed_message("delayed"));
    let keys = (0..200).map(|key| keyed_message(&key.to_string()));
    fixture.send_messages(client, "q", keys.collect());
    let young = fixture.at(5).send_message(client, "q", message("young"));

    assert_eq!(fixture.at_ms(9_999).tick().totals("q").expired, 0);
    assert_eq!(fixture.at(10).tick().totals("q").expired, 203);
    assert_eq!(fixture.drain(client, "q"), [young]);
}

#[test]
fn a_shorter_retention_applies_at_once_also_to_more_messages_than_one_entry_discards() {
    let (mut fixture, client) = setup();
    fixture.configure_queue(client, "q", with_retention(3_600));
    let count = 2 * limits::BACKLOG_TIMERS_PER_TICK;
    let sent = fixture.send_messages(client, "q", vec![message("old"); count]);
    let young = fixture.at(9).send_message(client, "q", message("young"));
    fixture.configure_queue(client, "q", with_retention(8));

    let Some(SendOutcome::New(last)) = sent.last() else {
        panic!("{sent:?}")
    };
    assert_eq!(fixture.reserve_job(client, *last), CommandReply::NotFound);
    assert_eq!(fixture.lease_one(client, "q"), None);
    fixture.reserve_blocking(client, &["q"]);
    assert_eq!(fixture.tick().tick().take_received_job(client), Some(young));
    assert_eq!(fixture.totals("q").expired, count as u64);
}

#[test]
fn the_time_between_a_backup_and_its_restore_does_not_count() {
    let (mut fixture, client) = setup();
    fixture.configure_queue(client, "q", with_retention(10));
    let delayed = Message {
        delay_ms: 50_000,
        ..message("delayed")
    };
    let [ready, delayed] = [message("ready"), delayed]
        .map(|new_message| fixture.send_message(client, "q", new_message));
    // Restore twice, each time from a backup that is about 100 s old.
    for (backup_at, restore_at) in [(4, 100), (103, 200)] {
        let now = fixture.at(backup_at).tick().machine.now();
        let rows = fixture.machine.rows().map(|mut row| {
            if let Row::Meta(meta) = &mut row {
                meta.pause_retention(now);
            }
            row
        });
        fixture.machine = Machine::load(rows).unwrap();
        assert_eq!(fixture.at(restore_at).tick().totals("q").expired, 0);
    }
    assert_eq!(fixture.message(delayed).phase, Phase::Ready);
    for (second, job) in [(203, ready), (207, delayed)] {
        fixture.at_ms(second * 1_000 - 1).tick().message(job);
        assert_eq!(fixture.at(second).tick().machine.message(job), None);
    }
}

#[test]
fn raising_the_level_discards_what_is_overdue() {
    let (mut fixture, client) = setup_at_level(3);
    fixture.configure_queue(client, "q", Policy::default());
    fixture.send_message(client, "q", message("old"));
    fixture
        .at(9)
        .configure_queue(client, "q", with_retention(8));
    assert_eq!(fixture.tick().totals("q").expired, 0);
    fixture.apply_leader_command(LeaderCommand::Set(Setting::FeatureLevel(4)));
    assert_eq!(fixture.tick().totals("q").expired, 1);
}

#[test]
fn a_backlog_of_expired_messages_delays_no_other_timer() {
    let (mut fixture, client) = setup();
    fixture.configure_queue(client, "q", with_retention(3_600));
    fixture.send_messages(
        client,
        "q",
        vec![message("old"); 2 * limits::BACKLOG_TIMERS_PER_TICK],
    );
    let worker = fixture.new_session();
    fixture.at(9).reserve_blocking_for(worker, &["other"], 1);
    fixture.configure_queue(client, "q", with_retention(1));
    assert_eq!(
        fixture.at(10).tick().take_replies(worker),
        [CommandReply::TimedOut]
    );
    assert!(fixture.tube("q").ready > 0);
}
