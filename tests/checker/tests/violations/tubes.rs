//! Tests the checks on a whole tube: delivery order, timeouts, peeks, pauses and counters.

use trellis_checker::{
    Invariant::*,
    history::{Call, JobState, Reply},
};
use trellis_types::{Priority, Seconds};

use crate::fixture::*;

fn pause(delay: u32) -> Call {
    Call::PauseTube {
        tube: tube("t"),
        delay: Seconds(delay),
    }
}

fn kick(bound: u32) -> Call {
    Call::Kick {
        tube: tube("t"),
        bound,
    }
}

#[test]
fn a_priority_inversion_is_detected() {
    let reserved_in_order = |first: (u64, &str), second: (u64, &str)| {
        let mut fixture = Fixture::new();
        fixture
            .op(1, 10, 20, put("a", 2, 0, 10), inserted(1))
            .op(1, 30, 40, put("b", 1, 0, 10), inserted(2))
            .op(2, 100, 110, reserve(0), reserved(first.0, first.1))
            .op(2, 120, 130, reserve(0), reserved(second.0, second.1));
        fixture
    };
    reserved_in_order((1, "a"), (2, "b")).assert_violates(I8);
    reserved_in_order((2, "b"), (1, "a")).assert_passes();
}

#[test]
fn delivery_out_of_id_order_is_detected() {
    let mut fixture = Fixture::new();
    fixture
        .op(1, 10, 20, put("a", 1, 0, 10), inserted(1))
        .op(1, 30, 40, put("b", 1, 0, 10), inserted(2))
        .op(2, 100, 110, reserve(0), reserved(2, "b"))
        .assert_violates(I8);
}

#[test]
fn a_priority_inversion_among_delayed_jobs_is_detected() {
    // Only the linearizability search detects this, because no reply shows when either job became
    // ready.
    let reserved_in_order = |first: (u64, &str), second: (u64, &str)| {
        let mut fixture = Fixture::new();
        fixture
            .op(1, 10, 20, put("a", 2, 1, 10), inserted(1))
            .op(1, 30, 40, put("b", 1, 1, 10), inserted(2))
            .op(2, 2_000, 2_010, reserve(0), reserved(first.0, first.1))
            .op(2, 2_020, 2_030, reserve(0), reserved(second.0, second.1));
        fixture
    };
    reserved_in_order((1, "a"), (2, "b")).assert_violates(I8);
    reserved_in_order((2, "b"), (1, "a")).assert_passes();
}

#[test]
fn a_release_with_unknown_outcome_may_show_only_after_its_ttr() {
    let released = |at, priority| {
        let mut fixture = Fixture::new();
        fixture
            .op(1, 10, 20, put("a", 2, 0, 1), inserted(1))
            .op(1, 50, 60, reserve(0), reserved(1, "a"))
            .unknown_op(1, at, release(1, priority, 0))
            .op(2, 9_000, 9_010, put("b", 2, 0, 60), inserted(2))
            .op(2, 9_100, 9_110, reserve(0), reserved(2, "b"))
            .op(2, 9_200, 9_210, reserve(0), reserved(1, "a"));
        fixture
    };
    released(100, 3).assert_passes();
    released(100, 1).assert_violates(I8);
    // The release cannot take effect before it was sent.
    released(9_150, 3).assert_violates(I8);
}

#[test]
fn the_loss_of_a_released_jobs_priority_is_detected() {
    Fixture::new()
        .op(1, 10, 20, put("a", 2, 0, 1), inserted(1))
        .op(1, 50, 60, reserve(0), reserved(1, "a"))
        .op(1, 100, 110, release(1, 3, 0), Reply::Released)
        .op(2, 9_000, 9_010, put("b", 2, 0, 60), inserted(2))
        .op(2, 9_100, 9_110, reserve(0), reserved(1, "a"))
        .assert_violates(I8);
}

