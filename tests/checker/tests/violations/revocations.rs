//! Tests that a revoked `reserve-job` excuses only what it can cause: its own job may be reserved
//! for no client while the command lasts, and is then ready.

use trellis_checker::{
    Invariant::*,
    history::{Call, JobState, JobStats, Reply},
};
use trellis_types::JobId;

use crate::fixture::*;

// The numbers of faults in the fault report.
const FREEZE: u32 = 7;
const SIGTERM: u32 = 8;

const RESERVE_JOB: Call = Call::ReserveJob { job: JobId(1) };

/// Job 1 is put with `delay`. A `reserve-job` for it on n2 lasts from 600 ms to 4 s, while the node
/// `frozen` has a fault.
fn slow_reserve_job(frozen: &str, delay: u32, reply: Reply) -> Fixture {
    let mut fixture = Fixture::new();
    fixture
        .fault_of(FREEZE, &[frozen], 610, 3_900)
        .op(1, 90, 100, put("a", 1, delay, 10), inserted(1))
        .op(2, 600, 4_000, RESERVE_JOB, reply);
    fixture
}

/// The `reserve-job` is refused, because a worker on n3 has reserved the job meanwhile.
fn overtaken(frozen: &str, delay: u32) -> Fixture {
    let mut fixture = slow_reserve_job(frozen, delay, Reply::NotFound);
    fixture.op(3, 2_500, 2_510, reserve(0), reserved(1, "a"));
    fixture
}

#[test]
fn the_job_is_hidden_only_if_the_node_of_the_command_fails() {
    let hidden = |frozen| {
        let mut fixture = overtaken(frozen, 0);
        fixture.op(3, 1_000, 1_010, reserve(0), Reply::TimedOut);
        fixture
    };
    hidden("n2").assert_passes();
    hidden("n1").assert_violates(I17);
}

#[test]
fn the_second_attempt_may_get_the_job() {
    let reappears = |frozen| {
        let mut fixture = slow_reserve_job(frozen, 0, reserved(1, "a"));
        let peek_ready = Call::PeekReady { tube: tube("t") };
        fixture.op(3, 1_000, 1_010, reserve(0), Reply::TimedOut).op(
            3,
            2_500,
            2_510,
            peek_ready,
            found(1, "a"),
        );
        fixture
    };
    reappears("n2").assert_passes();
    assert!(!reappears("n1").verdict().passed());
}

#[test]
fn a_delayed_or_buried_job_becomes_ready() {
    overtaken("n2", 60).assert_passes();
    overtaken("n1", 60).assert_violates(I9);
    let buried = |frozen| {
        let mut fixture = overtaken(frozen, 0);
        fixture.op(3, 200, 210, reserve(0), reserved(1, "a")).op(
            3,
            300,
            310,
            bury(1),
            Reply::Buried,
        );
        fixture
    };
    buried("n2").assert_passes();
    assert!(!buried("n1").verdict().passed());
}

#[test]
fn behind_the_proxy_a_drain_revokes_nothing() {
    let delivered_early = |fault| {
        let mut fixture = Fixture::new();
        fixture
            .proxied(2)
            .fault_of(fault, &["n1"], 610, 3_900)
            .op(3, 90, 100, put("a", 1, 60, 10), inserted(1))
            .op(2, 600, 4_000, RESERVE_JOB, Reply::NotFound)
            .op(3, 2_500, 2_510, reserve(0), reserved(1, "a"));
        fixture
    };
    delivered_early(FREEZE).assert_passes();
    delivered_early(SIGTERM).assert_violates(I9);
}

#[test]
fn no_other_job_is_hidden() {
    slow_reserve_job("n2", 0, Reply::NotFound)
        .op(3, 200, 210, reserve(0), reserved(1, "a"))
        .op(1, 510, 520, put("b", 2, 0, 10), inserted(2))
        .op(3, 1_000, 1_010, reserve(0), Reply::TimedOut)
        .op(3, 1_100, 1_110, reserve(0), reserved(2, "b"))
        .assert_violates(I17);
}

#[test]
fn the_job_is_hidden_only_until_the_reply() {
    overtaken("n2", 0)
        .op(3, 2_600, 2_610, release(1, 1, 0), Reply::Released)
        .op(3, 4_100, 4_110, reserve(0), Reply::TimedOut)
        .op(3, 4_200, 4_210, reserve(0), reserved(1, "a"))
        .assert_violates(I17);
}

#[test]
fn the_first_attempt_does_not_follow_the_refusal() {
    let verdict = slow_reserve_job("n2", 0, Reply::NotFound)
        .op(3, 200, 210, reserve(0), reserved(1, "a"))
        .op(3, 2_500, 2_510, bury(1), Reply::Buried)
        .op(3, 4_200, 4_210, reserve(0), reserved(1, "a"))
        .verdict();
    assert!(!verdict.passed());
}

#[test]
fn revoked_attempts_do_not_explain_every_refusal_of_a_ready_job() {
    let refused = || {
        let mut fixture = slow_reserve_job("n2", 0, Reply::NotFound);
        fixture.op(3, 4_200, 4_210, reserve(0), reserved(1, "a"));
        fixture
    };
    refused().assert_violates(I17);
    refused()
        .fault_of(FREEZE, &["n1"], 610, 3_900)
        .op(1, 600, 4_000, RESERVE_JOB, Reply::NotFound)
        .assert_violates(I17);
}

#[test]
fn a_revocation_is_no_timeout() {
    let counted = |timeouts| {
        let mut fixture = overtaken("n2", 0);
        let stats = JobStats {
            timeouts,
            ..stats(1, JobState::Reserved, 4, 8, 1)
        };
        fixture.op(3, 4_100, 4_110, stats_job(1), Reply::JobStats(stats));
        fixture
    };
    counted(0).assert_passes();
    counted(1).assert_violates(I10);
}
