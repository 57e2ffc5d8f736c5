//! Tests of opening, suspending and ending incarnations, and of retiring nodes.

use trellis_queue::{BatchStatus, CommandReply, Event, LeaderCommand};
use trellis_types::NodeId;

use crate::fixture::{Fixture, incarnation, put};

use LeaderCommand::{
    ExpireIncarnation, OpenIncarnation, ResumeIncarnation, RetireNode, SuspendIncarnation,
};

#[test]
fn only_a_higher_epoch_can_be_opened() {
    let mut fixture = Fixture::new();
    fixture.apply_leader_command(OpenIncarnation(incarnation(5, 3)));
    assert_eq!(
        fixture.last_outcome.events,
        [Event::Opened(incarnation(5, 3))]
    );
    for stale in [3, 2, 0] {
        fixture.apply_leader_command(OpenIncarnation(incarnation(5, stale)));
        assert_eq!(fixture.last_outcome.events, []);
    }
    fixture.apply_leader_command(ExpireIncarnation(incarnation(5, 3)));
    fixture.apply_leader_command(OpenIncarnation(incarnation(5, 3)));
    assert_eq!(
        fixture.last_outcome.events,
        [],
        "an ended epoch cannot be opened again"
    );
    assert_eq!(
        fixture
            .machine
            .incarnation(NodeId(5))
            .and_then(|view| view.open),
        None
    );
    fixture.apply_leader_command(OpenIncarnation(incarnation(5, 4)));
    let view = fixture
        .machine
        .incarnation(NodeId(5))
        .expect("the node has opened an incarnation");
    assert_eq!(
        (view.highest_epoch.0, view.open),
        (4, Some(incarnation(5, 4)))
    );
}

/// In particular, the last sequence number is kept, so duplicates are still detected.
#[test]
fn opening_an_open_incarnation_again_changes_nothing() {
    let mut fixture = Fixture::new();
    let alice = fixture.new_session();
    fixture.put(alice, "mail");
    fixture.apply_leader_command(SuspendIncarnation(alice.incarnation));
    fixture.apply_leader_command(OpenIncarnation(alice.incarnation));
    let view = fixture
        .machine
        .incarnation(alice.incarnation.node)
        .expect("open");
    assert_eq!((view.last_seq, view.suspended), (1, true));
    let again = fixture.apply_batch_with_seq(
        alice.incarnation,
        1,
        vec![(alice, put("mail", 0, 0, 1, ""))],
    );
    assert_eq!(again, BatchStatus::Duplicate);
}

#[test]
fn opening_a_higher_epoch_ends_the_previous_incarnation() {
    let mut fixture = Fixture::new();
    let alice = fixture.new_session();
    let job = fixture.put(alice, "mail");
    fixture.try_reserve(alice, &["mail"]);
    fixture.apply_leader_command(SuspendIncarnation(alice.incarnation));
    fixture.apply_leader_command(OpenIncarnation(incarnation(1, 2)));
    assert_eq!(
        fixture.last_outcome.events,
        [
            Event::Ended(alice.incarnation),
            Event::Opened(incarnation(1, 2))
        ]
    );
    assert_eq!(fixture.state(job), "ready");
    let view = fixture
        .machine
        .incarnation(alice.incarnation.node)
        .expect("open");
    assert_eq!((view.last_seq, view.suspended), (0, false));
    let bob = fixture.new_session_on(incarnation(1, 2));
    assert_eq!(fixture.try_reserve(bob, &["mail"]), Some(job));
}

/// All its blocked reserves are removed first, so its sessions cannot receive each other's jobs.
#[test]
fn the_jobs_of_an_ended_incarnation_go_to_waiters_of_other_nodes() {
    let mut fixture = Fixture::new();
    let remote = incarnation(2, 1);
    let (alice, bob, carol) = (
        fixture.new_session_on(remote),
        fixture.new_session_on(remote),
        fixture.new_session(),
    );
    fixture.apply_leader_command(SuspendIncarnation(remote));
    let second = fixture.put_with(alice, "mail", 0, 0, 60);
    let first = fixture.put_with(alice, "mail", 9, 0, 60);
    let third = fixture.put_with(alice, "mail", 1, 0, 60);
    fixture.reserve_job(alice, first);
    fixture.reserve_job(bob, second);
    fixture.reserve_job(alice, third);
    fixture.reserve_blocking(alice, &["mail"]);
    fixture.reserve_blocking(bob, &["mail"]);
    fixture.apply_leader_command(ResumeIncarnation(remote));
    fixture.reserve_blocking(carol, &["mail"]);

    fixture.apply_leader_command(ExpireIncarnation(remote));
    assert_eq!(
        fixture.last_outcome.events,
        [
            Event::DeferredReply {
                session: carol,
                reply: CommandReply::Reserved {
                    job: first,
                    attempt: 2,
                    body_bytes: 4,
                    trailer_bytes: 0
                },
            },
            Event::Ended(remote),
        ],
        "jobs are released in reservation order across all sessions"
    );
    assert_eq!(
        (fixture.state(second), fixture.state(third)),
        ("ready", "ready")
    );
    assert_eq!(fixture.server().waiting, 0);
    assert!(!fixture.machine.has_reservations(alice) && !fixture.machine.has_reservations(bob));
}

