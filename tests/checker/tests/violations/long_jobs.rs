//! Tests that a long job stays with its worker, and that each exemption covers only its own case.

use trellis_checker::{
    Invariant::*,
    history::{BALANCER, Body, Call, NodeEvent, PROXY, Reply},
    workload::Profile,
};
use trellis_types::{Priority, Seconds};

use crate::fixture::*;

const KILL: u32 = 1;
const FREEZE: u32 = 6;
const CLIENTS_CUT: u32 = 16;
const SLOW_DISK: u32 = 29;
const DRAIN: u32 = 43;
const RESTORE: u32 = 47;

fn reserve_long() -> Call {
    Call::Reserve {
        tubes: Profile::long_job_tubes().to_vec(),
        timeout: Some(Seconds(0)),
    }
}

/// Returns a history in which job 1 is ready, with a TTR of 20 s. The node lease is 2 s.
fn long_job() -> Fixture {
    let [tube, _] = Profile::long_job_tubes();
    let put = Call::Put {
        tube,
        priority: Priority(1),
        delay: Seconds(0),
        ttr: Seconds(20),
        body: Body::generate("a", 20),
    };
    let mut fixture = Fixture::new();
    fixture.op(3, 10, 20, put, inserted(1));
    fixture
}

/// Returns a history in which connection 1, on n1, has reserved the job at 1 s.
fn worker_on_n1() -> Fixture {
    let mut fixture = long_job();
    fixture.op(1, 1_000, 1_010, reserve_long(), reserved(1, "a"));
    fixture
}

/// Returns a history in which a fault of n1 begins at `from`, and n2 delivers the job at `at`.
fn redelivered(fault: u32, from: u64, at: u64) -> Fixture {
    let mut fixture = worker_on_n1();
    fixture
        .fault_of(fault, &["n1"], from, 9_000)
        .reconnected(1, from + 10, 4, 9_000)
        .op(2, at, at + 10, reserve_long(), reserved(1, "a"));
    fixture
}

#[test]
fn a_long_job_outlasts_its_node_until_its_ttr_ends() {
    for fault in [KILL, DRAIN] {
        redelivered(fault, 3_000, 6_000).assert_violates(I27);
        redelivered(fault, 3_000, 20_000).assert_violates(I27);
        redelivered(fault, 3_000, 21_100).assert_passes();
    }
}

#[test]
fn only_a_failure_excuses_a_reservation_of_the_last_moment() {
    redelivered(KILL, 1_400, 6_000).assert_passes();
    redelivered(KILL, 1_700, 6_000).assert_violates(I27);
    redelivered(DRAIN, 1_400, 6_000).assert_violates(I27);
}

#[test]
fn a_broken_connection_or_a_restore_excuses_only_the_jobs_that_it_affects() {
    for fault in [CLIENTS_CUT, RESTORE] {
        redelivered(fault, 3_000, 6_000).assert_passes();
        redelivered(KILL, 3_000, 6_000)
            .fault_of(fault, &["n1"], 7_000, 8_000)
            .assert_violates(I27);
    }
    redelivered(KILL, 3_000, 6_000)
        .fault_of(CLIENTS_CUT, &["n3"], 3_000, 9_000)
        .assert_violates(I27);
}

#[test]
fn a_killed_node_excuses_no_job_behind_a_balancer_or_the_proxy() {
    let redelivered_behind = |entry, fault, from| {
        let mut fixture = long_job();
        fixture
            .opened(4, entry)
            .op(4, 3_000, 3_010, reserve_long(), reserved(1, "a"))
            .fault_of(fault, &["n1"], from, 12_000)
            .op(2, 9_000, 9_010, reserve_long(), reserved(1, "a"));
        if fault == KILL {
            fixture.node_event("n1", from, NodeEvent::Killed);
        }
        fixture
    };
    redelivered_behind(BALANCER, FREEZE, 5_000).assert_passes();
    redelivered_behind(BALANCER, KILL, 5_000).assert_violates(I27);
    redelivered_behind(PROXY, FREEZE, 5_000).assert_violates(I27);
    // The job was reserved on another node, while n1 was down.
    redelivered_behind(PROXY, KILL, 1_000).assert_violates(I27);
}

#[test]
fn a_worker_that_closes_its_connection_returns_its_job() {
    for (closed_at, is_excused) in [(5_000, true), (7_000, false)] {
        let mut fixture = worker_on_n1();
        fixture
            .fault_of(KILL, &["n1"], 3_000, 9_000)
            .closed(1, closed_at)
            .op(2, 6_000, 6_010, reserve_long(), reserved(1, "a"));
        assert_eq!(
            fixture.verdict().first_violated(),
            (!is_excused).then_some(I27)
        );
    }
}

#[test]
fn a_ttr_that_ends_during_an_outage_starts_again() {
    let redelivered_at = |at: u64| {
        let mut fixture = worker_on_n1();
        for node in ["n1", "n2"] {
            fixture.node_event(node, 15_000, NodeEvent::Killed);
            fixture.node_event(node, 25_000, NodeEvent::Started);
        }
        fixture
            .op(3, 15_000, 26_000, put("b", 1, 0, 60), inserted(2))
            .op(3, at, at + 10, reserve_long(), reserved(1, "a"));
        fixture
    };
    redelivered_at(26_100).assert_violates(I27);
    redelivered_at(46_100).assert_passes();
}

#[test]
fn only_an_outage_extends_a_reservation_and_only_once() {
    let still_reserved_at = |fault, at: u64| {
        let mut fixture = worker_on_n1();
        fixture
            .fault_of(fault, &["n2", "n3"], 15_000, 25_000)
            .op(3, 15_000, 26_000, put("b", 1, 0, 60), inserted(2))
            .op(1, at, at + 10, touch(1), Reply::Touched);
        fixture
    };
    still_reserved_at(KILL, 45_000).assert_passes();
    still_reserved_at(KILL, 50_000).assert_violates(I5);
    still_reserved_at(SLOW_DISK, 45_000).assert_violates(I5);
}
