//! Tests the checks of IDs, bodies, cluster time, nodes and the final state, and the handling of
//! inconclusive and malformed histories.

use trellis_checker::{
    HistoryError,
    Invariant::*,
    check,
    history::{Body, JobState, NodeEvent, Reply, Requirements},
};
use trellis_types::JobId;

use crate::fixture::*;

#[test]
fn a_duplicate_id_is_detected() {
    let mut fixture = Fixture::new();
    fixture
        .op(1, 10, 20, put("a", 1, 0, 10), inserted(1))
        .op(1, 30, 40, put("b", 1, 0, 10), inserted(1))
        .assert_violates(I7);
    // Reusing the ID of a deleted job is a violation too.
    let mut fixture = Fixture::new();
    fixture
        .op(1, 10, 20, put("a", 1, 0, 10), inserted(1))
        .op(1, 30, 40, delete(1), Reply::Deleted)
        .op(1, 50, 60, put("b", 1, 0, 10), inserted(1))
        .assert_violates(I7);
}

#[test]
fn a_decreasing_id_is_detected() {
    let puts = |second_put_at: u64| {
        let mut fixture = Fixture::new();
        fixture.op(1, 10, 20, put("a", 1, 0, 10), inserted(5)).op(
            2,
            second_put_at,
            40,
            put("b", 1, 0, 10),
            inserted(4),
        );
        fixture
    };
    puts(30).assert_violates(I7);
    // Overlapping puts may commit in either order.
    puts(15).assert_passes();
}

#[test]
fn a_put_that_is_stored_twice_is_detected() {
    let mut fixture = Fixture::new();
    fixture
        .op(1, 10, 20, put("a", 1, 0, 10), inserted(1))
        .op(2, 30, 40, reserve(0), reserved(1, "a"))
        .op(3, 50, 60, reserve(0), reserved(2, "a"))
        .assert_violates(I7);
}

#[test]
fn a_final_job_without_a_put_is_detected() {
    let mut fixture = Fixture::new();
    fixture
        .op(1, 10, 20, put("a", 1, 0, 10), inserted(1))
        .op(1, 30, 40, delete(1), Reply::Deleted)
        .final_state("n1", 900, vec![stats(2, JobState::Ready, 0, 0, 0)])
        .assert_violates(I7);
}

#[test]
fn an_altered_body_is_detected() {
    let delivered = |body: Body| {
        let mut fixture = Fixture::new();
        fixture.op(1, 10, 20, put("a", 1, 0, 10), inserted(1)).op(
            2,
            30,
            40,
            reserve(0),
            Reply::Reserved {
                job: JobId(1),
                body,
            },
        );
        fixture
    };
    delivered(Body::generate("a", 20)).assert_passes();
    delivered(Body {
        crc: 7,
        ..Body::generate("a", 20)
    })
    .assert_violates(I20);
    delivered(Body {
        bytes: 19,
        ..Body::generate("a", 20)
    })
    .assert_violates(I20);
    delivered(Body {
        key: None,
        ..Body::generate("a", 20)
    })
    .assert_violates(I20);
}

#[test]
fn cluster_time_that_runs_backward_or_ahead_is_detected() {
    let mut fixture = Fixture::new();
    fixture.op(1, 10, 20, put("a", 1, 0, 10), inserted(1));
    fixture
        .sample("n1", 100, 10, 5_000, "x")
        .sample("n2", 200, 11, 4_000, "y")
        .assert_violates(I12);
    let aged = |age| {
        let mut fixture = Fixture::new();
        let reply = Reply::JobStats(stats(1, JobState::Ready, age, 0, 0));
        fixture.op(1, 10, 20, put("a", 1, 0, 10), inserted(1)).op(
            2,
            3_100,
            3_110,
            stats_job(1),
            reply,
        );
        fixture
    };
    aged(60).assert_violates(I12);
    aged(0).assert_violates(I12);
    aged(3).assert_passes();

    // No restart excuses a jump, even if all nodes were down at once.
    let restarted = |age, second_killed| {
        let mut fixture = aged(age);
        for (node, killed) in [("n1", 500), ("n2", second_killed)] {
            fixture
                .node_event(node, 0, NodeEvent::Started)
                .node_event(node, killed, NodeEvent::Killed)
                .node_event(node, killed + 500, NodeEvent::Started);
        }
        fixture
    };
    restarted(3, 600).assert_passes();
    restarted(4, 1_500).assert_violates(I12);
    restarted(4, 600).assert_violates(I12);
}

