//! Tests I22 and I23: a healthy majority serves during a fault, and readiness names the slow node.

use std::ops::Range;

use trellis_checker::{
    Invariant::*,
    history::{NodeEvent, Progress, Reply},
    workload::schedule::SCHEDULE,
};

use crate::fixture::*;

const CRASH: u32 = 1;
const FREEZE: u32 = 6;
const DRAIN: u32 = 8;
const BRIDGE: u32 = 14;
const SLOW_DISK: u32 = 29;
const NARROW_LINK: u32 = 60;
const ALL_DISKS_SLOW: u32 = 64;

/// Returns a history of `size` nodes, in which `nodes` have a fault from 1 s to 21 s.
fn during(size: u32, fault: u32, nodes: &[&str]) -> Fixture {
    let mut fixture = Fixture::new();
    fixture.header().progress = Some(Progress {
        members: (1..=size).map(|node| format!("n{node}")).collect(),
        latency_ms: 100,
        recovery_ms: 0,
    });
    fixture.fault_of(fault, nodes, 1_000, 21_000);
    fixture
}

impl Fixture {
    /// Adds a write at n3 that takes from `from` to `to`.
    fn write(&mut self, from: u64, to: u64) -> &mut Self {
        self.op(3, from, to, delete(77), Reply::NotFound)
    }

    /// Adds a write at n3 every 200 ms.
    fn writes(&mut self, times: Range<u64>, latency: u64) -> &mut Self {
        for time in times.step_by(200) {
            self.write(time, time + latency);
        }
        self
    }
}

#[test]
fn a_healthy_majority_pauses_for_at_most_five_seconds() {
    let frozen = || during(3, FREEZE, &["n1"]);
    frozen().write(2_000, 6_900).assert_passes();
    frozen().write(2_000, 7_100).assert_violates(I22);
    // The pause counts from the start of the fault, and until its end.
    frozen().write(100, 5_900).assert_passes();
    frozen().write(100, 6_100).assert_violates(I22);
    frozen().write(16_100, 25_000).assert_passes();
    frozen().write(15_900, 25_000).assert_violates(I22);
}

#[test]
fn only_an_acknowledgement_at_a_healthy_node_ends_a_pause() {
    let served_at = |connection, reply| {
        let mut fixture = during(3, FREEZE, &["n1"]);
        fixture
            .unknown_op(3, 2_000, delete(77))
            .op(connection, 4_000, 4_010, delete(78), reply);
        fixture
    };
    served_at(2, Reply::NotFound).assert_passes();
    served_at(1, Reply::NotFound).assert_violates(I22);
    served_at(2, Reply::InternalError).assert_violates(I22);
}

#[test]
fn a_pause_counts_anew_when_the_faults_change() {
    let changed_at = |time| {
        let mut fixture = during(5, FREEZE, &["n1"]);
        fixture
            .fault_of(FREEZE, &["n2"], time, 21_000)
            .write(2_000, 10_000);
        fixture
    };
    changed_at(6_000).assert_passes();
    changed_at(4_000).assert_violates(I22);
}

#[test]
fn progress_is_required_only_of_a_connected_majority() {
    let stalled = |size, faults: &[(u32, &[&str])]| {
        let mut fixture = during(size, faults[0].0, faults[0].1);
        for (fault, nodes) in &faults[1..] {
            fixture.fault_of(*fault, nodes, 1_000, 21_000);
        }
        fixture.write(2_000, 20_000);
        fixture
    };
    stalled(3, &[(FREEZE, &["n1", "n2"])]).assert_passes();
    stalled(5, &[(FREEZE, &["n1", "n2"])]).assert_violates(I22);
    stalled(3, &[(FREEZE, &["n1"]), (DRAIN, &["n2"])]).assert_violates(I22);
    stalled(3, &[(BRIDGE, &["n1", "n2"])]).assert_violates(I22);
    stalled(3, &[(BRIDGE, &["n1", "n2"]), (FREEZE, &["n2"])]).assert_passes();
}

#[test]
fn a_restarted_node_counts_once_it_is_ready() {
    let restarted = |is_ready| {
        let mut fixture = during(3, FREEZE, &["n1"]);
        fixture
            .node_event("n2", 500, NodeEvent::Killed)
            .node_event("n2", 1_500, NodeEvent::Started)
            .readiness("n2", 3_000, is_ready)
            .write(2_000, 20_000);
        fixture
    };
    restarted(false).assert_passes();
    restarted(true).assert_violates(I22);
}

