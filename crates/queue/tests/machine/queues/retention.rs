//! From level 4, no message is delivered after its retention period, and each is discarded soon.

use trellis_queue::{LeaderCommand, Machine, Row, managed::PerKey};
use trellis_types::limits;

use super::*;

fn retained(seconds: u32) -> Policy {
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
        let (mut story, ann) = cluster_at(level);
        story.queue(ann, "q", retained(10));
        story.sends(ann, "q", message("poison"));
        let lease = story.leases(ann, "q").unwrap();
        let bob = story.person();
        story.waits(bob, &["q"]);
        story.at(11).fails(ann, "q", lease);
        assert_eq!(story.totals("q").expired, expired, "level {level}");
        assert_eq!(story.gets(bob).is_none(), expired == 1, "level {level}");
    }
}

#[test]
fn a_delivery_may_outlast_the_retention_but_nothing_follows_it() {
    let release = End::Release {
        delay_ms: 60_000,
        order: Order::Back,
        priority: None,
    };
    let reject = End::Dead {
        error: String::new(),
    };
    for (end, expired) in [(End::Done, 0), (release, 1), (reject, 1)] {
        let (mut story, ann) = cluster();
        story.queue(ann, "dead", Policy::default());
        let policy = Policy {
            dead_letter_queue: Some(name("dead")),
            ..retained(10)
        };
        story.queue(ann, "q", policy);
        story.sends(ann, "q", message("slow"));
        let lease = story.leases(ann, "q").unwrap();
        story.at(20).tick();
        assert_eq!(story.settles(ann, "q", lease, end), Settled::Done);
        assert_eq!(story.totals("q").expired, expired);
        assert_eq!(story.machine.message(lease.job), None);
    }
}

#[test]
fn messages_expire_on_time_in_every_state_and_position() {
    let (mut story, ann) = cluster();
    let per_key = PerKey {
        ordered: true,
        ..PerKey::default()
    };
    story.queue(
        ann,
        "q",
        Policy {
            per_key,
            ..retained(10)
        },
    );
    let [buried, delayed] = ["buried", "delayed"].map(|it| story.sends(ann, "q", of_key(it)));
    story.reserves_job(ann, buried);
    story.bury(ann, buried, 0);
    story.reserves_job(ann, delayed);
    story.release(ann, delayed, 0, 3_600);
    story.sends(ann, "q", of_key("delayed"));
    let keys = (0..200).map(|key| of_key(&key.to_string()));
    story.sends_all(ann, "q", keys.collect());
    let young = story.at(5).sends(ann, "q", message("young"));

    assert_eq!(story.at_ms(9_999).tick().totals("q").expired, 0);
    assert_eq!(story.at(10).tick().totals("q").expired, 203);
    assert_eq!(story.drains(ann, "q"), [young]);
}

#[test]
fn a_shorter_retention_applies_at_once_also_to_more_messages_than_one_entry_discards() {
    let (mut story, ann) = cluster();
    story.queue(ann, "q", retained(3_600));
    let count = 2 * limits::DUE_PER_TICK_MAX;
    let sent = story.sends_all(ann, "q", vec![message("old"); count]);
    let young = story.at(9).sends(ann, "q", message("young"));
    story.queue(ann, "q", retained(8));

    let Some(Sent::New(last)) = sent.last() else {
        panic!("{sent:?}")
    };
    assert_eq!(story.reserves_job(ann, *last), Answer::NotFound);
    assert_eq!(story.leases(ann, "q"), None);
    story.waits(ann, &["q"]);
    assert_eq!(story.tick().tick().gets(ann), Some(young));
    assert_eq!(story.totals("q").expired, count as u64);
}

#[test]
fn the_time_between_a_backup_and_its_restore_does_not_count() {
    let (mut story, ann) = cluster();
    story.queue(ann, "q", retained(10));
    let delayed = Message {
        delay_ms: 50_000,
        ..message("delayed")
    };
    let [ready, delayed] = [message("ready"), delayed].map(|it| story.sends(ann, "q", it));
    // Two restores, each from a backup that lay unused for about 100 s.
    for (taken, restored) in [(4, 100), (103, 200)] {
        let now = story.at(taken).tick().machine.now();
        let rows = story.machine.rows().map(|mut row| {
            if let Row::Meta(meta) = &mut row {
                meta.pause_retention(now);
            }
            row
        });
        story.machine = Machine::load(rows).unwrap();
        assert_eq!(story.at(restored).tick().totals("q").expired, 0);
    }
    assert_eq!(story.message(delayed).phase, Phase::Ready);
    for (second, job) in [(203, ready), (207, delayed)] {
        story.at_ms(second * 1_000 - 1).tick().message(job);
        assert_eq!(story.at(second).tick().machine.message(job), None);
    }
}

#[test]
fn raising_the_level_discards_what_is_overdue() {
    let (mut story, ann) = cluster_at(3);
    story.queue(ann, "q", Policy::default());
    story.sends(ann, "q", message("old"));
    story.at(9).queue(ann, "q", retained(8));
    assert_eq!(story.tick().totals("q").expired, 0);
    story.leader(LeaderCommand::Set(Setting::FeatureLevel(4)));
    assert_eq!(story.tick().totals("q").expired, 1);
}

#[test]
fn a_backlog_of_expired_messages_delays_no_other_timer() {
    let (mut story, ann) = cluster();
    story.queue(ann, "q", retained(3_600));
    story.sends_all(ann, "q", vec![message("old"); 2 * limits::DUE_PER_TICK_MAX]);
    let bob = story.person();
    story.at(9).waits_for(bob, &["other"], 1);
    story.queue(ann, "q", retained(1));
    assert_eq!(story.at(10).tick().hears(bob), [Answer::TimedOut]);
    assert!(story.tube("q").ready > 0);
}