#[test]
fn a_bury_with_unknown_outcome_may_precede_or_follow_another() {
    let kicked = |first: (u64, &str), still_buried: u64| {
        let mut fixture = Fixture::new();
        fixture
            .op(1, 10, 20, put("a", 5, 0, 1), inserted(1))
            .op(2, 30, 40, put("b", 6, 0, 60), inserted(2))
            .op(1, 50, 60, reserve(0), reserved(1, "a"))
            .op(2, 70, 80, reserve(0), reserved(2, "b"))
            .unknown_op(1, 100, bury(1))
            .closed(1, 110)
            .op(2, 200, 210, bury(2), Reply::Buried)
            .op(2, 300, 310, kick(1), Reply::Kicked { count: 1 })
            .op(2, 1_400, 1_410, reserve(0), reserved(first.0, first.1));
        let buried = Call::PeekBuried { tube: tube("t") };
        let key = if still_buried == 1 { "a" } else { "b" };
        fixture.op(2, 1_500, 1_510, buried, found(still_buried, key));
        fixture
    };
    // If the unknown bury took effect first, job 1 was kicked.
    kicked((1, "a"), 2).assert_passes();
    // If it took effect after the other bury, job 2 was kicked.
    kicked((2, "b"), 1).assert_passes();
    kicked((2, "b"), 2).assert_violates(I17);
}

#[test]
fn a_blocked_reserve_may_get_the_first_kicked_job_instead_of_the_best() {
    let kicked = |is_blocked: bool| {
        let mut fixture = Fixture::new();
        fixture
            .op(1, 10, 20, put("a", 1, 0, 60), inserted(1))
            .op(1, 30, 40, put("b", 1, 0, 60), inserted(2))
            .op(1, 50, 60, reserve(0), reserved(1, "a"))
            .op(1, 70, 80, reserve(0), reserved(2, "b"))
            .op(
                1,
                90,
                100,
                Call::Bury {
                    job: trellis_types::JobId(1),
                    priority: Priority(9),
                },
                Reply::Buried,
            )
            .op(
                1,
                110,
                120,
                Call::Bury {
                    job: trellis_types::JobId(2),
                    priority: Priority(1),
                },
                Reply::Buried,
            )
            .op(3, 200, 210, kick(2), Reply::Kicked { count: 2 })
            .op(
                2,
                if is_blocked { 150 } else { 250 },
                300,
                reserve(5),
                reserved(1, "a"),
            );
        fixture
    };
    kicked(true).assert_passes();
    kicked(false).assert_violates(I8);
}

#[test]
fn an_empty_poll_despite_a_ready_job_is_detected() {
    let polled = |deleted: bool| {
        let mut fixture = Fixture::new();
        fixture.op(1, 10, 20, put("a", 1, 0, 10), inserted(1));
        if deleted {
            fixture.unknown_op(3, 30, delete(1));
        }
        fixture.op(2, 100, 110, reserve(0), Reply::TimedOut);
        fixture
    };
    polled(false).assert_violates(I17);
    polled(true).assert_passes();
}

#[test]
fn a_blocked_reserve_does_not_time_out_beside_a_ready_job() {
    let waited = |has_fault: bool| {
        let mut fixture = Fixture::new();
        if has_fault {
            fixture.fault(50, 400);
        }
        fixture.op(1, 10, 20, put("a", 1, 0, 10), inserted(1)).op(
            2,
            100,
            1_200,
            reserve(1),
            Reply::TimedOut,
        );
        fixture
    };
    waited(false).assert_violates(I17);
    waited(true).assert_violates(I17);
}

#[test]
fn a_peek_that_misses_the_first_job_is_detected() {
    let peeked = |reply| {
        let mut fixture = Fixture::new();
        fixture
            .op(1, 10, 20, put("a", 2, 0, 10), inserted(1))
            .op(1, 30, 40, put("b", 1, 0, 10), inserted(2))
            .op(2, 100, 110, Call::PeekReady { tube: tube("t") }, reply);
        fixture
    };
    peeked(found(1, "a")).assert_violates(I17);
    peeked(Reply::NotFound).assert_violates(I17);
    peeked(found(2, "b")).assert_passes();
}

#[test]
fn a_delivery_from_a_paused_tube_is_detected() {
    let reserved_at = |at: u64| {
        let mut fixture = Fixture::new();
        fixture
            .op(1, 10, 20, put("a", 1, 0, 10), inserted(1))
            .op(1, 30, 40, pause(2), Reply::Paused)
            .op(2, at - 10, at, reserve(0), reserved(1, "a"));
        fixture
    };
    reserved_at(1_000).assert_violates(I8);
    reserved_at(2_100).assert_passes();
}

