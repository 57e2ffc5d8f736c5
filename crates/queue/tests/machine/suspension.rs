//! Tests of blocked reserves on a suspended node.

use trellis_queue::{CommandReply, CommandStatus, LeaderCommand};

use crate::fixture::{Fixture, incarnation, reserve};

/// Jobs assigned to the waiters of a dead node would be stuck there.
#[test]
fn the_waiters_of_a_suspended_node_are_skipped() {
    let mut fixture = Fixture::new();
    let (alice, bob, carol) = (
        fixture.new_session(),
        fixture.new_session_on(incarnation(2, 1)),
        fixture.new_session_on(incarnation(1, 1)),
    );
    fixture.reserve_blocking(bob, &["mail"]);
    fixture.reserve_blocking(carol, &["mail"]);
    fixture.apply_leader_command(LeaderCommand::SuspendIncarnation(incarnation(2, 1)));
    let first = fixture.put(alice, "mail");
    assert_eq!(
        (
            fixture.take_received_job(bob),
            fixture.take_received_job(carol)
        ),
        (None, Some(first))
    );
    let second = fixture.put(alice, "mail");
    assert_eq!(fixture.state(second), "ready");
    fixture.apply_leader_command(LeaderCommand::ResumeIncarnation(incarnation(2, 1)));
    assert_eq!(
        fixture.take_received_job(bob),
        Some(second),
        "the resume dispatches the job in the same entry"
    );
}

#[test]
fn a_resumed_waiter_keeps_its_position() {
    let mut fixture = Fixture::new();
    let (alice, bob, carol) = (
        fixture.new_session(),
        fixture.new_session_on(incarnation(2, 1)),
        fixture.new_session_on(incarnation(1, 1)),
    );
    fixture.reserve_blocking(bob, &["mail"]);
    fixture.reserve_blocking(carol, &["mail"]);
    fixture.apply_leader_command(LeaderCommand::SuspendIncarnation(incarnation(2, 1)));
    fixture.apply_leader_command(LeaderCommand::ResumeIncarnation(incarnation(2, 1)));
    let job = fixture.put(alice, "mail");
    assert_eq!(fixture.take_received_job(bob), Some(job));
}

/// The most urgent job is assigned first, to the first waiter of its tube.
#[test]
fn a_resume_dispatches_the_best_jobs_across_watched_tubes() {
    let mut fixture = Fixture::new();
    let alice = fixture.new_session();
    let remote = incarnation(2, 1);
    let (bob, carol) = (
        fixture.new_session_on(remote),
        fixture.new_session_on(remote),
    );
    fixture.reserve_blocking(bob, &["a", "b"]);
    fixture.reserve_blocking(carol, &["b", "c"]);
    fixture.apply_leader_command(LeaderCommand::SuspendIncarnation(remote));
    let low_priority = fixture.put_with(alice, "a", 9, 0, 60);
    let best = fixture.put_with(alice, "b", 0, 0, 60);
    let second_best = fixture.put_with(alice, "c", 5, 0, 60);
    let unwatched = fixture.put(alice, "nobody-waits-here");
    fixture.apply_leader_command(LeaderCommand::ResumeIncarnation(remote));
    assert_eq!(
        (
            fixture.take_received_job(bob),
            fixture.take_received_job(carol)
        ),
        (Some(best), Some(second_best))
    );
    assert_eq!(
        (fixture.state(low_priority), fixture.state(unwatched)),
        ("ready", "ready")
    );
}

#[test]
fn a_resume_serves_all_waiters_of_a_tube() {
    let mut fixture = Fixture::new();
    let alice = fixture.new_session();
    let remote = incarnation(2, 1);
    let (bob, carol) = (
        fixture.new_session_on(remote),
        fixture.new_session_on(remote),
    );
    fixture.reserve_blocking(bob, &["mail"]);
    fixture.reserve_blocking(carol, &["mail"]);
    fixture.apply_leader_command(LeaderCommand::SuspendIncarnation(remote));
    let jobs = [0; 3].map(|_| fixture.put(alice, "mail"));
    fixture.apply_leader_command(LeaderCommand::ResumeIncarnation(remote));
    assert_eq!(
        [bob, carol].map(|session| fixture.take_received_job(session)),
        [jobs[0], jobs[1]].map(Some)
    );
    assert_eq!(fixture.state(jobs[2]), "ready");
}

