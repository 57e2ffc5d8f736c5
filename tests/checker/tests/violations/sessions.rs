//! Tests that a fault excuses only what it can cause: on its node, for the clients that it affects,
//! and while it lasts.

use trellis_checker::{
    Invariant::*,
    history::{Call, JobState, NodeEvent, Reply},
};
use trellis_types::JobId;

use crate::fixture::*;

const KILL: u32 = 1;
const FREEZE: u32 = 7;
const DRAIN: u32 = 8;
const ONE_WAY: u32 = 13;
const CLOCK_STEP: u32 = 23;
const TRANSFER: u32 = 67;
const REMOVAL: u32 = 68;

/// Returns a history in which connection 1, on n1, has reserved job 1 for a minute. The node lease
/// is 10 s.
fn worker_on_n1() -> Fixture {
    let mut fixture = Fixture::new();
    fixture.header().bounds.lease_ms = 10_000;
    fixture.op(3, 10, 20, put("a", 1, 0, 60), inserted(1)).op(
        1,
        30,
        40,
        reserve(0),
        reserved(1, "a"),
    );
    fixture
}

/// Like [`worker_on_n1`], and n1 is killed after 1 s.
fn killed_worker() -> Fixture {
    let mut fixture = worker_on_n1();
    fixture
        .fault_of(KILL, &["n1"], 1_000, 30_000)
        .node_event("n1", 1_000, NodeEvent::Killed);
    fixture
}

#[test]
fn a_takeover_needs_a_fault_that_can_suspend_the_holders_node() {
    let deleted_at = |fault, node, until, at: u64| {
        let mut fixture = worker_on_n1();
        fixture
            .fault_of(fault, &[node], 1_000, until)
            .op(2, at, at + 10, delete(1), Reply::Deleted)
            .op(1, 20_000, 20_010, delete(1), Reply::NotFound);
        fixture
    };
    deleted_at(FREEZE, "n1", 4_000, 2_600).assert_passes();
    deleted_at(FREEZE, "n3", 4_000, 2_600).assert_violates(I4);
    // The node has not been silent for long enough, or has recovered.
    deleted_at(FREEZE, "n1", 4_000, 1_500).assert_violates(I4);
    deleted_at(FREEZE, "n1", 1_800, 2_600).assert_violates(I4);
    deleted_at(FREEZE, "n1", 4_000, 7_500).assert_violates(I4);
    for fault in [CLOCK_STEP, TRANSFER, DRAIN, REMOVAL] {
        for node in ["n1", "n3"] {
            deleted_at(fault, node, 4_000, 2_600).assert_violates(I4);
        }
    }
}

#[test]
fn a_clock_step_does_not_let_two_workers_touch_a_job_in_turn() {
    let touched = |fault, node| {
        let mut fixture = worker_on_n1();
        fixture.fault_of(fault, &[node], 1_000, 4_000);
        for (connection, at) in [(2, 2_600), (1, 2_700), (2, 2_800)] {
            fixture.op(connection, at, at + 10, touch(1), Reply::Touched);
        }
        fixture
    };
    touched(CLOCK_STEP, "n3").assert_violates(I4);
    // The second worker's node is healthy, so the first cannot take the job back.
    touched(FREEZE, "n1").assert_violates(I4);
}

#[test]
fn the_fault_of_another_node_excuses_a_takeover_only_if_it_affects_all() {
    let taken = || {
        let mut fixture = worker_on_n1();
        fixture.op(2, 3_000, 3_010, delete(1), Reply::Deleted).op(
            1,
            20_000,
            20_010,
            delete(1),
            Reply::NotFound,
        );
        fixture
    };
    let with_bad_link = |leads| {
        let mut fixture = taken();
        fixture
            .fault_of(ONE_WAY, &["n3"], 1_000, 4_000)
            .role("n3", 1_500, leads);
        fixture
    };
    with_bad_link(true).assert_passes();
    with_bad_link(false).assert_violates(I4);
    taken()
        .fault_of(KILL, &["n2", "n3"], 1_000, 2_000)
        .assert_passes();
    taken()
        .fault_of(KILL, &["n2"], 500, 900)
        .fault_of(KILL, &["n3"], 1_000, 2_000)
        .assert_violates(I4);
}

