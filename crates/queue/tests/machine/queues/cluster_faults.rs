//! Tests that a timeout or disconnect counts as a failure only if no cluster fault overlapped the
//! delivery (ADR 0015).

use trellis_queue::{DiscardReason, LeaderCommand};

use super::{super::fixture::incarnation, *};

/// Delivers a message that has no retries, with a timeout of 30 s.
fn setup_in_flight(level: u32, lease: bool) -> (Fixture, SessionId, PulledMessage) {
    let (mut fixture, client) = setup_at_level(level);
    fixture.configure_queue(
        client,
        "q",
        Policy {
            max_retries: Some(0),
            ..Policy::default()
        },
    );
    fixture.send_message(client, "q", message("once"));
    let pulled = fixture.pull_messages(
        client,
        PullCommand {
            lease,
            ..pull("q", 1)
        },
    )[0];
    (fixture, client, pulled)
}

fn faults() -> [LeaderCommand; 4] {
    [
        LeaderCommand::RecordFault,
        LeaderCommand::SuspendIncarnation(incarnation(2, 1)),
        LeaderCommand::ExpireIncarnation(incarnation(2, 1)),
        LeaderCommand::OpenIncarnation(incarnation(2, 2)),
    ]
}

#[test]
fn a_fault_that_is_noticed_after_the_deadline_still_excuses_the_timeout() {
    for fault in faults() {
        for lease in [true, false] {
            let (mut fixture, _, pulled) = setup_in_flight(3, lease);
            fixture.at(3_600).apply_leader_command(LeaderCommand::Tick);
            fixture.apply_leader_command(fault.clone());
            let message = fixture.tick().message(pulled.job);
            assert_eq!(
                (message.phase, message.failures),
                (Phase::Ready, 0),
                "{fault:?}"
            );
        }
    }
}

#[test]
fn a_worker_that_disconnects_after_a_fault_is_excused() {
    for fault in faults() {
        let (mut fixture, client, pulled) = setup_in_flight(3, false);
        fixture.apply_leader_command(fault);
        fixture.disconnect(client);
        assert_eq!(fixture.message(pulled.job).phase, Phase::Ready);
    }
}

#[test]
fn a_lease_outlives_its_node_and_only_the_next_delivery_counts() {
    let (mut fixture, client, lease) = setup_in_flight(3, true);
    let worker = fixture.new_session_on(incarnation(2, 1));
    fixture.apply_leader_command(LeaderCommand::ExpireIncarnation(client.incarnation));
    assert_eq!(
        fixture
            .at(20)
            .settle(worker, "q", lease, Disposition::Extend(Seconds(0))),
        SettleOutcome::Applied
    );
    assert_eq!(fixture.at(51).tick().totals("q").failed, 0);
    fixture.lease_one(worker, "q").unwrap();
    assert_eq!(fixture.at(82).tick().totals("q").dropped, 1);
    assert_eq!(
        fixture.last_outcome.discarded,
        [(name("q"), lease.job, DiscardReason::RetriesExhausted)]
    );
}

#[test]
fn faults_excuse_deliveries_only_from_level_3() {
    for (level, dropped) in [(2, 1), (3, 0)] {
        let (mut fixture, _, _) = setup_in_flight(2, true);
        fixture.apply_leader_command(LeaderCommand::ExpireIncarnation(incarnation(2, 1)));
        fixture.set(Setting::FeatureLevel(level));
        assert_eq!(fixture.at(31).tick().totals("q").dropped, dropped);
    }
}

#[test]
fn a_worker_that_crashes_counts_while_another_node_stays_down() {
    let (mut fixture, client, pulled) = setup_in_flight(3, false);
    fixture.apply_leader_command(LeaderCommand::SuspendIncarnation(incarnation(2, 1)));
    fixture.disconnect(client);
    let worker = fixture.new_session();
    assert_eq!(fixture.try_reserve(worker, &["q"]), Some(pulled.job));
    fixture.disconnect(worker);
    assert_eq!(fixture.totals("q").dropped, 1);
}
