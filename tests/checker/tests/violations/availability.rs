//! I26: errors and late reserves need a fault, and a planned operation is none.

use trellis_checker::{
    Invariant::I26,
    history::{NodeEvent, Reply},
};

use crate::fixture::{Fixture, delete, reserve};

const SIGTERM: u32 = 8;
const ROLLING_RESTART: u32 = 43;
const CLIENT_CUT: u32 = 16;
const FREEZE: u32 = 6;
const POWER_CUT: u32 = 32;
const TRANSFER: u32 = 67;

/// Returns a history in which `n2` has a fault and then restarts, between 1 s and 4 s.
fn with_restart(fault: u32) -> Fixture {
    let mut fixture = Fixture::new();
    fixture
        .fault_of(fault, &["n2"], 1_000, 3_000)
        .node_event("n2", 2_900, NodeEvent::Killed)
        .node_event("n2", 4_000, NodeEvent::Started);
    fixture
}

fn fail_at(fixture: &mut Fixture, time: u64) -> &mut Fixture {
    fixture.op(1, time - 100, time, reserve(0), Reply::InternalError)
}

#[test]
fn an_error_needs_a_recent_fault() {
    fail_at(&mut Fixture::new(), 3_500).assert_violates(I26);
    fail_at(&mut with_restart(FREEZE), 3_500).assert_passes();
    fail_at(&mut with_restart(FREEZE), 500).assert_violates(I26);
    fail_at(&mut with_restart(FREEZE), 12_000).assert_violates(I26);
    let mut client_cut = Fixture::new();
    fail_at(
        client_cut.fault_of(CLIENT_CUT, &["n1"], 1_000, 4_000),
        3_500,
    )
    .assert_violates(I26);
}

#[test]
fn a_planned_operation_excuses_an_error_only_if_it_takes_the_majority() {
    fail_at(&mut with_restart(SIGTERM), 3_500).assert_violates(I26);
    let mut transfer = Fixture::new();
    fail_at(transfer.fault_of(TRANSFER, &["n2"], 1_000, 4_000), 3_500).assert_violates(I26);

    let mut rolling = with_restart(SIGTERM);
    rolling.fault_of(ROLLING_RESTART, &["n1", "n2", "n3"], 0, 9_000);
    fail_at(&mut rolling, 3_500).assert_violates(I26);

    let mut two_stops = with_restart(SIGTERM);
    fail_at(two_stops.fault_of(SIGTERM, &["n3"], 3_200, 5_000), 3_500).assert_passes();
}

#[test]
fn a_stalled_log_excuses_an_error_of_real_processes_unless_a_stop_is_under_way() {
    let stalled = |mut fixture: Fixture, suite: &str| {
        fixture.header().suite = suite.to_owned();
        fixture.op(1, 100, 5_100, delete(1), Reply::InternalError);
        fixture
    };
    stalled(Fixture::new(), "chaos").assert_passes();
    stalled(Fixture::new(), "sim").assert_violates(I26);
    stalled(with_restart(SIGTERM), "chaos").assert_violates(I26);
}

#[test]
fn a_reserve_ends_at_its_timeout_or_after_the_pause_that_a_stop_or_fault_explains() {
    let ended_at = |mut fixture: Fixture, time| {
        fixture.op(1, 500, time, reserve(1), Reply::TimedOut);
        fixture
    };
    ended_at(Fixture::new(), 1_900).assert_passes();
    ended_at(Fixture::new(), 2_100).assert_violates(I26);
    ended_at(with_restart(SIGTERM), 6_900).assert_passes();
    ended_at(with_restart(SIGTERM), 7_100).assert_violates(I26);
    ended_at(with_restart(FREEZE), 11_400).assert_passes();
    ended_at(with_restart(FREEZE), 11_600).assert_violates(I26);

    let mut unanswered = Fixture::new();
    unanswered
        .abandoned_op(1, 500, 9_000, reserve(1))
        .assert_violates(I26);
}

#[test]
fn only_a_power_cut_of_its_own_node_leaves_a_reserve_without_a_reply() {
    let with_fault = |fault, node, from| {
        let mut fixture = Fixture::new();
        fixture.header().suite = "sim".to_owned();
        fixture.fault_of(fault, &[node], from, from + 500);
        fixture
    };
    let unanswered = |mut fixture: Fixture, connection| {
        fixture.abandoned_op(connection, 500, 30_000, reserve(1));
        fixture
    };
    unanswered(with_fault(POWER_CUT, "n1", 1_000), 1).assert_passes();
    unanswered(with_fault(POWER_CUT, "n2", 1_000), 1).assert_violates(I26);
    unanswered(with_fault(FREEZE, "n1", 1_000), 1).assert_violates(I26);
    // The cut came before the connection, or after the reserve was due.
    unanswered(with_fault(POWER_CUT, "n1", 0), 1).assert_violates(I26);
    unanswered(with_fault(POWER_CUT, "n1", 20_000), 1).assert_violates(I26);

    let mut proxied = with_fault(POWER_CUT, "n1", 1_000);
    proxied.proxied(4);
    unanswered(proxied, 4).assert_violates(I26);

    let mut killed = with_fault(POWER_CUT, "n1", 1_000);
    killed.header().suite = "chaos".to_owned();
    unanswered(killed, 1).assert_violates(I26);

    with_fault(POWER_CUT, "n1", 1_000)
        .op(1, 500, 30_000, reserve(1), Reply::TimedOut)
        .assert_violates(I26);
}