/// A late command for an ended incarnation must not affect the next one.
#[test]
fn leader_commands_for_another_epoch_are_ignored() {
    let mut fixture = Fixture::new();
    fixture.apply_leader_command(OpenIncarnation(incarnation(1, 2)));
    let alice = fixture.new_session_on(incarnation(1, 2));
    let job = fixture.put(alice, "mail");
    fixture.try_reserve(alice, &["mail"]);
    for epoch in [1, 3] {
        fixture.apply_leader_command(SuspendIncarnation(incarnation(1, epoch)));
        assert!(
            !fixture
                .machine
                .incarnation(NodeId(1))
                .expect("open")
                .suspended
        );
        fixture.apply_leader_command(ExpireIncarnation(incarnation(1, epoch)));
        assert_eq!(fixture.last_outcome.events, []);
    }
    fixture.apply_leader_command(SuspendIncarnation(incarnation(1, 2)));
    fixture.apply_leader_command(ResumeIncarnation(incarnation(1, 1)));
    assert!(
        fixture
            .machine
            .incarnation(NodeId(1))
            .expect("open")
            .suspended
    );
    assert_eq!(fixture.state(job), "reserved");
}

#[test]
fn an_incarnation_can_end_only_once() {
    let mut fixture = Fixture::new();
    fixture.apply_leader_command(ExpireIncarnation(incarnation(1, 1)));
    assert_eq!(
        fixture.last_outcome.events,
        [Event::Ended(incarnation(1, 1))]
    );
    fixture.apply_leader_command(ExpireIncarnation(incarnation(1, 1)));
    assert_eq!(fixture.last_outcome.events, []);
}

/// The reservations and blocked reserves of other nodes survive (P4).
#[test]
fn ending_one_incarnation_does_not_affect_the_others() {
    let mut fixture = Fixture::new();
    let (alice, bob) = (fixture.new_session(), fixture.new_session());
    let job = fixture.put(alice, "mail");
    fixture.try_reserve(alice, &["mail"]);
    fixture.reserve_blocking(bob, &["mail"]);
    fixture.apply_leader_command(ExpireIncarnation(incarnation(2, 1)));
    assert_eq!(fixture.job(job).holder, Some(alice));
    assert!(fixture.machine.is_waiting(bob));
}

#[test]
fn a_retired_node_cannot_open_an_incarnation() {
    let mut fixture = Fixture::new();
    let bob = fixture.new_session_on(incarnation(2, 1));
    let job = fixture.put(bob, "mail");
    fixture.try_reserve(bob, &["mail"]);
    fixture.apply_leader_command(RetireNode(NodeId(2)));
    assert_eq!(
        fixture.last_outcome.events,
        [Event::Ended(incarnation(2, 1)), Event::Retired(NodeId(2))]
    );
    assert_eq!(fixture.state(job), "ready");
    assert!(fixture.machine.is_retired(NodeId(2)) && !fixture.machine.is_retired(NodeId(1)));
    fixture.apply_leader_command(OpenIncarnation(incarnation(2, 2)));
    assert_eq!(fixture.last_outcome.events, []);
    fixture.apply_leader_command(RetireNode(NodeId(2)));
    assert_eq!(
        fixture.last_outcome.events,
        [],
        "retiring a node again has no effect"
    );

    fixture.apply_leader_command(RetireNode(NodeId(77)));
    assert_eq!(
        fixture.last_outcome.events,
        [Event::Retired(NodeId(77))],
        "a node without an incarnation can be retired"
    );
    fixture.apply_leader_command(OpenIncarnation(incarnation(77, 1)));
    assert_eq!(fixture.last_outcome.events, []);
}

#[test]
fn incarnations_are_listed_by_node_including_ended_ones() {
    let mut fixture = Fixture::new();
    fixture.apply_leader_command(ExpireIncarnation(incarnation(1, 1)));
    let open: Vec<_> = fixture
        .machine
        .incarnations()
        .map(|view| (view.node.0, view.open))
        .collect();
    assert_eq!(open, [(1, None), (2, Some(incarnation(2, 1)))]);
    assert_eq!(fixture.machine.incarnation(NodeId(9)), None);
}
