//! Tests of blocked reserves on a node that applies entries late.

use trellis_queue::{CommandReply, Feature, LeaderCommand};
use trellis_types::{IncarnationId, SessionId};

use crate::fixture::{Fixture, incarnation, reserve};

fn lagging_node() -> IncarnationId {
    incarnation(2, 1)
}

/// Applies a lag, and checks that the leader can tell in advance whether that has an effect.
fn set_lag(fixture: &mut Fixture, lag_ms: u64) {
    let incarnation = lagging_node();
    fixture.tick();
    let machine = &fixture.machine;
    let (is_needed, waiting) = (
        machine.needs_lag(incarnation, lag_ms, machine.now()),
        machine.server().waiting,
    );
    fixture.apply_leader_command(LeaderCommand::SetLag {
        incarnation,
        lag_ms,
    });
    assert!(is_needed || fixture.server().waiting == waiting);
    assert!(
        !fixture
            .machine
            .needs_lag(incarnation, lag_ms, fixture.machine.now())
    );
}

/// Returns a session on a healthy node, and one that waits for `mail` on a lagging node.
fn lagging_waiter(fixture: &mut Fixture) -> (SessionId, SessionId) {
    let (healthy, waiter) = (
        fixture.new_session(),
        fixture.new_session_on(lagging_node()),
    );
    fixture.reserve_blocking_for(waiter, &["mail"], 5);
    set_lag(fixture, 2_000);
    (healthy, waiter)
}

#[test]
fn a_lagging_waiter_gets_only_the_jobs_that_nobody_else_takes() {
    let level = Feature::RecordedLag.level();
    for (level, delay_ms) in [(level - 1, 1_000), (level, 200)] {
        let mut fixture = Fixture::at_level(level);
        let (healthy, waiter) = lagging_waiter(&mut fixture);
        let other = fixture.new_session();
        fixture.reserve_blocking(other, &["mail"]);
        let first = fixture.put(healthy, "mail");
        assert_eq!(fixture.take_received_job(other), Some(first));

        let second = fixture.put(healthy, "mail");
        set_lag(fixture.at_ms(delay_ms - 1), 2_000);
        assert_eq!(
            fixture.state(second),
            "ready",
            "a worker may still poll for it"
        );
        set_lag(fixture.at_ms(delay_ms), 2_000);
        assert_eq!(fixture.take_received_job(waiter), Some(second));
    }
}

#[test]
fn the_workers_of_a_slightly_lagging_node_come_last_but_wait_for_no_offer() {
    let mut fixture = Fixture::new();
    let (healthy, waiter) = lagging_waiter(&mut fixture);
    set_lag(&mut fixture, 250);
    let other = fixture.new_session();
    fixture.reserve_blocking(other, &["mail"]);
    let jobs = [(); 3].map(|()| fixture.put(healthy, "mail"));
    assert_eq!(fixture.take_received_job(other), Some(jobs[0]));
    assert_eq!(fixture.take_received_job(waiter), Some(jobs[1]));
    let reply = fixture.request(waiter, reserve(&["mail"]));
    assert!(
        matches!(reply, CommandReply::Reserved { job, .. } if job == jobs[2]),
        "{reply:?}"
    );
}

#[test]
fn a_job_that_would_arrive_too_late_waits_until_the_node_has_caught_up() {
    let mut fixture = Fixture::new();
    let (healthy, waiter) = lagging_waiter(&mut fixture);
    let job = fixture.put_with(healthy, "mail", 0, 0, 3);
    set_lag(fixture.at(10), 2_000);
    assert_eq!(
        fixture.take_replies(waiter),
        [],
        "it has not timed out either"
    );
    set_lag(&mut fixture, 0);
    assert_eq!(fixture.take_received_job(waiter), Some(job));
}

#[test]
fn the_most_urgent_job_of_all_watched_tubes_is_offered_first() {
    let mut fixture = Fixture::new();
    let (healthy, waiter) = (
        fixture.new_session(),
        fixture.new_session_on(lagging_node()),
    );
    set_lag(&mut fixture, 2_000);
    fixture.put_with(healthy, "a", 9, 0, 60);
    let urgent = fixture.put_with(healthy, "b", 0, 0, 60);
    fixture.reserve_blocking(waiter, &["a", "b"]);
    set_lag(fixture.at(1), 2_000);
    assert_eq!(fixture.take_received_job(waiter), Some(urgent));
}

#[test]
fn a_lagging_node_answers_polls_and_its_workers_keep_their_jobs() {
    let mut fixture = Fixture::new();
    let (healthy, worker) = (
        fixture.new_session(),
        fixture.new_session_on(lagging_node()),
    );
    set_lag(&mut fixture, 2_000);
    let job = fixture.put(healthy, "mail");
    assert_eq!(fixture.try_reserve(worker, &["mail"]), Some(job));
    let claim = trellis_queue::Command::Claim(Box::new(trellis_queue::Command::Delete { job }));
    assert_ne!(fixture.request(healthy, claim), CommandReply::Deleted);
    assert_eq!(fixture.delete(worker, job), CommandReply::Deleted);
}

#[test]
fn an_earlier_level_ignores_a_lag() {
    let mut fixture = Fixture::at_level(Feature::LaggingNodes.level() - 1);
    let (healthy, waiter) = lagging_waiter(&mut fixture);
    let job = fixture.put(healthy, "mail");
    assert_eq!(fixture.take_received_job(waiter), Some(job));
}
