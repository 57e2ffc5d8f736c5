//! Tests the checks of a sharded cluster. Group 0 consists of n1 and owns the tube `t`. Group 1
//! consists of n2 and n3 and owns `u`. Both have owned the tube `moves`.

use trellis_checker::{
    Invariant::*,
    history::{Body, Call, GroupLayout, JobState, NodeEvent, Reply},
};
use trellis_types::{JobId, Priority, Seconds};

use crate::fixture::*;

/// The first job ID of group 1 (design 17.1).
const GROUP_1_FIRST_ID: u64 = (1 << 44) | 1;

// The numbers of faults in the fault report.
const FREEZE: u32 = 6;
const CLIENT_PARTITION: u32 = 16;

fn two_groups() -> Fixture {
    let group = |nodes: &[&str], name: &str| GroupLayout {
        nodes: nodes.iter().map(|node| (*node).to_owned()).collect(),
        others: Vec::new(),
        tubes: vec![tube(name), tube("moves")],
    };
    let mut fixture = Fixture::new();
    let header = fixture.header();
    header.groups = vec![group(&["n1"], "t"), group(&["n2", "n3"], "u")];
    fixture
}

fn put_in(name: &str, key: &str, priority: u32) -> Call {
    Call::Put {
        tube: tube(name),
        priority: Priority(priority),
        delay: Seconds(0),
        ttr: Seconds(10),
        body: Body::generate(key, 20),
    }
}

fn reserve_from(tubes: &[&str], timeout: u32) -> Call {
    Call::Reserve {
        tubes: tubes.iter().map(|name| tube(name)).collect(),
        timeout: Some(Seconds(timeout)),
    }
}

#[test]
fn ids_increase_within_a_group_and_identify_it() {
    let puts = |last: (&str, u64)| {
        let mut fixture = two_groups();
        fixture
            .op(1, 10, 20, put_in("t", "a", 1), inserted(5))
            .op(
                1,
                30,
                40,
                put_in("u", "b", 1),
                inserted(GROUP_1_FIRST_ID + 5),
            )
            .op(2, 50, 60, put_in(last.0, "c", 1), inserted(last.1));
        fixture
    };
    puts(("t", 6)).assert_passes();
    puts(("t", 4)).assert_violates(I7);
    puts(("u", GROUP_1_FIRST_ID + 4)).assert_violates(I7);
    puts(("u", 6)).assert_violates(G7);
    // A tube that was moved may have jobs in either group.
    puts(("moves", 6)).assert_passes();
    puts(("moves", GROUP_1_FIRST_ID + 6)).assert_passes();
}

#[test]
fn a_reserve_job_is_revoked_only_by_a_fault_in_the_group_of_its_job() {
    let delivered_early = |frozen| {
        let mut fixture = two_groups();
        let reserve_job = Call::ReserveJob { job: JobId(1) };
        fixture
            .fault_of(FREEZE, &[frozen], 610, 3_900)
            .op(1, 90, 100, put("a", 1, 60, 10), inserted(1))
            .op(2, 600, 4_000, reserve_job, Reply::NotFound)
            .op(1, 2_500, 2_510, reserve(0), reserved(1, "a"));
        fixture
    };
    delivered_early("n1").assert_passes();
    delivered_early("n2").assert_violates(I9);
}

#[test]
fn each_group_has_its_own_log_and_cluster_time() {
    let mut fixture = two_groups();
    fixture
        .op(1, 10, 20, put_in("t", "a", 1), inserted(1))
        .sample("n1", 100, 10, 5_000, "x")
        .sample("n2", 110, 10, 4_000, "y")
        .sample("n3", 120, 11, 4_010, "z")
        .assert_passes();
    fixture
        .sample("n3", 130, 10, 4_000, "x")
        .assert_violates(I11);
}