/// Any other reserve of a suspended node blocks, even though a job is ready.
#[test]
fn on_a_suspended_node_only_a_zero_timeout_reserve_gets_a_job() {
    let mut fixture = Fixture::new();
    let alice = fixture.new_session();
    let remote = incarnation(2, 1);
    let (bob, carol) = (
        fixture.new_session_on(remote),
        fixture.new_session_on(remote),
    );
    fixture.apply_leader_command(LeaderCommand::SuspendIncarnation(remote));
    let first = fixture.put(alice, "mail");
    let second = fixture.put(alice, "mail");
    fixture.reserve_blocking(bob, &["mail"]);
    assert_eq!(fixture.try_reserve(carol, &["mail"]), Some(first));
    assert_eq!(fixture.state(second), "ready");
    fixture.apply_leader_command(LeaderCommand::ResumeIncarnation(remote));
    assert_eq!(fixture.take_received_job(bob), Some(second));
}

/// A job is ready, but a suspended node cannot take it, so the reserve gets `DEADLINE_SOON` instead
/// of blocking.
#[test]
fn a_suspended_holder_in_the_safety_margin_gets_deadline_soon_at_once() {
    let mut fixture = Fixture::new();
    let alice = fixture.new_session();
    let bob = fixture.new_session_on(incarnation(2, 1));
    fixture.put_with(bob, "mail", 0, 0, 1);
    fixture.try_reserve(bob, &["mail"]);
    fixture.put(alice, "mail");
    fixture.apply_leader_command(LeaderCommand::SuspendIncarnation(incarnation(2, 1)));
    assert_eq!(
        fixture.submit(bob, reserve(&["mail"])),
        CommandStatus::Reply(CommandReply::DeadlineSoon)
    );
}

/// A suspension does not stop the waiters' timers.
#[test]
fn a_suspended_waiter_still_gets_timed_out_and_deadline_soon() {
    let mut fixture = Fixture::new();
    let remote = incarnation(2, 1);
    let (bob, carol) = (
        fixture.new_session_on(remote),
        fixture.new_session_on(remote),
    );
    fixture.put_with(bob, "mail", 0, 0, 3);
    fixture.try_reserve(bob, &["mail"]);
    fixture.reserve_blocking(bob, &["mail"]);
    fixture.reserve_blocking_for(carol, &["mail"], 1);
    fixture.apply_leader_command(LeaderCommand::SuspendIncarnation(remote));
    fixture.at(2).tick();
    assert_eq!(fixture.take_replies(carol), [CommandReply::TimedOut]);
    assert_eq!(fixture.take_replies(bob), [CommandReply::DeadlineSoon]);
}

/// `TIMED_OUT` would wrongly tell the client that no job is ready (ADR 0004).
#[test]
fn a_skipped_waiter_does_not_time_out_while_a_job_is_ready() {
    let mut fixture = Fixture::new();
    let alice = fixture.new_session();
    let remote = incarnation(2, 1);
    let (bob, carol) = (
        fixture.new_session_on(remote),
        fixture.new_session_on(remote),
    );
    fixture.reserve_blocking_for(bob, &["mail"], 1);
    fixture.reserve_blocking_for(carol, &["mail"], 1);
    fixture.apply_leader_command(LeaderCommand::SuspendIncarnation(remote));
    let job = fixture.put(alice, "mail");
    fixture.at(2).tick();
    fixture.at(3).tick();
    assert_eq!(
        (fixture.take_replies(bob), fixture.take_replies(carol)),
        (vec![], vec![])
    );
    fixture.apply_leader_command(LeaderCommand::ResumeIncarnation(remote));
    assert_eq!(fixture.take_received_job(bob), Some(job));
    // No job is left for the second waiter, so its `TIMED_OUT` is now true.
    fixture.at(4).tick();
    assert_eq!(fixture.take_replies(carol), [CommandReply::TimedOut]);
}

/// A client of another node reserves the job in the meantime.
#[test]
fn a_skipped_waiter_times_out_once_no_job_is_ready() {
    let mut fixture = Fixture::new();
    let alice = fixture.new_session();
    let remote = incarnation(2, 1);
    let bob = fixture.new_session_on(remote);
    fixture.reserve_blocking_for(bob, &["mail"], 1);
    fixture.apply_leader_command(LeaderCommand::SuspendIncarnation(remote));
    let job = fixture.put(alice, "mail");
    fixture.at(2).tick();
    assert_eq!(fixture.try_reserve(alice, &["mail"]), Some(job));
    fixture.at(3).tick();
    assert_eq!(fixture.take_replies(bob), [CommandReply::TimedOut]);
}
