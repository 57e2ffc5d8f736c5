//! Tests of messages whose worker has lost its connection, or whose cluster has had an outage
//! (ADR 0021).

use trellis_queue::{FEATURE_LEVEL, LeaderCommand, Protocol, WorkerInfo, managed::ExhaustedAction};

use super::*;

/// Returns a message of a queue without retries, and the beanstalkd worker that has reserved it for
/// 60 s.
fn reserved(level: u32) -> (Fixture, SessionId, JobId) {
    let (mut fixture, worker) = setup_at_level(level);
    let policy = Policy {
        max_retries: Some(0),
        exhausted: Some(ExhaustedAction::Bury),
        ..Policy::default()
    };
    fixture.configure_queue(worker, "q", policy);
    let info = WorkerInfo::from_address(Protocol::Beanstalk, "::1".to_owned());
    fixture.submit(worker, Command::Identify(info));
    let job = fixture.put(worker, "q");
    assert_eq!(fixture.try_reserve(worker, &["q"]), Some(job));
    (fixture, worker, job)
}

fn close_and_keep(fixture: &mut Fixture, session: SessionId, lost: bool) {
    let close = Command::CloseSession {
        undelivered: UndeliveredJobs::default(),
        lost,
        keep_ms: 3_600_000,
        unconfirmed: None,
    };
    fixture.submit(session, close);
}

#[test]
fn an_orphan_that_expires_is_a_failure_only_if_its_connection_broke() {
    for (lost, expected) in [(false, (Phase::Ready, 0)), (true, (Phase::Dead, 1))] {
        let (mut fixture, worker, job) = reserved(FEATURE_LEVEL);
        close_and_keep(&mut fixture, worker, lost);
        assert_eq!(fixture.at(60).tick().state(job), "reserved");
        let message = fixture.at(70).tick().message(job);
        assert_eq!((message.phase, message.failures), expected);
    }
}

#[test]
fn releasing_an_orphan_uses_no_retry() {
    for lost in [false, true] {
        let (mut fixture, worker, job) = reserved(FEATURE_LEVEL);
        let operator = fixture.new_session();
        close_and_keep(&mut fixture, worker, lost);
        let reply = fixture.apply_bulk(operator, "q", &[job], BulkOperation::Release);
        assert_eq!(reply, ManagedReply::BulkApplied(1));
        let message = fixture.message(job);
        assert_eq!((message.phase, message.failures), (Phase::Ready, 0));
    }
}

#[test]
fn a_job_is_not_released_from_a_connected_worker_or_below_level_9() {
    for (level, is_orphaned) in [(FEATURE_LEVEL, false), (8, true)] {
        let (mut fixture, worker, job) = reserved(level);
        let operator = fixture.new_session();
        if is_orphaned {
            close_and_keep(&mut fixture, worker, false);
        }
        let reply = fixture.apply_bulk(operator, "q", &[job], BulkOperation::Release);
        assert_eq!(reply, ManagedReply::BulkApplied(0));
        assert_eq!(fixture.state(job), "reserved");
    }
}

#[test]
fn a_lease_that_ends_during_an_outage_can_still_be_acknowledged() {
    let (mut fixture, client) = setup();
    fixture.configure_queue(client, "q", two_retries());
    fixture.send_message(client, "q", message("long"));
    let pull = PullCommand {
        timeout: Some(Seconds(12)),
        ..pull("q", 1)
    };
    let lease = fixture.pull_messages(client, pull)[0];
    fixture
        .at(30)
        .apply_leader_command(LeaderCommand::EndOutage);
    assert_eq!(fixture.at(42).tick().lease_one(client, "q"), None);
    let outcome = fixture.settle(client, "q", lease, Disposition::Ack);
    assert_eq!(outcome, SettleOutcome::Applied);
}