#[test]
fn delivery_order_applies_per_tube_and_not_across_groups() {
    let served = |job: u64, key: &str| {
        let mut fixture = two_groups();
        fixture
            .op(1, 10, 20, put_in("t", "a", 3), inserted(1))
            .op(1, 30, 40, put_in("t", "b", 2), inserted(2))
            .op(1, 50, 60, put_in("u", "c", 1), inserted(GROUP_1_FIRST_ID))
            .op(2, 70, 80, reserve_from(&["t", "u"], 0), reserved(job, key));
        fixture
    };
    served(GROUP_1_FIRST_ID, "c").assert_passes();
    served(2, "b").assert_passes();
    served(1, "a").assert_violates(I8);
}

#[test]
fn a_timeout_across_groups_requires_all_tubes_to_be_empty() {
    let timed_out = |tubes: &[&str]| {
        let mut fixture = two_groups();
        fixture
            .op(1, 10, 20, put_in("u", "a", 1), inserted(GROUP_1_FIRST_ID))
            .op(1, 30, 1_040, reserve_from(tubes, 1), Reply::TimedOut);
        fixture
    };
    timed_out(&["t"]).assert_passes();
    timed_out(&["t", "u"]).assert_violates(I17);
    timed_out(&["u"]).assert_violates(I17);
}

/// Returns a history in which the tube `name` has ready jobs. Each group has three nodes, so that
/// it keeps its majority without one.
fn ready_jobs(name: &str, jobs: u64) -> Fixture {
    let first_id = if name == "u" { GROUP_1_FIRST_ID } else { 1 };
    let mut fixture = two_groups();
    let groups = &mut fixture.header().groups;
    groups[0].nodes.extend(["n5", "n6"].map(str::to_owned));
    groups[1].nodes.push("n4".to_owned());
    for job in 0..jobs {
        let (put, at) = (put_in(name, &job.to_string(), 1), 10 + 20 * job);
        fixture.op(1, at, at + 10, put, inserted(first_id + job));
    }
    fixture
}

/// Returns a history in which `connection` finds the tube `u` empty from 2 s to 2.1 s, although it
/// has jobs.
fn missed_jobs(connection: u64, jobs: u64) -> Fixture {
    let mut fixture = ready_jobs("u", jobs);
    let poll = reserve_from(&["u"], 0);
    fixture.op(connection, 2_000, 2_100, poll, Reply::TimedOut);
    fixture
}

#[test]
fn a_reserve_hides_one_job_for_its_ttr_if_a_node_of_the_other_group_dies_during_it() {
    let killed = |mut fixture: Fixture, node, at| {
        fixture.node_event(node, at, NodeEvent::Killed);
        fixture.node_event(node, 3_500, NodeEvent::Started);
        fixture
    };
    killed(missed_jobs(1, 1), "n3", 2_050).assert_passes();
    killed(missed_jobs(1, 2), "n3", 2_050).assert_violates(I17);
    killed(missed_jobs(1, 1), "n3", 1_900).assert_violates(I17);
    killed(missed_jobs(1, 1), "n3", 2_200).assert_violates(I17);
    killed(missed_jobs(1, 1), "n5", 2_050).assert_violates(I17);
    killed(missed_jobs(2, 1), "n3", 2_050).assert_violates(I17);
    let polled_again_at = |at| {
        let mut fixture = killed(missed_jobs(1, 1), "n3", 2_050);
        fixture.op(2, at, at + 10, reserve_from(&["u"], 0), Reply::TimedOut);
        fixture
    };
    polled_again_at(12_000).assert_passes();
    polled_again_at(13_000).assert_violates(I17);
}

#[test]
fn a_reserve_hides_a_job_if_a_fault_can_break_its_link_to_the_other_group() {
    let (drain, bad_link, group_partition) = (8, 13, 54);
    let with_fault = |fault, nodes: &[&str]| {
        let mut fixture = missed_jobs(1, 1);
        fixture.fault_of(fault, nodes, 500, 2_500);
        fixture
    };
    with_fault(FREEZE, &["n3"]).assert_passes();
    with_fault(bad_link, &["n3"]).assert_passes();
    with_fault(group_partition, &[]).assert_passes();
    with_fault(FREEZE, &["n5"]).assert_violates(I17);
    with_fault(drain, &["n3"]).assert_violates(I17);
}

