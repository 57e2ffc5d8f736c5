//! Tests of `pause-tube`.

use trellis_queue::CommandReply;
use trellis_types::Seconds;

use crate::fixture::{Fixture, names};

/// Edge 101.
#[test]
fn pausing_an_unknown_tube_does_not_create_it() {
    let mut fixture = Fixture::new();
    let alice = fixture.new_session();
    assert_eq!(fixture.pause(alice, "mail", 5), CommandReply::NotFound);
    assert!(!fixture.tube_exists("mail"));
}

/// Edge 102.
#[test]
fn a_paused_tube_delivers_no_jobs_until_the_pause_ends() {
    let mut fixture = Fixture::new();
    let (alice, bob) = (fixture.new_session(), fixture.new_session());
    fixture.add_reference(alice, "mail");
    fixture.reserve_blocking(bob, &["mail"]);
    assert_eq!(fixture.pause(alice, "mail", 2), CommandReply::Paused);
    let job = fixture.at_ms(1).put(alice, "mail");
    assert_eq!(
        (fixture.take_received_job(bob), fixture.state(job)),
        (None, "ready")
    );
    let tube = fixture.tube("mail");
    assert_eq!((tube.pause, tube.pause_left_seconds), (Seconds(2), 1));
    assert_eq!((tube.ready, tube.pauses), (1, 1));

    fixture.at_ms(1_999).tick();
    assert_eq!(fixture.take_received_job(bob), None);
    fixture.at_ms(2_000).tick();
    assert_eq!(fixture.take_received_job(bob), Some(job));
    let tube = fixture.tube("mail");
    assert_eq!((tube.pause, tube.pause_left_seconds), (Seconds(0), 0));
}

/// Edge 102. The most urgent job goes to the first waiter.
#[test]
fn the_end_of_a_pause_serves_all_waiters() {
    let mut fixture = Fixture::new();
    let (alice, bob, carol) = (
        fixture.new_session(),
        fixture.new_session(),
        fixture.new_session(),
    );
    fixture.add_reference(alice, "mail");
    fixture.pause(alice, "mail", 2);
    fixture.reserve_blocking(bob, &["mail"]);
    fixture.reserve_blocking(carol, &["mail"]);
    let low_priority = fixture.put_with(alice, "mail", 9, 0, 60);
    let urgent = fixture.put_with(alice, "mail", 1, 0, 60);
    let leftover = fixture.put_with(alice, "mail", 10, 0, 60);
    fixture.at(2).tick();
    assert_eq!(
        (
            fixture.take_received_job(bob),
            fixture.take_received_job(carol)
        ),
        (Some(urgent), Some(low_priority))
    );
    assert_eq!(fixture.state(leftover), "ready");
}

/// Edge 103.
#[test]
fn a_later_pause_replaces_the_earlier_one_and_0_ends_it_at_once() {
    let mut fixture = Fixture::new();
    let (alice, bob) = (fixture.new_session(), fixture.new_session());
    let job = fixture.put(alice, "mail");
    fixture.pause(alice, "mail", 1);
    fixture.pause(alice, "mail", 10);
    fixture.reserve_blocking(bob, &["mail"]);
    fixture.at(5).tick();
    assert_eq!(
        fixture.take_received_job(bob),
        None,
        "the second pause replaced the first"
    );
    fixture.pause(alice, "mail", 2);
    fixture.at_ms(6_999).tick();
    assert_eq!(fixture.take_received_job(bob), None);
    assert_eq!(fixture.pause(alice, "mail", 0), CommandReply::Paused);
    assert_eq!(fixture.take_received_job(bob), Some(job));
    assert_eq!(fixture.tube("mail").pauses, 4);
    assert_eq!(fixture.tube("mail").pause, Seconds(0));
}

/// Edge 104.
#[test]
fn a_pause_blocks_reserve_and_nothing_else() {
    let mut fixture = Fixture::new();
    let alice = fixture.new_session();
    let (first, second) = (fixture.put(alice, "mail"), fixture.put(alice, "mail"));
    fixture.pause(alice, "mail", 60);
    assert_eq!(fixture.poll(alice, &["mail"]), CommandReply::TimedOut);
    assert!(!fixture.machine.would_reserve(&names(&["mail"])));
    assert!(matches!(
        fixture.reserve_job(alice, first),
        CommandReply::Reserved { .. }
    ));
    assert_eq!(fixture.bury(alice, first, 0), CommandReply::Buried);
    assert_eq!(fixture.kick(alice, "mail", 1), CommandReply::Kicked(1));
    assert_eq!(fixture.delete(alice, first), CommandReply::Deleted);
    assert_eq!(fixture.delete(alice, second), CommandReply::Deleted);
}

/// Edge 105.
#[test]
fn delays_and_ttrs_keep_running_in_a_paused_tube() {
    let mut fixture = Fixture::new();
    let (alice, bob) = (fixture.new_session(), fixture.new_session());
    let delayed = fixture.put_with(alice, "mail", 0, 1, 60);
    let reserved = fixture.put_with(alice, "mail", 0, 0, 1);
    fixture.reserve_job(alice, reserved);
    fixture.pause(alice, "mail", 60);
    fixture.reserve_blocking(bob, &["mail"]);
    fixture.at(2).tick();
    assert_eq!(
        (fixture.state(delayed), fixture.state(reserved)),
        ("ready", "ready")
    );
    assert_eq!(fixture.take_received_job(bob), None);
}

/// Edge 106.
#[test]
fn with_one_tube_paused_the_others_are_served() {
    let mut fixture = Fixture::new();
    let (alice, bob) = (fixture.new_session(), fixture.new_session());
    let better = fixture.put_with(alice, "a", 0, 0, 60);
    let worse = fixture.put_with(alice, "b", 9, 0, 60);
    fixture.pause(alice, "a", 60);
    assert_eq!(fixture.try_reserve(alice, &["a", "b"]), Some(worse));
    fixture.release(alice, worse, 9, 0);
    fixture.pause(alice, "b", 30);
    fixture.reserve_blocking(bob, &["a", "b"]);
    fixture.at(30).tick();
    assert_eq!(
        fixture.take_received_job(bob),
        Some(worse),
        "its pause ended first"
    );
    fixture.at(60).tick();
    assert_eq!(fixture.state(better), "ready");
}

/// Edges 107, 114.
#[test]
fn a_pause_is_removed_with_its_tube() {
    let mut fixture = Fixture::new();
    let alice = fixture.new_session();
    let job = fixture.put(alice, "mail");
    fixture.pause(alice, "mail", 60);
    fixture.delete(alice, job);
    assert!(!fixture.tube_exists("mail"));
    let job = fixture.put(alice, "mail");
    assert_eq!(fixture.try_reserve(alice, &["mail"]), Some(job));
    let tube = fixture.tube("mail");
    assert_eq!((tube.pauses, tube.deletes, tube.total_jobs), (0, 0, 1));
    fixture.at(60).tick();
    assert_eq!(fixture.tube("mail").pauses, 0);
}
