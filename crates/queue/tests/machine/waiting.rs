//! Tests of blocked reserves: how they receive jobs, time out and are cancelled.

use trellis_queue::{BatchStatus, Command, CommandReply, CommandStatus, Event};

use crate::fixture::{Fixture, incarnation, put};

/// Edge 58.
#[test]
fn a_reserve_times_out_exactly_after_its_timeout() {
    let mut fixture = Fixture::new();
    let alice = fixture.new_session();
    assert_eq!(fixture.poll(alice, &["mail"]), CommandReply::TimedOut);
    fixture.at_ms(300).reserve_blocking_for(alice, &["mail"], 1);
    fixture.at_ms(1_299).tick();
    assert_eq!(fixture.take_replies(alice), []);
    fixture.at_ms(1_300).tick();
    assert_eq!(fixture.take_replies(alice), [CommandReply::TimedOut]);
    assert_eq!(fixture.server().waiting, 0);
}

/// Edge 59: one entry creates and reserves the job. The put's reply precedes the waiter's.
#[test]
fn a_put_goes_straight_to_a_waiting_worker() {
    let mut fixture = Fixture::new();
    let (alice, bob) = (
        fixture.new_session(),
        fixture.new_session_on(incarnation(2, 1)),
    );
    fixture.reserve_blocking(bob, &["mail"]);
    let job = fixture.put(alice, "mail");
    let reserved = CommandReply::Reserved {
        job,
        attempt: 1,
        body_bytes: 4,
        trailer_bytes: 0,
    };
    assert_eq!(
        fixture.last_outcome.events,
        [
            Event::Batch {
                incarnation: alice.incarnation,
                seq: 1,
                status: BatchStatus::Applied(vec![CommandStatus::Reply(CommandReply::Inserted(
                    job
                ))]),
            },
            Event::DeferredReply {
                session: bob,
                reply: reserved
            },
        ]
    );
    let tube = fixture.tube("mail");
    assert_eq!((tube.ready, tube.reserved, tube.waiting), (0, 1, 0));
}

/// Edge 60.
#[test]
fn a_served_reserve_does_not_time_out_later() {
    let mut fixture = Fixture::new();
    let (alice, bob) = (fixture.new_session(), fixture.new_session());
    fixture.reserve_blocking_for(bob, &["mail"], 1);
    let job = fixture.put(alice, "mail");
    assert_eq!(fixture.take_received_job(bob), Some(job));
    fixture.at(30).tick();
    assert_eq!(fixture.take_replies(bob), []);
}

/// Edges 61, 119.
#[test]
fn a_served_waiter_leaves_all_its_wait_queues() {
    let mut fixture = Fixture::new();
    let (alice, bob) = (fixture.new_session(), fixture.new_session());
    for tube in ["a", "b", "c"] {
        fixture.add_reference(alice, tube);
    }
    fixture.reserve_blocking(bob, &["a", "b", "c"]);
    assert_eq!(
        ["a", "b", "c"].map(|tube| fixture.tube(tube).waiting),
        [1, 1, 1]
    );
    assert_eq!(fixture.server().waiting, 1);
    let first = fixture.put(alice, "b");
    assert_eq!(fixture.take_received_job(bob), Some(first));
    assert_eq!(
        ["a", "b", "c"].map(|tube| fixture.tube(tube).waiting),
        [0, 0, 0]
    );
    let second = fixture.put(alice, "a");
    assert_eq!(
        (fixture.take_received_job(bob), fixture.state(second)),
        (None, "ready")
    );
}

/// Unlike in beanstalkd (edges 62-64), waiters are served first come, first served, across all
/// nodes (docs/reference/compatibility.md).
#[test]
fn waiters_are_served_in_arrival_order() {
    let mut fixture = Fixture::new();
    let producer = fixture.new_session();
    let workers: Vec<_> = (0..6)
        .map(|i| fixture.new_session_on(incarnation(1 + i % 2, 1)))
        .collect();
    for worker in &workers {
        fixture.reserve_blocking(*worker, &["mail"]);
    }
    for worker in &workers {
        let job = fixture.put(producer, "mail");
        assert_eq!(fixture.take_received_job(*worker), Some(job));
    }
}

