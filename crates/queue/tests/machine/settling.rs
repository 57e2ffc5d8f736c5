//! Tests of `release`, `bury`, `kick` and `delete`.

use trellis_queue::{Command, CommandReply};
use trellis_types::{JobId, Priority, Seconds};

use crate::fixture::Fixture;

/// Edges 83, 86.
#[test]
fn a_release_sets_priority_and_delay() {
    let mut fixture = Fixture::new();
    let alice = fixture.new_session();
    let job = fixture.put(alice, "mail");
    fixture.try_reserve(alice, &["mail"]);
    assert_eq!(fixture.release(alice, job, 42, 5), CommandReply::Released);
    let view = fixture.at_ms(1).job(job);
    assert_eq!((view.state, view.time_left_seconds), ("delayed", 4));
    assert_eq!(
        (view.priority, view.delay, view.releases),
        (Priority(42), Seconds(5), 1)
    );

    fixture.at(5).tick();
    assert_eq!(fixture.try_reserve(alice, &["mail"]), Some(job));
    assert_eq!(
        fixture.job(job).delay,
        Seconds(5),
        "the last requested delay is still reported"
    );
    fixture.release(alice, job, 42, 0);
    assert_eq!(
        fixture.job(job).delay,
        Seconds(0),
        "a release without a delay resets it"
    );
}

/// Edge 84.
#[test]
fn a_release_without_delay_goes_to_a_waiting_worker_at_once() {
    let mut fixture = Fixture::new();
    let (alice, bob) = (fixture.new_session(), fixture.new_session());
    let job = fixture.put(alice, "mail");
    fixture.try_reserve(alice, &["mail"]);
    fixture.reserve_blocking(bob, &["mail"]);
    fixture.release(alice, job, 3, 0);
    assert_eq!(fixture.take_received_job(bob), Some(job));
    assert_eq!(fixture.job(job).priority, Priority(3));
}

/// Edge 85.
#[test]
fn only_the_holder_can_release_bury_or_touch() {
    let mut fixture = Fixture::new();
    let (alice, bob) = (fixture.new_session(), fixture.new_session());
    let ready = fixture.put(alice, "mail");
    let delayed = fixture.put_with(alice, "mail", 0, 9, 60);
    let buried = fixture.put(alice, "mail");
    fixture.reserve_job(alice, buried);
    fixture.bury(alice, buried, 0);
    let reserved = fixture.put(alice, "mail");
    fixture.reserve_job(bob, reserved);
    for job in [ready, delayed, buried, reserved] {
        let before = fixture.job(job);
        assert_eq!(fixture.release(alice, job, 1, 1), CommandReply::NotFound);
        assert_eq!(fixture.bury(alice, job, 1), CommandReply::NotFound);
        assert_eq!(fixture.touch(alice, job), CommandReply::NotFound);
        assert_eq!(fixture.job(job), before);
    }
}

/// Edge 87.
#[test]
fn buried_jobs_are_kicked_in_the_order_they_were_buried() {
    let mut fixture = Fixture::new();
    let alice = fixture.new_session();
    let jobs: Vec<JobId> = (0..4)
        .map(|priority| fixture.put_with(alice, "mail", priority, 0, 60))
        .collect();
    let order = [jobs[1], jobs[3], jobs[0], jobs[2]];
    for job in order {
        fixture.reserve_job(alice, job);
        assert_eq!(fixture.bury(alice, job, 0), CommandReply::Buried);
    }
    assert_eq!(
        fixture.machine.peek_buried(&crate::fixture::name("mail")),
        Some(order[0])
    );
    assert_eq!(fixture.kick(alice, "mail", 2), CommandReply::Kicked(2));
    assert_eq!(
        order.map(|job| fixture.state(job)),
        ["ready", "ready", "buried", "buried"]
    );
    assert_eq!(fixture.job(order[0]).kicks, 1);
}

/// Edge 88.
#[test]
fn bury_sets_the_priority_and_keeps_the_delay() {
    let mut fixture = Fixture::new();
    let alice = fixture.new_session();
    let better = fixture.put_with(alice, "mail", 1, 0, 60);
    let job = fixture.put_with(alice, "mail", 0, 3, 60);
    fixture.at(3).reserve_job(alice, job);
    fixture.bury(alice, job, 7);
    let view = fixture.job(job);
    assert_eq!(
        (view.priority, view.delay, view.buries),
        (Priority(7), Seconds(3), 1)
    );
    fixture.kick(alice, "mail", 1);
    assert_eq!(
        fixture.try_reserve(alice, &["mail"]),
        Some(better),
        "the new priority decides"
    );
}

/// A chunked kick must not continue with delayed jobs after the last buried one.
#[test]
fn a_kick_chunk_moves_either_buried_or_delayed_jobs() {
    let mut fixture = Fixture::new();
    let alice = fixture.new_session();
    let delayed_job = fixture.put_with(alice, "mail", 0, 9, 60);
    let buried_job = fixture.put(alice, "mail");
    fixture.reserve_job(alice, buried_job);
    fixture.bury(alice, buried_job, 0);
    let kick_chunk = |fixture: &mut Fixture, delayed| {
        let tube = crate::fixture::name("mail");
        fixture.request(
            alice,
            Command::KickChunk {
                tube,
                bound: 9,
                delayed,
            },
        )
    };
    let kicked = |count, remaining| CommandReply::KickedChunk { count, remaining };
    assert_eq!(kick_chunk(&mut fixture, false), kicked(1, 0));
    assert_eq!(kick_chunk(&mut fixture, false), kicked(0, 0));
    assert_eq!(
        (fixture.state(buried_job), fixture.state(delayed_job)),
        ("ready", "delayed")
    );
    assert_eq!(kick_chunk(&mut fixture, true), kicked(1, 0));
    assert_eq!(kick_chunk(&mut fixture, true), kicked(0, 0));
    assert_eq!(fixture.state(delayed_job), "ready");
}