#[test]
fn a_reserve_hides_one_job_of_another_group_if_its_own_node_freezes_for_two_seconds() {
    // Connection 1 waits at n1 until just after 5 s. Connection 2 then finds no job.
    let missed = |name: &str, jobs: u64, waits_from: u64, missed_at: u64| {
        let mut fixture = ready_jobs(name, jobs);
        let poll = reserve_from(&[name], 0);
        fixture.op(1, waits_from, 5_010, poll.clone(), Reply::TimedOut);
        fixture.op(2, missed_at, missed_at + 10, poll, Reply::TimedOut);
        fixture
    };
    let with_fault = |mut fixture: Fixture, fault: u32, node: &str, ends_at: u64| {
        fixture.fault_of(fault, &[node], 1_100, ends_at);
        fixture
    };
    let frozen = |fixture: Fixture| with_fault(fixture, FREEZE, "n1", 5_000);
    frozen(missed("u", 1, 1_000, 6_000)).assert_passes();
    frozen(missed("u", 2, 1_000, 6_000)).assert_violates(I17);
    frozen(missed("u", 1, 1_000, 17_000)).assert_violates(I17);
    frozen(missed("u", 1, 2_500, 6_000)).assert_violates(I17);
    frozen(missed("t", 1, 1_000, 6_000)).assert_violates(I17);
    let one_job = || missed("u", 1, 1_000, 6_000);
    with_fault(one_job(), FREEZE, "n1", 2_500).assert_violates(I17);
    with_fault(one_job(), FREEZE, "n5", 5_000).assert_violates(I17);
    with_fault(one_job(), CLIENT_PARTITION, "n1", 5_000).assert_violates(I17);
}

#[test]
fn later_jobs_overtake_only_the_job_that_the_reserve_of_a_frozen_node_hides() {
    let skipping = |hidden: u64| {
        let job = |index: u64| reserved(GROUP_1_FIRST_ID + index, &index.to_string());
        let mut fixture = ready_jobs("u", hidden + 2);
        fixture
            .fault_of(FREEZE, &["n1"], 1_100, 5_000)
            .op(1, 1_000, 5_010, reserve_from(&["u"], 1), job(hidden))
            .op(2, 6_000, 6_010, reserve_from(&["u"], 0), job(hidden + 1));
        fixture
    };
    skipping(1).assert_passes();
    skipping(2).assert_violates(I8);
}

#[test]
fn no_node_replies_for_a_group_without_a_majority() {
    let replied = |call: Call, reply: Reply| {
        let mut fixture = two_groups();
        fixture
            .node_event("n3", 200, NodeEvent::Killed)
            .op(1, 300, 1_400, call, reply)
            .node_event("n3", 1_500, NodeEvent::Started);
        fixture
    };
    let poll = || reserve_from(&["t", "u"], 0);
    replied(poll(), Reply::TimedOut).assert_violates(G4);
    replied(poll(), Reply::InternalError).assert_passes();
    replied(peek(1), Reply::InternalError).assert_violates(I26);
    replied(reserve_from(&["t"], 1), Reply::TimedOut).assert_passes();
    replied(peek(GROUP_1_FIRST_ID), Reply::NotFound).assert_violates(G4);
    replied(peek(1), Reply::NotFound).assert_passes();
}