/// Edges 65, 66: a node submits `CancelReserve` when its client half-closes the connection.
#[test]
fn cancel_reserve_times_out_a_blocked_reserve_and_is_otherwise_ignored() {
    let mut fixture = Fixture::new();
    let (alice, bob) = (fixture.new_session(), fixture.new_session());
    fixture.reserve_blocking(alice, &["mail"]);
    assert_eq!(
        fixture.submit(alice, Command::CancelReserve),
        CommandStatus::NoReply
    );
    assert_eq!(fixture.take_replies(alice), [CommandReply::TimedOut]);
    assert_eq!(
        fixture.submit(alice, Command::CancelReserve),
        CommandStatus::NoReply
    );
    assert_eq!(
        fixture.take_replies(alice),
        [],
        "the session is no longer blocked"
    );
    let job = fixture.put(bob, "mail");
    assert_eq!(fixture.state(job), "ready");
}

/// After a stall, the waiter's TTR starts when it receives the job, not when the previous TTR
/// expired.
#[test]
fn a_stall_does_not_shorten_the_next_ttr() {
    let mut fixture = Fixture::new();
    let (alice, bob) = (fixture.new_session(), fixture.new_session());
    let job = fixture.put_with(alice, "mail", 0, 0, 10);
    fixture.try_reserve(alice, &["mail"]);
    fixture.reserve_blocking(bob, &["mail"]);
    fixture.at(3_600).tick();
    assert_eq!(fixture.take_received_job(bob), Some(job));
    assert_eq!(fixture.job(job).time_left_seconds, 10);
    assert_eq!(fixture.job(job).timeouts, 1);
}

/// Timers fire in time order, even if one entry fires all of them.
#[test]
fn a_reserve_that_timed_out_before_the_job_was_ready_gets_no_job() {
    let mut fixture = Fixture::new();
    let (alice, bob, carol) = (
        fixture.new_session(),
        fixture.new_session(),
        fixture.new_session(),
    );
    fixture.reserve_blocking_for(bob, &["mail"], 1);
    fixture.reserve_blocking_for(carol, &["mail"], 3);
    let job = fixture.put_with(alice, "mail", 0, 2, 60);
    fixture.at(10).tick();
    assert_eq!(fixture.take_replies(bob), [CommandReply::TimedOut]);
    assert_eq!(fixture.take_received_job(carol), Some(job));
}

/// A job that becomes ready in the same millisecond as the timeout is still delivered.
#[test]
fn on_a_tie_a_delay_ends_before_a_reserve_times_out() {
    let mut fixture = Fixture::new();
    let (alice, bob) = (fixture.new_session(), fixture.new_session());
    fixture.reserve_blocking_for(bob, &["mail"], 2);
    let job = fixture.put_with(alice, "mail", 0, 2, 60);
    fixture.at(2).tick();
    assert_eq!(fixture.take_received_job(bob), Some(job));
}

/// All three timers are due at 1,001 ms, and each makes one job deliverable.
#[test]
fn on_a_tie_timers_fire_in_the_order_delay_pause_ttr() {
    let mut fixture = Fixture::new();
    let (alice, bob, carol, dave) = (
        fixture.new_session(),
        fixture.new_session(),
        fixture.new_session(),
        fixture.new_session(),
    );
    let reserved = fixture.at_ms(0).put_with(alice, "held", 0, 0, 1);
    fixture.try_reserve(alice, &["held"]);
    let paused = fixture.at_ms(1).put(alice, "paused");
    fixture.pause(alice, "paused", 1);
    let delayed = fixture.put_with(alice, "delayed", 9, 1, 60);
    for worker in [bob, carol, dave] {
        fixture.reserve_blocking(worker, &["held", "paused", "delayed"]);
    }
    fixture.at_ms(1_001).tick();
    assert_eq!(
        [bob, carol, dave].map(|session| fixture.take_received_job(session)),
        [delayed, paused, reserved].map(Some)
    );
}