#[test]
fn wrong_tube_counters_are_detected() {
    let counted = |ready, reserved_jobs| {
        let mut fixture = Fixture::new();
        fixture
            .op(1, 10, 20, put("a", 1, 0, 10), inserted(1))
            .op(1, 30, 40, put("b", 1, 0, 10), inserted(2))
            .op(2, 50, 60, reserve(0), reserved(1, "a"))
            .op(
                3,
                100,
                110,
                Call::StatsTube { tube: tube("t") },
                Reply::TubeStats(tube_stats(ready, reserved_jobs, 0, 0)),
            );
        fixture
    };
    counted(2, 1).assert_violates(I10);
    counted(2, 0).assert_violates(I10);
    counted(1, 1).assert_passes();
}

/// During a fault, a job may be reserved for a blocked client that never receives it. The
/// reservation is then revoked, and the job goes to another client.
#[test]
fn an_unseen_reservation_requires_a_fault() {
    let waiting = |has_fault: bool| {
        let mut fixture = Fixture::new();
        if has_fault {
            fixture.fault_of(7, &["n2"], 100, 1_500);
        }
        fixture
            .op(2, 50, 2_060, reserve(2), Reply::TimedOut)
            .op(1, 490, 500, put("a", 1, 0, 10), inserted(1))
            .op(
                3,
                600,
                610,
                Call::StatsTube { tube: tube("t") },
                Reply::TubeStats(tube_stats(0, 1, 0, 0)),
            )
            .op(3, 1_300, 1_310, reserve(0), reserved(1, "a"));
        fixture
    };
    waiting(true).assert_passes();
    waiting(false).assert_violates(I10);
}

/// Once an unseen reservation is revoked, `stats-job` no longer counts it (design 7.9).
#[test]
fn an_unseen_reservation_is_counted_only_while_it_lasts() {
    let reserved_once = || Reply::JobStats(stats(1, JobState::Reserved, 0, 9, 1));
    let mut fixture = Fixture::new();
    fixture
        .fault_of(7, &["n2"], 100, 1_500)
        .op(2, 50, 2_060, reserve(2), Reply::TimedOut)
        .op(1, 490, 500, put("a", 1, 0, 10), inserted(1))
        .op(3, 600, 610, stats_job(1), reserved_once())
        .op(3, 1_300, 1_310, reserve(0), reserved(1, "a"))
        .op(3, 1_320, 1_330, stats_job(1), reserved_once())
        .assert_passes();
}

/// The excerpt ends with the violation, before job 2 is put. The reserve that later gets that job
/// is then unexplained, which must not make it the culprit.
#[test]
fn a_finding_does_not_blame_a_job_that_is_put_after_the_violation() {
    let verdict = Fixture::new()
        .op(1, 90, 100, put("a", 1, 0, 10), inserted(1))
        .op(2, 150, 3_000, reserve(5), reserved(2, "b"))
        .op(3, 200, 210, reserve(0), Reply::TimedOut)
        .op(3, 300, 310, reserve(0), reserved(1, "a"))
        .op(1, 2_900, 2_910, put("b", 1, 0, 10), inserted(2))
        .verdict()
        .to_string();
    assert!(verdict.contains("job 1 [a] of tube t"), "{verdict}");
    assert!(!verdict.contains("job 2 [b] of tube t"), "{verdict}");
}

#[test]
fn final_counters_that_differ_from_the_jobs_are_detected() {
    let mut fixture = Fixture::new();
    fixture
        .op(1, 10, 20, put("a", 1, 0, 10), inserted(1))
        .final_state_with_counts(
            "n1",
            900,
            vec![stats(1, JobState::Ready, 0, 0, 0)],
            tube_stats(0, 0, 0, 1),
        )
        .assert_violates(I10);
    let mut fixture = Fixture::new();
    fixture
        .op(1, 10, 20, put("a", 1, 0, 10), inserted(1))
        .final_state("n1", 900, vec![stats(1, JobState::Ready, 0, 0, 0)])
        .total_jobs(2)
        .assert_violates(I10);
}

#[test]
fn a_delivery_from_an_unwatched_tube_is_detected() {
    let mut fixture = Fixture::new();
    let reserve_other = Call::Reserve {
        tubes: vec![tube("other")],
        timeout: None,
    };
    fixture
        .op(1, 10, 20, put("a", 1, 0, 10), inserted(1))
        .op(2, 30, 40, reserve_other, reserved(1, "a"))
        .assert_violates(I8);
}