#[test]
fn cluster_time_that_runs_backward_in_small_steps_is_detected() {
    // Each step is within the tolerance of 500 ms.
    let sampled = |last| {
        let mut fixture = Fixture::new();
        fixture.op(1, 10, 20, put("a", 1, 0, 10), inserted(1));
        fixture
            .sample("n1", 100, 10, 5_000, "x")
            .sample("n2", 200, 11, 4_700, "y")
            .sample("n3", 300, 12, last, "z");
        fixture
    };
    sampled(4_400).assert_violates(I12);
    sampled(4_500).assert_passes();
}

#[test]
fn an_early_reserve_timeout_is_detected() {
    let waited = |to| {
        let mut fixture = Fixture::new();
        fixture.op(1, 100, to, reserve(2), Reply::TimedOut);
        fixture
    };
    waited(1_500).assert_violates(I12);
    waited(2_110).assert_passes();
}

#[test]
fn deadline_soon_without_a_reservation_is_detected() {
    let mut fixture = Fixture::new();
    fixture
        .op(1, 100, 110, reserve(2), Reply::DeadlineSoon)
        .assert_violates(I5);
}

#[test]
fn diverged_nodes_are_detected() {
    let sampled = |digest| {
        let mut fixture = Fixture::new();
        fixture.op(1, 10, 20, put("a", 1, 0, 10), inserted(1));
        fixture
            .sample("n1", 100, 10, 5_000, "same")
            .sample("n2", 120, 10, 5_000, digest);
        fixture
    };
    sampled("other").assert_violates(I11);
    sampled("same").assert_passes();
    let mut fixture = Fixture::new();
    fixture
        .op(1, 10, 20, put("a", 1, 0, 10), inserted(1))
        .unknown_op(1, 30, delete(1))
        .final_state("n1", 900, vec![stats(1, JobState::Ready, 0, 0, 0)])
        .final_state("n2", 910, vec![])
        .assert_violates(I11);
}

#[test]
fn a_write_acknowledged_after_a_disk_failure_is_detected() {
    let requested_at = |at: u64, call, reply| {
        let mut fixture = Fixture::new();
        fixture
            .op(2, 10, 20, put("a", 1, 0, 10), inserted(1))
            .node_event("n1", 1_000, NodeEvent::DiskFailed)
            .node_event("n1", 9_000, NodeEvent::Started)
            .op(1, at, at + 10, call, reply);
        fixture
    };
    requested_at(5_000, put("b", 1, 0, 10), inserted(2)).assert_violates(I19);
    requested_at(9_500, put("b", 1, 0, 10), inserted(2)).assert_passes();
    // A write just after the failure, a read and a refusal are not violations.
    requested_at(1_100, put("b", 1, 0, 10), inserted(2)).assert_passes();
    requested_at(5_000, peek(1), found(1, "a")).assert_passes();
    requested_at(5_000, put("b", 1, 0, 10), Reply::Draining).assert_passes();
}

#[test]
fn a_stuck_job_is_detected() {
    let ended = |drained: bool, remaining| {
        let mut fixture = Fixture::new();
        fixture
            .op(1, 10, 20, put("a", 1, 0, 10), inserted(1))
            .drain_phase(100, 800, drained)
            .final_state("n1", 900, remaining);
        fixture
    };
    ended(false, vec![stats(1, JobState::Ready, 0, 0, 0)]).assert_violates(I6);
    ended(true, vec![stats(1, JobState::Ready, 0, 0, 0)]).assert_violates(I6);
    let mut fixture = Fixture::new();
    fixture
        .op(1, 10, 20, put("a", 1, 0, 10), inserted(1))
        .op(2, 110, 120, reserve(0), reserved(1, "a"))
        .op(2, 130, 140, delete(1), Reply::Deleted)
        .drain_phase(100, 800, true)
        .final_state("n1", 900, vec![])
        .assert_passes();
}