#[test]
fn shared_slowness_allows_ten_seconds_for_an_election_and_slow_writes() {
    let elected_at = |time| {
        let mut fixture = during(3, ALL_DISKS_SLOW, &["n1", "n2", "n3"]);
        fixture
            .node_event("n1", 2_000, NodeEvent::Killed)
            .write(2_000, time)
            .writes(time..21_000, 800);
        fixture
    };
    elected_at(11_900).assert_passes();
    elected_at(12_100).assert_violates(I22);
}

#[test]
fn writes_are_fast_again_after_twelve_seconds() {
    let slow_until = |time| {
        let mut fixture = during(3, NARROW_LINK, &["n1"]);
        fixture.writes(1_000..time, 150).writes(time..21_000, 90);
        fixture
    };
    // Two of the 40 writes after 13 s may be slow.
    slow_until(13_400).assert_passes();
    slow_until(13_600).assert_violates(I22);
    let mut few = during(3, NARROW_LINK, &["n1"]);
    few.write(14_000, 17_000).assert_passes();
    few.write(17_000, 20_000).assert_violates(I22);
    let conditions = slow_until(13_400).verdict().coverage.conditions;
    assert_eq!(conditions["fault periods judged for pauses"], 1);
    assert_eq!(conditions["fault periods judged for latency"], 1);
    assert_eq!(conditions["fault periods judged for readiness"], 0);
}

#[test]
fn after_twelve_seconds_only_the_slow_node_is_unready() {
    let narrow = || during(3, NARROW_LINK, &["n1"]);
    narrow().readiness("n1", 12_900, true).assert_passes();
    narrow().readiness("n1", 13_100, false).assert_passes();
    narrow().readiness("n1", 13_100, true).assert_violates(I23);
    narrow().readiness("n2", 13_100, true).assert_passes();
    narrow().readiness("n2", 13_100, false).assert_violates(I23);
    let mut slow_disk = during(3, SLOW_DISK, &["n1"]);
    slow_disk.readiness("n1", 13_100, true).assert_passes();
}

/// Returns a schedule in which n2 has a narrow link until 1 s, and n1 from then until 21 s.
fn after_a_moving_fault() -> Fixture {
    let mut fixture = during(3, NARROW_LINK, &["n1"]);
    fixture
        .fault_of(SCHEDULE, &[], 100, 40_000)
        .fault_of(NARROW_LINK, &["n2"], 200, 1_000);
    fixture
}

#[test]
fn in_a_schedule_neither_an_unready_node_nor_a_lack_of_writes_excuses_a_pause() {
    let served = |times| {
        let mut fixture = after_a_moving_fault();
        fixture.readiness("n2", 2_000, false).writes(times, 10);
        fixture
    };
    served(5_900..40_000).assert_passes();
    served(6_100..40_000).assert_violates(I22);
    served(1_000..34_000).assert_violates(I22);
    let availability = served(5_900..40_000).verdict().coverage.availability;
    assert_eq!(
        (availability.judged_ms, availability.longest_pause_ms),
        (39_000, 4_910)
    );
}

#[test]
fn in_a_schedule_only_a_node_that_has_just_recovered_may_be_unready() {
    let unready = |node, time| {
        let mut fixture = after_a_moving_fault();
        fixture
            .writes(1_000..40_000, 10)
            .readiness(node, time, false);
        fixture
    };
    unready("n2", 15_000).assert_passes();
    unready("n3", 15_000).assert_violates(I23);
    unready("n2", 34_000).assert_violates(I23);
}

#[test]
fn a_time_without_a_majority_excuses_slow_writes_for_twenty_seconds_but_no_pause() {
    let served = |from, slow_until| {
        let mut fixture = during(3, NARROW_LINK, &["n1"]);
        fixture
            .fault_of(SCHEDULE, &[], 100, 60_000)
            .fault_of(SLOW_DISK, &["n2"], 19_000, 60_000)
            .writes(1_000..19_000, 10)
            .writes(from..slow_until, 150)
            .writes(slow_until..60_000, 10);
        fixture
    };
    served(21_000, 41_000).assert_passes();
    served(21_000, 44_000).assert_violates(I22);
    served(27_000, 41_000).assert_violates(I22);
}

#[test]
fn crashes_of_a_majority_excuse_no_slow_writes() {
    let mut fixture = during(3, CRASH, &["n1"]);
    fixture
        .fault_of(SCHEDULE, &[], 100, 60_000)
        .fault_of(CRASH, &["n2"], 19_000, 60_000)
        .writes(1_000..19_000, 10)
        .writes(21_000..41_000, 150)
        .writes(41_000..60_000, 10)
        .assert_violates(I22);
}