#[test]
fn a_lost_job_of_another_group_is_detected() {
    let ends_with = |jobs: &[u64]| {
        let jobs = jobs.iter().map(|job| stats(*job, JobState::Ready, 0, 0, 0));
        let mut fixture = two_groups();
        fixture
            .op(1, 10, 20, put_in("t", "a", 1), inserted(1))
            .op(1, 30, 40, put_in("u", "b", 1), inserted(GROUP_1_FIRST_ID))
            .final_state("n1", 900, jobs.collect())
            .also_covers(JobId(GROUP_1_FIRST_ID + 64));
        fixture
    };
    ends_with(&[1, GROUP_1_FIRST_ID]).assert_passes();
    ends_with(&[1]).assert_violates(I1);
}

/// A client holds a job of group 1, which is delivered again. The client then has one more command
/// acknowledged.
#[test]
fn a_fault_can_end_a_session_in_one_group_before_the_others() {
    let redelivered = |tube: &str, new_job: u64| {
        let mut fixture = two_groups();
        let job = GROUP_1_FIRST_ID;
        fixture
            .op(1, 10, 20, put_in("u", "a", 1), inserted(job))
            .op(1, 30, 40, reserve_from(&["u"], 0), reserved(job, "a"))
            .op(2, 2_100, 2_110, reserve_from(&["u"], 0), reserved(job, "a"))
            .op(1, 2_180, 2_190, put_in(tube, "b", 1), inserted(new_job))
            .reconnected(1, 2_200, 3, 2_210);
        fixture
    };
    redelivered("t", 1).fault(45, 2_000).assert_passes();
    redelivered("t", 1).assert_violates(I3);
    // The reservation outlasts the session by the node lease.
    redelivered("t", 1).fault(1_000, 2_000).assert_violates(I24);
    redelivered("u", GROUP_1_FIRST_ID + 1)
        .fault(45, 2_000)
        .assert_violates(I3);
}

#[test]
fn only_a_stall_of_its_own_group_excuses_a_late_timer() {
    let delayed = Call::Put {
        tube: tube("u"),
        priority: Priority(1),
        delay: Seconds(1),
        ttr: Seconds(10),
        body: Body::generate("a", 20),
    };
    let stalled = |name: &str, job: u64| {
        let mut reported = stats(GROUP_1_FIRST_ID, JobState::Delayed, 1, 0, 0);
        reported.delay = Seconds(1);
        let mut fixture = two_groups();
        fixture
            .op(2, 10, 20, delayed.clone(), inserted(GROUP_1_FIRST_ID))
            // This put stalls its group's log until long after the delay has elapsed.
            .op(3, 900, 5_000, put_in(name, "b", 1), inserted(job))
            .op(
                1,
                4_800,
                4_810,
                stats_job(GROUP_1_FIRST_ID),
                Reply::JobStats(reported),
            );
        fixture
    };
    stalled("u", GROUP_1_FIRST_ID + 1).assert_passes();
    stalled("t", 1).assert_violates(I9);
}

#[test]
fn a_reserve_across_groups_gets_a_ready_job_promptly() {
    let reserved_at = |at: u64| {
        let mut fixture = two_groups();
        fixture
            .op(
                1,
                10,
                at,
                reserve_from(&["t", "u"], 20),
                reserved(GROUP_1_FIRST_ID, "a"),
            )
            .op(2, 100, 110, put_in("u", "a", 1), inserted(GROUP_1_FIRST_ID));
        fixture
    };
    reserved_at(2_000).assert_passes();
    reserved_at(8_000).assert_violates(G5);
    // A fault of the client's own node excuses the delay.
    reserved_at(8_000).fault(500, 600).assert_passes();
}

#[test]
fn a_failed_group_delays_only_operations_that_involve_it() {
    let refused = |connection: u64, name: &str| {
        let mut fixture = two_groups();
        // The fault affects n1, which is group 0.
        fixture.fault(100, 9_000).op(
            connection,
            200,
            5_200,
            put_in(name, "a", 1),
            Reply::Draining,
        );
        fixture
    };
    refused(2, "u").assert_violates(G9);
    refused(2, "t").assert_passes();
    refused(1, "u").assert_passes();
    refused(1, "t").assert_passes();
}