#[test]
fn only_a_stall_of_the_holders_process_excuses_a_takeover_without_a_fault() {
    let stalled = |node, until| {
        let mut fixture = worker_on_n1();
        fixture
            .readiness(node, 1_000, true)
            .readiness(node, until, true)
            .op(2, 2_600, 2_610, delete(1), Reply::Deleted);
        fixture
    };
    stalled("n1", 3_000).assert_passes();
    stalled("n3", 3_000).assert_violates(I4);
    stalled("n1", 2_000).assert_violates(I4);
}

#[test]
fn the_reservation_of_a_failed_node_lasts_for_the_node_lease() {
    let redelivered_at = |at: u64| {
        let mut fixture = killed_worker();
        fixture
            .reconnected(1, 1_010, 4, 30_000)
            .op(2, at, at + 10, reserve(0), reserved(1, "a"));
        fixture
    };
    redelivered_at(1_050).assert_violates(I24);
    redelivered_at(10_000).assert_violates(I24);
    redelivered_at(11_000).assert_passes();
}

#[test]
fn a_planned_operation_does_not_shorten_a_reservation() {
    for fault in [DRAIN, REMOVAL] {
        let mut fixture = worker_on_n1();
        fixture
            .fault_of(fault, &["n1"], 1_000, 4_000)
            .op(2, 1_050, 1_060, reserve(0), reserved(1, "a"))
            .reconnected(1, 2_000, 4, 4_000)
            .assert_violates(I24);
    }
}

#[test]
fn the_node_lease_counts_from_the_end_of_a_long_drain() {
    let mut fixture = worker_on_n1();
    fixture
        .fault_of(DRAIN, &["n1"], 1_000, 30_000)
        .op(1, 20_000, 20_010, touch(1), Reply::Touched)
        .reconnected(1, 20_100, 4, 30_000)
        .op(2, 20_200, 20_210, reserve(0), reserved(1, "a"))
        .assert_violates(I24);
}

#[test]
fn an_orphan_shows_the_rest_of_the_node_lease() {
    let time_left = |seconds| {
        let mut fixture = killed_worker();
        let reply = Reply::JobStats(stats(1, JobState::Reserved, 3, seconds, 1));
        fixture.op(2, 3_100, 3_110, stats_job(1), reply);
        fixture
    };
    time_left(7).assert_passes();
    time_left(2).assert_violates(I24);
}

#[test]
fn the_reservation_of_a_session_that_has_ended_can_be_taken_over() {
    let reserve_job = Call::ReserveJob { job: JobId(1) };
    for call in [delete(1), touch(1), release(1, 1, 0), bury(1), reserve_job] {
        let refused = |mut fixture: Fixture, from, to| {
            fixture.op(2, from, to, call.clone(), Reply::NotFound);
            fixture
        };
        refused(killed_worker(), 1_010, 1_020).assert_violates(I24);
        let mut closed = worker_on_n1();
        closed.reconnected(1, 1_000, 4, 1_005);
        refused(closed, 1_010, 1_020).assert_violates(I24);
        let mut timed_out = refused(killed_worker(), 1_010, 6_020);
        timed_out
            .op(3, 1_100, 1_110, put("b", 1, 0, 60), inserted(2))
            .assert_violates(I24);
        // The holder was still alive, or a fault kept the taker's node from finding out in time.
        refused(killed_worker(), 990, 1_020).assert_passes();
        timed_out
            .fault_of(FREEZE, &["n2"], 1_100, 6_000)
            .assert_passes();
    }
}

#[test]
fn a_reserve_job_with_an_unknown_outcome_may_take_over() {
    killed_worker()
        .unknown_op(2, 1_010, Call::ReserveJob { job: JobId(1) })
        .op(3, 1_200, 1_210, reserve(0), reserved(1, "a"))
        .assert_passes();
}

