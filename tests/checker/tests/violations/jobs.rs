//! Tests the checks on a single job: loss, reappearance, double reservations, wrong timers, changes
//! by a former holder, stale reads and wrong counters.

use trellis_checker::{
    Invariant::*,
    history::{JobState, Reply},
};

use crate::fixture::*;

#[test]
fn a_lost_job_is_detected() {
    let put_only = || {
        let mut fixture = Fixture::new();
        fixture.op(1, 10, 20, put("a", 1, 0, 10), inserted(1));
        fixture
    };
    put_only()
        .final_state("n1", 900, vec![])
        .assert_violates(I1);
    put_only()
        .final_state("n1", 900, vec![stats(1, JobState::Ready, 0, 0, 0)])
        .assert_passes();
    // A delete with an unknown outcome may have removed the job.
    put_only()
        .unknown_op(2, 100, delete(1))
        .final_state("n1", 900, vec![])
        .assert_passes();
}

#[test]
fn a_job_lost_after_its_worker_disconnects_is_detected() {
    let mut fixture = Fixture::new();
    fixture
        .op(1, 10, 20, put("a", 1, 0, 10), inserted(1))
        .op(2, 30, 40, reserve(0), reserved(1, "a"))
        .closed(2, 50)
        .op(3, 100, 110, peek(1), Reply::NotFound)
        .final_state("n1", 900, vec![])
        .assert_violates(I1);
}

#[test]
fn a_put_with_unknown_outcome_may_or_may_not_take_effect() {
    let put_only = || {
        let mut fixture = Fixture::new();
        fixture.unknown_op(1, 10, put("a", 1, 0, 10));
        fixture
    };
    put_only().final_state("n1", 900, vec![]).assert_passes();
    put_only()
        .final_state("n1", 900, vec![stats(7, JobState::Ready, 0, 0, 0)])
        .assert_passes();
    put_only()
        .op(2, 500, 510, reserve(0), reserved(7, "a"))
        .op(2, 520, 530, delete(7), Reply::Deleted)
        .final_state("n1", 900, vec![])
        .assert_passes();
    // Once a client has seen the job, it must not be lost.
    put_only()
        .op(2, 500, 510, reserve(0), reserved(7, "a"))
        .op(2, 520, 530, release(7, 1, 0), Reply::Released)
        .final_state("n1", 900, vec![])
        .assert_violates(I1);
}

#[test]
fn a_refused_put_that_takes_effect_is_detected() {
    Fixture::new()
        .op(1, 10, 20, put("a", 1, 0, 10), Reply::Draining)
        .op(2, 500, 510, reserve(0), reserved(7, "a"))
        .assert_violates(I17);
}

#[test]
fn a_deleted_job_that_reappears_is_detected() {
    let deleted = || {
        let mut fixture = Fixture::new();
        fixture
            .op(1, 10, 20, put("a", 1, 0, 10), inserted(1))
            .op(2, 30, 40, reserve(0), reserved(1, "a"))
            .op(2, 50, 60, delete(1), Reply::Deleted);
        fixture
    };
    deleted().final_state("n1", 900, vec![]).assert_passes();
    deleted()
        .op(3, 100, 110, reserve(0), reserved(1, "a"))
        .assert_violates(I2);
    deleted()
        .final_state("n1", 900, vec![stats(1, JobState::Ready, 0, 0, 1)])
        .assert_violates(I2);
    // A peek that overlaps the delete may still find the job.
    let mut fixture = Fixture::new();
    fixture
        .op(1, 10, 20, put("a", 1, 0, 10), inserted(1))
        .op(2, 30, 60, delete(1), Reply::Deleted)
        .op(3, 40, 70, peek(1), found(1, "a"))
        .assert_passes();
}

#[test]
fn a_double_reservation_is_detected() {
    let mut fixture = Fixture::new();
    fixture
        .op(1, 10, 20, put("a", 1, 0, 10), inserted(1))
        .op(2, 30, 40, reserve(0), reserved(1, "a"))
        .op(3, 100, 110, reserve(0), reserved(1, "a"))
        .op(2, 200, 210, touch(1), Reply::Touched)
        .op(3, 300, 310, delete(1), Reply::Deleted)
        .assert_violates(I3);
    // This is a violation even if the first holder never refers to the job again.
    let mut fixture = Fixture::new();
    fixture
        .op(1, 10, 20, put("a", 1, 0, 10), inserted(1))
        .op(2, 30, 40, reserve(0), reserved(1, "a"))
        .op(3, 100, 110, reserve(0), reserved(1, "a"))
        .op(2, 200, 210, put("b", 1, 0, 10), inserted(2))
        .assert_violates(I3);
    // The job may be reserved again after its holder has released it or disconnected.
    let mut fixture = Fixture::new();
    fixture
        .op(1, 10, 20, put("a", 1, 0, 10), inserted(1))
        .op(2, 30, 40, reserve(0), reserved(1, "a"))
        .op(2, 50, 60, release(1, 1, 0), Reply::Released)
        .op(3, 55, 70, reserve(0), reserved(1, "a"))
        .closed(3, 100)
        .op(1, 90, 110, reserve(2), reserved(1, "a"))
        .assert_passes();
}