/// Edges 89, 90.
#[test]
fn a_kick_takes_delayed_jobs_only_when_none_is_buried() {
    let mut fixture = Fixture::new();
    let alice = fixture.new_session();
    let later = fixture.put_with(alice, "mail", 0, 9, 60);
    let sooner = fixture.put_with(alice, "mail", 5, 3, 60);
    for _ in 0..2 {
        let job = fixture.put(alice, "mail");
        fixture.reserve_job(alice, job);
        fixture.bury(alice, job, 0);
    }
    assert_eq!(fixture.kick(alice, "mail", 100), CommandReply::Kicked(2));
    assert_eq!(fixture.kick(alice, "mail", 1), CommandReply::Kicked(1));
    assert_eq!(
        (fixture.state(sooner), fixture.state(later)),
        ("ready", "delayed")
    );
    assert_eq!(fixture.kick(alice, "mail", 100), CommandReply::Kicked(1));
    assert_eq!(fixture.kick(alice, "mail", 100), CommandReply::Kicked(0));
    assert_eq!(
        fixture.job(sooner).delay,
        Seconds(3),
        "the delay field stays"
    );
}

/// Edge 91.
#[test]
fn a_kick_stays_in_its_tube_and_within_its_bound() {
    let mut fixture = Fixture::new();
    let alice = fixture.new_session();
    let job = fixture.put_with(alice, "mail", 0, 9, 60);
    assert_eq!(
        fixture.kick(alice, "fax", 100),
        CommandReply::Kicked(0),
        "the tube does not exist"
    );
    assert!(!fixture.tube_exists("fax"));
    assert_eq!(fixture.kick(alice, "default", 100), CommandReply::Kicked(0));
    assert_eq!(fixture.kick(alice, "mail", 0), CommandReply::Kicked(0));
    assert_eq!(fixture.state(job), "delayed");
}

/// Edge 92.
#[test]
fn each_kicked_job_is_dispatched_before_the_next_is_kicked() {
    let mut fixture = Fixture::new();
    let (alice, bob) = (fixture.new_session(), fixture.new_session());
    let low_priority = fixture.put_with(alice, "mail", 9, 0, 60);
    let urgent = fixture.put_with(alice, "mail", 1, 0, 60);
    for (job, priority) in [(low_priority, 9), (urgent, 1)] {
        fixture.reserve_job(alice, job);
        fixture.bury(alice, job, priority);
    }
    fixture.reserve_blocking(bob, &["mail"]);
    assert_eq!(fixture.kick(alice, "mail", 2), CommandReply::Kicked(2));
    assert_eq!(
        fixture.take_received_job(bob),
        Some(low_priority),
        "the waiter gets the first kicked job, not the most urgent"
    );
    assert_eq!(fixture.state(urgent), "ready");
}

/// Edge 93.
#[test]
fn kick_job_works_on_buried_and_delayed_jobs_only() {
    let mut fixture = Fixture::new();
    let alice = fixture.new_session();
    let delayed = fixture.put_with(alice, "fax", 0, 9, 60);
    let buried = fixture.put(alice, "mail");
    fixture.try_reserve(alice, &["mail"]);
    fixture.bury(alice, buried, 0);
    for job in [delayed, buried] {
        assert_eq!(fixture.kick_job(alice, job), CommandReply::KickedJob);
        assert_eq!((fixture.state(job), fixture.job(job).kicks), ("ready", 1));
        assert_eq!(
            fixture.kick_job(alice, job),
            CommandReply::NotFound,
            "it is ready"
        );
    }
    fixture.try_reserve(alice, &["mail"]);
    assert_eq!(
        fixture.kick_job(alice, buried),
        CommandReply::NotFound,
        "it is reserved"
    );
}

/// Edges 94, 95.
#[test]
fn any_session_can_delete_an_unreserved_job() {
    let mut fixture = Fixture::new();
    let (alice, bob) = (fixture.new_session(), fixture.new_session());
    fixture.add_reference(alice, "mail");
    let ready = fixture.put(alice, "mail");
    let delayed = fixture.put_with(alice, "mail", 0, 9, 60);
    let buried = fixture.put(alice, "mail");
    fixture.reserve_job(alice, buried);
    fixture.bury(alice, buried, 0);
    let reserved = fixture.put(alice, "mail");
    fixture.reserve_job(alice, reserved);
    fixture.put(alice, "fax");

    assert_eq!(fixture.delete(bob, reserved), CommandReply::NotFound);
    for job in [ready, delayed, buried] {
        assert_eq!(fixture.delete(bob, job), CommandReply::Deleted);
        assert_eq!(fixture.delete(bob, job), CommandReply::NotFound);
    }
    assert_eq!(fixture.delete(alice, reserved), CommandReply::Deleted);
    assert_eq!(fixture.tube("mail").deletes, 4);
    assert_eq!(fixture.tube("fax").deletes, 0);
    assert!(!fixture.machine.has_reservations(alice));
}
