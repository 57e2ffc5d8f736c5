//! Tests for well-known bugs of other systems. `cargo xtask seeded-bugs` applies each bug and
//! checks that its test fails.

use trellis_queue::{BatchStatus, Machine};
use trellis_types::JobId;

use crate::fixture::{Fixture, put};

/// Simulates a restart by rebuilding the machine from its rows.
fn restart(fixture: &mut Fixture) {
    let rows: Vec<_> = fixture.machine.rows().collect();
    fixture.machine = Machine::load(rows).expect("the rows are valid");
}

#[test]
fn a_duplicate_batch_is_detected_after_a_restart() {
    let mut fixture = Fixture::new();
    let alice = fixture.new_session();
    let commands = || vec![(alice, put("mail", 0, 0, 60, "letter"))];
    assert!(matches!(
        fixture.apply_batch_with_seq(alice.incarnation, 1, commands()),
        BatchStatus::Applied(_)
    ));
    restart(&mut fixture);
    assert_eq!(
        fixture.apply_batch_with_seq(alice.incarnation, 1, commands()),
        BatchStatus::Duplicate
    );
    assert_eq!(fixture.server().total_jobs, 1);
}

#[test]
fn job_ids_are_not_reused_after_a_restart() {
    let mut fixture = Fixture::new();
    let alice = fixture.new_session();
    for id in 1..=3 {
        assert_eq!(fixture.put(alice, "mail"), JobId(id));
    }
    fixture.delete(alice, JobId(3));
    restart(&mut fixture);
    assert_eq!(fixture.put(alice, "mail"), JobId(4));
}

#[test]
fn a_ttr_still_expires_after_a_restart() {
    let mut fixture = Fixture::new();
    let alice = fixture.new_session();
    fixture.at(1);
    let job = fixture.put_with(alice, "mail", 0, 0, 10);
    assert_eq!(fixture.try_reserve(alice, &["mail"]), Some(job));
    restart(&mut fixture);
    fixture.at(11).tick();
    assert_eq!(fixture.state(job), "reserved");
    fixture.at_ms(11_001).tick();
    assert_eq!(fixture.state(job), "ready");
}

#[test]
fn a_closed_session_receives_no_jobs() {
    let mut fixture = Fixture::new();
    let (alice, bob) = (fixture.new_session(), fixture.new_session());
    fixture.reserve_blocking(bob, &["mail"]);
    fixture.close(bob);
    let job = fixture.put(alice, "mail");
    assert_eq!(fixture.state(job), "ready");
    assert_eq!(fixture.try_reserve(alice, &["mail"]), Some(job));
}

#[test]
fn a_closed_session_releases_its_jobs_in_reservation_order() {
    let mut fixture = Fixture::new();
    let alice = fixture.new_session();
    // Use enough jobs that a random order is very unlikely to pass.
    let jobs: Vec<JobId> = (0..12).map(|_| fixture.put(alice, "mail")).collect();
    for job in &jobs {
        assert_eq!(fixture.try_reserve(alice, &["mail"]), Some(*job));
    }
    let waiters: Vec<_> = jobs.iter().map(|_| fixture.new_session()).collect();
    for waiter in &waiters {
        fixture.reserve_blocking(*waiter, &["mail"]);
    }
    fixture.close(alice);
    let received: Vec<_> = waiters
        .iter()
        .filter_map(|waiter| fixture.take_received_job(*waiter))
        .collect();
    assert_eq!(received, jobs);
}