#[test]
fn a_reservation_that_ends_early_is_detected() {
    let reserved_again_at = |time: u64| {
        let mut fixture = Fixture::new();
        fixture
            .op(1, 10, 20, put("a", 1, 0, 2), inserted(1))
            .op(2, 30, 40, reserve(0), reserved(1, "a"))
            .op(3, time - 10, time, reserve(0), reserved(1, "a"))
            .op(2, 3_000, 3_010, touch(1), Reply::NotFound);
        fixture
    };
    reserved_again_at(1_400).assert_violates(I5);
    reserved_again_at(2_050).assert_passes();
    // The holder loses its reservation almost at once.
    let mut fixture = Fixture::new();
    fixture
        .op(1, 10, 20, put("a", 1, 0, 10), inserted(1))
        .op(2, 30, 40, reserve(0), reserved(1, "a"))
        .op(2, 100, 110, release(1, 1, 0), Reply::NotFound)
        .assert_violates(I5);
}

#[test]
fn a_touch_restarts_the_full_ttr() {
    let touched = |reserved_again_at: u64| {
        let mut fixture = Fixture::new();
        fixture
            .op(1, 10, 20, put("a", 1, 0, 2), inserted(1))
            .op(2, 30, 40, reserve(0), reserved(1, "a"))
            .op(2, 1_500, 1_510, touch(1), Reply::Touched)
            .op(
                3,
                reserved_again_at - 10,
                reserved_again_at,
                reserve(0),
                reserved(1, "a"),
            );
        fixture
    };
    touched(2_900).assert_violates(I5);
    touched(3_520).assert_passes();
}

#[test]
fn a_reservation_that_outlasts_its_ttr_is_detected() {
    let touched_at = |at: u64| {
        let mut fixture = Fixture::new();
        fixture
            .op(1, 10, 20, put("a", 1, 0, 2), inserted(1))
            .op(2, 30, 40, reserve(0), reserved(1, "a"))
            .op(2, at, at + 10, touch(1), Reply::Touched);
        fixture
    };
    touched_at(2_900).assert_violates(I5);
    touched_at(2_000).assert_passes();
}

#[test]
fn a_change_by_a_former_holder_is_detected() {
    let settled = |call, reply| {
        let mut fixture = Fixture::new();
        fixture
            .op(1, 10, 20, put("a", 1, 0, 1), inserted(1))
            .op(2, 30, 40, reserve(0), reserved(1, "a"))
            .op(3, 1_200, 1_300, reserve(0), reserved(1, "a"))
            .op(2, 1_400, 1_410, call, reply)
            .op(3, 1_500, 1_510, touch(1), Reply::NotFound);
        fixture
    };
    settled(release(1, 1, 0), Reply::Released).assert_violates(I4);
    settled(delete(1), Reply::Deleted).assert_violates(I4);
    settled(bury(1), Reply::Buried).assert_violates(I4);
    let mut fixture = Fixture::new();
    fixture
        .op(1, 10, 20, put("a", 1, 0, 1), inserted(1))
        .op(2, 30, 40, reserve(0), reserved(1, "a"))
        .op(3, 1_200, 1_300, reserve(0), reserved(1, "a"))
        .op(2, 1_400, 1_410, delete(1), Reply::NotFound)
        .op(3, 1_500, 1_510, delete(1), Reply::Deleted)
        .assert_passes();
}

#[test]
fn a_delay_that_ends_early_or_late_is_detected() {
    let reserved_at = |at: u64| {
        let mut fixture = Fixture::new();
        fixture.op(1, 10, 20, put("a", 1, 2, 10), inserted(1)).op(
            2,
            at - 10,
            at,
            reserve(0),
            reserved(1, "a"),
        );
        fixture
    };
    reserved_at(1_500).assert_violates(I9);
    reserved_at(2_020).assert_passes();
    let delayed_at = |at: u64| {
        let mut fixture = Fixture::new();
        let mut reported = stats(1, JobState::Delayed, at / 1_000, 0, 0);
        reported.delay = trellis_types::Seconds(2);
        fixture.op(1, 10, 20, put("a", 1, 2, 10), inserted(1)).op(
            2,
            at - 10,
            at,
            stats_job(1),
            Reply::JobStats(reported),
        );
        fixture
    };
    delayed_at(3_900).assert_violates(I9);
    delayed_at(2_100).assert_passes();
}

