//! Tests that an outage does not use up a worker's time (ADR 0021).

use trellis_queue::{CommandReply, FEATURE_LEVEL, LeaderCommand};
use trellis_types::{JobId, SessionId, Timestamp};

use crate::fixture::{Fixture, put};

/// Returns a job that a worker has reserved at time 0.
fn reserved_for(ttr: u32, level: u32) -> (Fixture, SessionId, JobId) {
    let mut fixture = Fixture::at_level(level);
    let worker = fixture.new_session();
    fixture.request(worker, put("mail", 0, 0, ttr, "long"));
    let job = fixture.try_reserve(worker, &["mail"]).unwrap();
    (fixture, worker, job)
}

fn end_outage(fixture: &mut Fixture, at: u64) {
    fixture
        .at(at)
        .apply_leader_command(LeaderCommand::EndOutage);
}

#[track_caller]
fn assert_reserved_until(fixture: &mut Fixture, job: JobId, end: u64) {
    assert_eq!(fixture.at(end).tick().state(job), "reserved");
    assert_eq!(fixture.at(end + 1).tick().state(job), "ready");
}

#[test]
fn a_ttr_that_ends_during_an_outage_starts_again_for_at_most_a_minute() {
    for (ttr, end) in [(12, 1_012), (600, 1_060)] {
        let (mut fixture, _, job) = reserved_for(ttr, FEATURE_LEVEL);
        end_outage(&mut fixture, 1_000);
        assert_eq!(fixture.job(job).timeouts, 0);
        assert_reserved_until(&mut fixture, job, end);
    }
}

#[test]
fn a_ttr_that_outlasts_the_outage_is_unchanged() {
    let (mut fixture, _, job) = reserved_for(100, FEATURE_LEVEL);
    end_outage(&mut fixture, 90);
    assert_reserved_until(&mut fixture, job, 100);
}

#[test]
fn only_a_heartbeat_earns_another_period() {
    for (touches, expected) in [(false, "ready"), (true, "reserved")] {
        let (mut fixture, worker, job) = reserved_for(12, FEATURE_LEVEL);
        end_outage(&mut fixture, 30);
        if touches {
            assert_eq!(fixture.touch(worker, job), CommandReply::Touched);
        }
        end_outage(&mut fixture, 60);
        assert_eq!(fixture.state(job), expected);
    }
}

#[test]
fn an_orphan_gets_the_period_only_if_it_is_kept_for_its_ttr() {
    for (until, expected) in [(10_000, "ready"), (3_600_000, "reserved")] {
        let (mut fixture, worker, job) = reserved_for(12, FEATURE_LEVEL);
        fixture.apply_leader_command(LeaderCommand::OrphanReservations {
            incarnation: worker.incarnation,
            until: Timestamp(until),
            unconfirmed: None,
        });
        end_outage(&mut fixture, 30);
        assert_eq!(fixture.state(job), expected);
    }
}

#[test]
fn below_level_9_an_outage_extends_nothing() {
    let (mut fixture, _, job) = reserved_for(12, 8);
    end_outage(&mut fixture, 30);
    assert_eq!(fixture.state(job), "ready");
}