/// The waiter therefore still receives the job.
#[test]
fn on_a_tie_a_ttr_expires_before_a_reserve_times_out() {
    let mut fixture = Fixture::new();
    let (alice, bob) = (fixture.new_session(), fixture.new_session());
    let job = fixture.put_with(alice, "mail", 0, 0, 1);
    fixture.try_reserve(alice, &["mail"]);
    fixture.at_ms(1).reserve_blocking_for(bob, &["mail"], 1);
    fixture.at_ms(1_001).tick();
    assert_eq!(fixture.take_received_job(bob), Some(job));
}

/// Edge 69, for a blocked reserve: a job that becomes ready as the safety margin begins is
/// delivered.
#[test]
fn on_a_tie_a_delay_ends_before_deadline_soon() {
    let mut fixture = Fixture::new();
    let (alice, bob) = (fixture.new_session(), fixture.new_session());
    fixture.put_with(alice, "mail", 0, 0, 3);
    fixture.try_reserve(alice, &["mail"]);
    let job = fixture.put_with(bob, "mail", 0, 2, 60);
    fixture.reserve_blocking(alice, &["mail"]);
    fixture.at(2).tick();
    assert_eq!(fixture.take_received_job(alice), Some(job));
}

/// Edges 116, 117.
#[test]
fn a_disconnect_releases_jobs_in_reservation_order() {
    let mut fixture = Fixture::new();
    let (alice, bob) = (fixture.new_session(), fixture.new_session());
    let low_priority = fixture.put_with(alice, "mail", 9, 0, 60);
    let urgent = fixture.put_with(alice, "mail", 1, 0, 60);
    fixture.reserve_job(alice, low_priority);
    fixture.reserve_job(alice, urgent);
    fixture.at(1).touch(alice, low_priority);
    fixture.reserve_blocking(bob, &["mail"]);
    fixture.close(alice);
    assert_eq!(
        fixture.take_received_job(bob),
        Some(low_priority),
        "the waiter gets the first reserved job, not the most urgent"
    );
    let view = fixture.job(urgent);
    assert_eq!((view.state, view.releases, view.timeouts), ("ready", 0, 0));
}

/// Edge 118. The session's blocked reserve is removed before its jobs are released.
#[test]
fn a_closing_session_does_not_receive_its_own_released_jobs() {
    let mut fixture = Fixture::new();
    let alice = fixture.new_session();
    let job = fixture.put(alice, "mail");
    fixture.try_reserve(alice, &["mail"]);
    fixture.reserve_blocking(alice, &["mail"]);
    assert_eq!(fixture.server().waiting, 1);
    fixture.close(alice);
    assert_eq!(fixture.server().waiting, 0);
    assert_eq!(fixture.state(job), "ready");
    assert_eq!(
        (fixture.job(job).reserves, fixture.take_replies(alice)),
        (1, vec![])
    );
}

#[test]
fn a_duplicate_in_the_watch_list_counts_once() {
    let mut fixture = Fixture::new();
    let (alice, bob) = (fixture.new_session(), fixture.new_session());
    fixture.add_reference(alice, "mail");
    fixture.reserve_blocking(bob, &["mail", "mail"]);
    assert_eq!(fixture.tube("mail").waiting, 1);
    let job = fixture.put(alice, "mail");
    assert_eq!(fixture.take_received_job(bob), Some(job));
    assert_eq!(fixture.tube("mail").waiting, 0);
}

/// A client cannot have an empty watch list, but the state machine must still handle one.
#[test]
fn a_reserve_with_an_empty_watch_list_gets_no_job() {
    let mut fixture = Fixture::new();
    let (alice, bob) = (fixture.new_session(), fixture.new_session());
    assert_eq!(fixture.poll(bob, &[]), CommandReply::TimedOut);
    fixture.reserve_blocking_for(bob, &[], 1);
    fixture.apply_batch(vec![(alice, put("default", 0, 0, 1, ""))]);
    fixture.at(1).tick();
    assert_eq!(fixture.take_replies(bob), [CommandReply::TimedOut]);
}
