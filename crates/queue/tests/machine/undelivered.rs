//! Tests of reservations that no client received, because the client had disconnected or its node
//! was unreachable.

use trellis_queue::{Command, CommandReply, Event, LeaderCommand, UndeliveredJobs};
use trellis_types::{SessionId, Timestamp};

use crate::fixture::{Fixture, incarnation};

impl Fixture {
    /// Closes the session, and marks its reservations from `from_sequence` on as undelivered.
    fn close_undelivered_from(&mut self, session: SessionId, from_sequence: u64) {
        let undelivered = UndeliveredJobs {
            from_sequence: Some(from_sequence),
            jobs: vec![],
        };
        self.submit(
            session,
            Command::CloseSession {
                undelivered,
                lost: false,
                keep_ms: 0,
                unconfirmed: None,
            },
        );
    }
}

/// The client disconnects before the put is applied, but its session is closed in the log only
/// afterwards.
#[test]
fn a_reservation_after_a_disconnect_is_not_counted() {
    let mut fixture = Fixture::new();
    let (alice, bob, carol) = (
        fixture.new_session(),
        fixture.new_session(),
        fixture.new_session(),
    );
    fixture.reserve_blocking(bob, &["mail"]);
    let sequence_at_disconnect = fixture.machine.next_sequence();
    let job = fixture.put(alice, "mail");
    assert_eq!(fixture.take_received_job(bob), Some(job));
    fixture.close_undelivered_from(bob, sequence_at_disconnect);
    assert_eq!(fixture.job(job).reserves, 0);

    let polled = fixture.poll(carol, &["mail"]);
    let is_second_attempt = |reply| matches!(reply, CommandReply::Reserved { attempt: 2, .. });
    assert!(
        is_second_attempt(polled),
        "the attempt number is a fencing token and is not reused"
    );
    assert_eq!(fixture.job(job).reserves, 1);
}

/// The client received the second job, but not the first.
#[test]
fn a_node_can_list_undelivered_jobs_by_id() {
    let mut fixture = Fixture::new();
    let (alice, bob) = (fixture.new_session(), fixture.new_session());
    let (first, second) = (fixture.put(alice, "mail"), fixture.put(alice, "mail"));
    assert_eq!(fixture.try_reserve(bob, &["mail"]), Some(first));
    assert_eq!(fixture.try_reserve(bob, &["mail"]), Some(second));
    let undelivered = UndeliveredJobs {
        from_sequence: None,
        jobs: vec![first],
    };
    fixture.submit(
        bob,
        Command::CloseSession {
            undelivered,
            lost: false,
            keep_ms: 0,
            unconfirmed: None,
        },
    );
    assert_eq!(
        (fixture.job(first).reserves, fixture.job(second).reserves),
        (0, 1)
    );
}

#[test]
fn a_reservation_before_a_disconnect_is_counted() {
    let mut fixture = Fixture::new();
    let (alice, bob) = (fixture.new_session(), fixture.new_session());
    let job = fixture.put(alice, "mail");
    assert_eq!(fixture.try_reserve(bob, &["mail"]), Some(job));
    let sequence_at_disconnect = fixture.machine.next_sequence();
    fixture.close_undelivered_from(bob, sequence_at_disconnect);
    assert_eq!(fixture.job(job).reserves, 1);
}

/// The node fails while its sessions are blocked, and they receive jobs until the leader suspends
/// it.
#[test]
fn only_reservations_after_the_lease_expiry_are_revoked() {
    let mut fixture = Fixture::new();
    let (alice, carol, remote) = (
        fixture.new_session(),
        fixture.new_session(),
        incarnation(2, 1),
    );
    let (bob, dave, eve) = (
        fixture.new_session_on(remote),
        fixture.new_session_on(remote),
        fixture.new_session_on(remote),
    );
    for waiter in [bob, dave, eve] {
        fixture.reserve_blocking(waiter, &["mail"]);
    }
    let delivered = fixture.at(1).put(alice, "mail");
    let first = fixture.at(2).put(alice, "mail");
    let second = fixture.put(alice, "mail");
    fixture.reserve_blocking(carol, &["mail"]);
    fixture
        .at(3)
        .apply_leader_command(LeaderCommand::SuspendIncarnation(remote));
    let after = Timestamp(1_000);
    fixture.apply_leader_command(LeaderCommand::RevokeReservations {
        incarnation: remote,
        after,
    });

    assert_eq!(fixture.job(delivered).holder, Some(bob));
    assert_eq!(
        fixture.take_received_job(carol),
        Some(first),
        "the waiter gets a revoked job at once"
    );
    assert_eq!(fixture.state(second), "ready");
    assert_eq!(
        (fixture.job(first).reserves, fixture.job(second).reserves),
        (1, 0)
    );
    let revoked = |event: &Event| match event {
        Event::Revoked { session, job } => Some((*session, *job)),
        _ => None,
    };
    let revoked: Vec<_> = fixture
        .last_outcome
        .events
        .iter()
        .filter_map(revoked)
        .collect();
    assert_eq!(revoked, [(dave, first), (eve, second)]);
}

/// Entries that were written at an older feature level must keep their original effect.
#[test]
fn below_level_2_every_reservation_counts() {
    let mut fixture = Fixture::at_level(1);
    let (alice, bob) = (
        fixture.new_session(),
        fixture.new_session_on(incarnation(2, 1)),
    );
    fixture.reserve_blocking(bob, &["mail"]);
    let job = fixture.at(1).put(alice, "mail");
    let (remote, after) = (incarnation(2, 1), Timestamp(0));
    fixture.apply_leader_command(LeaderCommand::RevokeReservations {
        incarnation: remote,
        after,
    });
    assert_eq!(fixture.job(job).holder, Some(bob));
    fixture.close_undelivered_from(bob, 0);
    assert_eq!(fixture.job(job).reserves, 1);
}