#[test]
fn a_stale_read_is_detected() {
    let mut fixture = Fixture::new();
    fixture
        .op(1, 10, 20, put("a", 1, 0, 10), inserted(1))
        .op(2, 100, 110, peek(1), Reply::NotFound)
        .op(2, 200, 210, reserve(0), reserved(1, "a"))
        .assert_violates(I17);
    let mut fixture = Fixture::new();
    let ready = Reply::JobStats(stats(1, JobState::Ready, 0, 0, 0));
    fixture
        .op(1, 10, 20, put("a", 1, 0, 10), inserted(1))
        .op(2, 100, 110, reserve(0), reserved(1, "a"))
        .op(3, 200, 210, stats_job(1), ready)
        .op(2, 300, 310, delete(1), Reply::Deleted)
        .assert_violates(I17);
    // While the put is in flight, a peek may miss the job and a later one may find it.
    let mut fixture = Fixture::new();
    fixture
        .op(1, 10, 40, put("a", 1, 0, 10), inserted(1))
        .op(2, 20, 30, peek(1), Reply::NotFound)
        .op(2, 35, 45, peek(1), found(1, "a"))
        .assert_passes();
    // A peek must not miss the job after an earlier peek has found it.
    let mut fixture = Fixture::new();
    fixture
        .op(1, 10, 60, put("a", 1, 0, 10), inserted(1))
        .op(2, 20, 30, peek(1), found(1, "a"))
        .op(3, 40, 50, peek(1), Reply::NotFound)
        .assert_violates(I17);
}

#[test]
fn only_a_fault_excuses_an_uncounted_timeout_behind_the_proxy() {
    // The holder stays connected, and another client reserves the job at `taken_at`.
    let counting = |timeouts: u32, holder: u64, fault_at: u64, taken_at: u64| {
        let mut fixture = Fixture::new();
        let mut counters = stats(1, JobState::Reserved, taken_at / 1_000, 9, 2);
        counters.timeouts = timeouts;
        fixture
            .proxied(4)
            .fault_of(1, &["n1"], fault_at, fault_at + 500)
            .op(1, 10, 20, put("a", 1, 0, 10), inserted(1))
            .op(holder, 100, 110, reserve(0), reserved(1, "a"))
            .op(3, taken_at, taken_at + 10, reserve(0), reserved(1, "a"))
            .op(
                3,
                taken_at + 20,
                taken_at + 30,
                stats_job(1),
                Reply::JobStats(counters),
            )
            .op(holder, 12_000, 12_010, release(1, 1, 0), Reply::NotFound)
            .op(holder, 12_100, 12_110, put("b", 1, 0, 10), inserted(2));
        fixture
    };
    counting(1, 4, 9_800, 10_500).assert_passes();
    counting(2, 4, 9_800, 10_500).assert_violates(I10);
    let history = |holder, fault_at, taken_at| counting(0, holder, fault_at, taken_at);
    history(4, 9_800, 10_500).assert_passes();
    history(4, 9_800, 11_900).assert_passes();
    // The fault is long before or after the TTR's end, or the holder does not use the proxy.
    history(4, 200, 10_500).assert_violates(I10);
    history(4, 11_000, 10_500).assert_violates(I10);
    history(2, 9_800, 10_500).assert_violates(I10);
    // The reservation must still last for its TTR.
    history(4, 7_800, 8_500).assert_violates(I5);
}

#[test]
fn a_wrong_job_counter_is_detected() {
    let counted = |reserves| {
        let mut fixture = Fixture::new();
        let reply = Reply::JobStats(stats(1, JobState::Reserved, 0, 9, reserves));
        fixture
            .op(1, 10, 20, put("a", 1, 0, 10), inserted(1))
            .op(2, 100, 110, reserve(0), reserved(1, "a"))
            .op(3, 200, 210, stats_job(1), reply);
        fixture
    };
    counted(2).assert_violates(I10);
    counted(1).assert_passes();
    // A reserve with an unknown outcome explains the extra count: it may have held the job until
    // its session ended.
    let mut fixture = Fixture::new();
    fixture
        .op(1, 10, 20, put("a", 1, 0, 10), inserted(1))
        .unknown_op(3, 30, reserve(0))
        .op(2, 100, 110, reserve(0), reserved(1, "a"))
        .op(
            1,
            200,
            210,
            stats_job(1),
            Reply::JobStats(stats(1, JobState::Reserved, 0, 9, 2)),
        )
        .assert_passes();
}

#[test]
fn a_fault_may_end_a_session_early() {
    let reserved_twice = |has_fault: bool| {
        let mut fixture = Fixture::new();
        if has_fault {
            fixture.fault(50, 4_000);
        }
        fixture
            .op(3, 10, 20, put("a", 1, 0, 60), inserted(1))
            .op(1, 30, 40, reserve(0), reserved(1, "a"))
            .op(3, 5_000, 5_010, reserve(0), reserved(1, "a"))
            .closed(1, 6_000);
        fixture
    };
    reserved_twice(true).assert_passes();
    reserved_twice(false).assert_violates(I3);
}