#[test]
fn a_run_below_its_requirements_is_inconclusive() {
    let requirements = Requirements {
        acknowledged: 2,
        faults: 1,
        finals: 1,
    };
    let mut fixture = Fixture::with_requirements(requirements);
    fixture.op(1, 10, 20, put("a", 1, 0, 10), inserted(1));
    let verdict = fixture.verdict();
    assert_eq!(verdict.first_violated(), None, "{verdict}");
    assert_eq!(verdict.unmet_requirements.len(), 3, "{verdict}");
    assert!(!verdict.passed());
    fixture
        .op(1, 30, 40, put("b", 1, 0, 10), inserted(2))
        .fault(50, 60)
        .final_state(
            "n1",
            900,
            vec![
                stats(1, JobState::Ready, 0, 0, 0),
                stats(2, JobState::Ready, 0, 0, 0),
            ],
        )
        .assert_passes();
}

#[test]
fn a_reply_that_does_not_match_its_request_is_detected() {
    let mut fixture = Fixture::new();
    fixture
        .op(1, 10, 20, put("a", 1, 0, 10), Reply::Deleted)
        .assert_violates(I17);
    let line = "HELLO".to_owned();
    let mut fixture = Fixture::new();
    fixture
        .op(1, 10, 20, delete(1), Reply::Other { line })
        .assert_violates(I17);
}

#[test]
fn a_malformed_history_is_an_error() {
    assert_eq!(check([]).map(|_| ()), Err(HistoryError::NoHeader));
    let mut fixture = Fixture::new();
    fixture.op(1, 20, 10, put("a", 1, 0, 10), inserted(1));
    assert_eq!(fixture.error(), HistoryError::EndsBeforeStart(1));
    let mut fixture = Fixture::new();
    fixture.op(9, 10, 20, put("a", 1, 0, 10), inserted(1));
    assert_eq!(
        fixture.error(),
        HistoryError::NoConnection {
            op: 1,
            connection: 9
        }
    );
}

#[test]
fn a_finding_lists_only_the_relevant_operations() {
    let mut fixture = Fixture::new();
    fixture
        .op(1, 10, 20, put("a", 1, 0, 10), inserted(1))
        .op(3, 12, 25, put("b", 9, 0, 10), inserted(2))
        .op(2, 30, 40, reserve(0), reserved(1, "a"))
        .op(1, 45, 46, peek(1), found(1, "a"))
        .op(2, 50, 60, delete(1), Reply::Deleted)
        .op(3, 100, 110, reserve(0), reserved(1, "a"));
    let finding = &fixture.verdict().findings[0];
    assert_eq!(
        finding.description,
        "at 0.100000s: job 1 [a] of tube t: it came back after it had been deleted"
    );
    // The excerpt omits the other job's put and the peek, which are not needed to show the
    // violation.
    assert_eq!(
        finding.excerpt,
        [
            "0.000000s +10.000ms  #1 client 1 connection 1 at n1: put 1 0 10 20 [a] in t → INSERTED 1",
            "0.020000s +10.000ms  #3 client 2 connection 2 at n2: reserve-with-timeout 0 from t → RESERVED 1 20 [a]",
            "0.040000s +10.000ms  #5 client 2 connection 2 at n2: delete 1 → DELETED",
            "0.090000s +10.000ms  #6 client 3 connection 3 at n3: reserve-with-timeout 0 from t → RESERVED 1 20 [a]",
        ]
    );
}

#[test]
fn a_client_of_the_proxy_may_be_disconnected_only_in_an_outage() {
    let history = |other_write_at: u64| {
        let mut fixture = Fixture::new();
        fixture.proxied(1).fault(5, 9_000);
        fixture.op(1, 10, 20, delete(1), Reply::NotFound);
        fixture.op(
            2,
            other_write_at,
            other_write_at + 1,
            delete(1),
            Reply::NotFound,
        );
        fixture.reconnected(1, 3_000, 3, 3_010);
        fixture
    };
    history(1_500).assert_violates(I21);
    history(2_500).assert_passes();
}

#[test]
fn a_client_of_the_proxy_never_gets_a_timeout_error() {
    let mut fixture = Fixture::new();
    fixture
        .proxied(1)
        .op(1, 10, 20, delete(1), Reply::InternalError)
        .assert_violates(I21);
}