#[test]
fn a_late_worker_on_its_first_connection_need_not_take_over() {
    let mut fixture = Fixture::new();
    fixture
        .op(3, 10, 20, put("a", 1, 0, 2), inserted(1))
        .op(2, 30, 40, reserve(0), reserved(1, "a"))
        .op(1, 2_100, 2_110, reserve(0), reserved(1, "a"))
        .node_event("n1", 2_200, NodeEvent::Killed)
        .op(2, 2_300, 2_310, delete(1), Reply::NotFound)
        .assert_passes();
    fixture
        .op(2, 2_400, 2_410, delete(1), Reply::NotFound)
        .assert_violates(I24);
}

#[test]
fn a_drain_excuses_a_timeout_only_for_its_own_workers_with_a_job() {
    let timed_out = |connection, node, timeout| {
        let mut fixture = worker_on_n1();
        fixture
            .op(3, 50, 60, put("b", 1, 0, 60), inserted(2))
            .fault_of(DRAIN, &[node], 1_000, 4_000)
            .op(connection, 1_100, 2_110, reserve(timeout), Reply::TimedOut);
        fixture
    };
    for timeout in [0, 1, 5] {
        timed_out(1, "n1", timeout).assert_passes();
        timed_out(1, "n3", timeout).assert_violates(I17);
        timed_out(2, "n2", timeout).assert_violates(I17);
        timed_out(2, "n1", timeout).assert_violates(I17);
    }
}

#[test]
fn an_unseen_reserve_hides_a_job_only_while_it_can_hold_it() {
    let polled_at = |at: u64| {
        let mut fixture = Fixture::new();
        fixture
            .op(1, 10, 20, put("a", 1, 0, 2), inserted(1))
            .unknown_op(3, 30, reserve(0))
            .op(2, at, at + 10, reserve(0), Reply::TimedOut);
        fixture
    };
    polled_at(1_000).assert_passes();
    polled_at(5_000).assert_violates(I17);
    // A new unseen reserve can hide one job, and does not revive the old one.
    let mut fixture = polled_at(5_000);
    fixture.unknown_op(3, 4_900, reserve(0)).assert_passes();
    fixture
        .op(1, 4_800, 4_810, put("b", 1, 0, 2), inserted(2))
        .assert_violates(I17);
}

#[test]
fn a_fault_of_one_node_does_not_end_a_pause() {
    let delivered = |nodes: &[&str]| {
        let mut fixture = Fixture::new();
        let delay = trellis_types::Seconds(9);
        fixture
            .op(
                2,
                30,
                40,
                Call::PauseTube {
                    tube: tube("t"),
                    delay,
                },
                Reply::Paused,
            )
            .fault_of(KILL, nodes, 100, 200)
            .op(2, 300, 310, put("a", 1, 0, 10), inserted(1))
            .op(2, 400, 410, reserve(0), reserved(1, "a"));
        fixture
    };
    delivered(&["n1"]).assert_violates(I8);
    delivered(&["n1", "n2", "n3"]).assert_passes();
}

#[test]
fn a_fault_of_all_nodes_does_not_end_the_pause_of_a_tube_with_jobs() {
    let pause = Call::PauseTube {
        tube: tube("t"),
        delay: trellis_types::Seconds(9),
    };
    Fixture::new()
        .op(2, 10, 20, put("a", 1, 0, 10), inserted(1))
        .op(2, 30, 40, pause, Reply::Paused)
        .fault_of(KILL, &["n1", "n2", "n3"], 100, 200)
        .op(2, 400, 410, reserve(0), reserved(1, "a"))
        .assert_violates(I8);
}

#[test]
fn the_verdict_shows_the_share_of_each_exemption() {
    let mut fixture = killed_worker();
    fixture
        .op(2, 1_010, 1_020, delete(1), Reply::Deleted)
        .unknown_op(3, 1_030, peek(1));
    let verdict = fixture.verdict().to_string();
    for share in [
        "25.00% takeover",
        "25.00% unknown outcome",
        "0.00% refused takeover",
    ] {
        assert!(verdict.contains(share), "{verdict}");
    }
}
