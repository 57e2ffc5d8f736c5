//! Tests of workers that outlive their node: orphaned reservations, takeovers and pauses.

use trellis_queue::{
    Command, CommandReply, CommandStatus, FEATURE_LEVEL, LeaderCommand, UnconfirmedJobs,
};
use trellis_types::{JobId, Priority, Seconds, SessionId, Timestamp};

use crate::fixture::{Fixture, incarnation, put};

/// Returns a job with a TTR of 60 s, the worker on node 2 that has reserved it, and a client on
/// node 1.
fn reserved_elsewhere(level: u32) -> (Fixture, JobId, SessionId, SessionId) {
    let mut fixture = Fixture::at_level(level);
    let (worker, client) = (
        fixture.new_session_on(incarnation(2, 1)),
        fixture.new_session(),
    );
    let job = fixture.put(client, "mail");
    assert_eq!(fixture.try_reserve(worker, &["mail"]), Some(job));
    (fixture, job, worker, client)
}

fn claim(command: Command) -> Command {
    Command::Claim(Box::new(command))
}

fn orphan_until(seconds: u64) -> LeaderCommand {
    LeaderCommand::OrphanReservations {
        incarnation: incarnation(2, 1),
        until: Timestamp(seconds * 1_000),
        unconfirmed: None,
    }
}

#[test]
fn every_command_takes_over_from_a_suspended_or_ended_incarnation() {
    let (job, priority, delay) = (JobId(1), Priority(0), Seconds(0));
    for failure in [
        LeaderCommand::SuspendIncarnation(incarnation(2, 1)),
        orphan_until(10),
    ] {
        for (command, state) in [
            (Command::Delete { job }, "gone"),
            (
                Command::Release {
                    job,
                    priority,
                    delay,
                },
                "ready",
            ),
            (Command::Bury { job, priority }, "buried"),
            (Command::Touch { job }, "reserved"),
            (Command::ReserveJob { job }, "reserved"),
        ] {
            let (mut fixture, _, _, client) = reserved_elsewhere(FEATURE_LEVEL);
            fixture.apply_leader_command(failure.clone());
            assert_ne!(
                fixture.request(client, claim(command.clone())),
                CommandReply::NotFound
            );
            assert_eq!(fixture.state(job), state, "{command:?}");
            if state == "reserved" {
                assert_eq!(fixture.job(job).holder, Some(client));
            }
        }
    }
}

#[test]
fn a_resumed_worker_has_lost_the_job_that_was_taken_over() {
    let (mut fixture, job, worker, client) = reserved_elsewhere(FEATURE_LEVEL);
    fixture.apply_leader_command(LeaderCommand::SuspendIncarnation(worker.incarnation));
    assert_eq!(
        fixture.request(client, claim(Command::Touch { job })),
        CommandReply::Touched
    );
    fixture.apply_leader_command(LeaderCommand::ResumeIncarnation(worker.incarnation));
    assert_eq!(fixture.delete(worker, job), CommandReply::NotFound);
    assert_eq!(
        fixture.request(worker, claim(Command::Delete { job })),
        CommandReply::ReservedBy(client)
    );
}

#[test]
fn a_claim_for_the_job_of_an_active_incarnation_skips_the_later_commands() {
    let (mut fixture, job, worker, client) = reserved_elsewhere(FEATURE_LEVEL);
    let statuses = fixture.apply_batch(vec![
        (client, claim(Command::Delete { job })),
        (client, put("mail", 0, 0, 60, "next")),
    ]);
    assert_eq!(
        statuses,
        [
            CommandStatus::Reply(CommandReply::ReservedBy(worker)),
            CommandStatus::Skipped
        ]
    );
    assert_eq!(fixture.job(job).holder, Some(worker));
}

#[test]
fn an_orphaned_reservation_ends_with_its_grace_period_or_ttr() {
    for (grace, end) in [(10, 10), (3_600, 60)] {
        let (mut fixture, job, _, client) = reserved_elsewhere(FEATURE_LEVEL);
        fixture.reserve_blocking(client, &["mail"]);
        fixture.apply_leader_command(orphan_until(grace));
        fixture.at(end).tick();
        assert_eq!(fixture.take_received_job(client), None);
        fixture.at(end + 1).tick();
        assert_eq!(fixture.take_received_job(client), Some(job));
        assert_eq!(fixture.job(job).timeouts, 0);
    }
}

/// Returns the command that orphans the reservations of node 2 for an hour, and those from
/// `from_sequence` for 10 s.
fn orphan_with_unconfirmed(from_sequence: u64) -> LeaderCommand {
    LeaderCommand::OrphanReservations {
        incarnation: incarnation(2, 1),
        until: Timestamp(3_600_000),
        unconfirmed: Some(UnconfirmedJobs {
            from_sequence,
            keep_ms: 10_000,
        }),
    }
}

#[test]
fn an_unconfirmed_reservation_ends_sooner_from_level_9() {
    for (level, expected) in [(8, "reserved"), (FEATURE_LEVEL, "ready")] {
        let (mut fixture, confirmed, worker, client) = reserved_elsewhere(level);
        let from_sequence = fixture.machine.next_sequence();
        let unconfirmed = fixture.put(client, "mail");
        assert_eq!(fixture.try_reserve(worker, &["mail"]), Some(unconfirmed));
        fixture.apply_leader_command(orphan_with_unconfirmed(from_sequence));
        assert_eq!(fixture.at(10).tick().state(unconfirmed), "reserved");
        assert_eq!(fixture.at(11).tick().state(unconfirmed), expected);
        assert_eq!(fixture.at(60).tick().state(confirmed), "reserved");
    }
}

#[test]
fn a_reservation_that_was_taken_over_is_confirmed() {
    let mut fixture = Fixture::at_level(FEATURE_LEVEL);
    let first = fixture.new_session();
    let second = fixture.new_session_on(incarnation(2, 1));
    let job = fixture.put(first, "mail");
    assert_eq!(fixture.try_reserve(first, &["mail"]), Some(job));
    fixture.apply_leader_command(LeaderCommand::SuspendIncarnation(first.incarnation));
    let reply = fixture.request(second, claim(Command::Touch { job }));
    assert_eq!(reply, CommandReply::Touched);
    fixture.apply_leader_command(orphan_with_unconfirmed(0));
    assert_eq!(fixture.at(60).tick().state(job), "reserved");
}

#[test]
fn a_restore_releases_the_orphans_of_its_backup_from_level_9() {
    for (level, expected) in [(8, "reserved"), (FEATURE_LEVEL, "ready")] {
        let (mut fixture, job, ..) = reserved_elsewhere(level);
        fixture.apply_leader_command(orphan_until(3_600));
        fixture.apply_leader_command(LeaderCommand::SkipIds(1_000));
        assert_eq!(fixture.state(job), expected);
    }
}

#[test]
fn a_pause_outlasts_the_incarnation_of_its_only_worker() {
    for (level, is_kept) in [(3, false), (FEATURE_LEVEL, true)] {
        let (mut fixture, _, worker, client) = reserved_elsewhere(level);
        fixture.add_reference(worker, "empty");
        assert_eq!(fixture.pause(client, "empty", 100), CommandReply::Paused);
        fixture.apply_leader_command(LeaderCommand::ExpireIncarnation(worker.incarnation));
        assert_eq!(fixture.tube_exists("empty"), is_kept);
        fixture.at(100).tick();
        assert!(!fixture.tube_exists("empty"));
    }
}

#[test]
fn below_level_4_nothing_is_orphaned_or_taken_over() {
    let (mut fixture, job, worker, client) = reserved_elsewhere(3);
    fixture.apply_leader_command(LeaderCommand::SuspendIncarnation(worker.incarnation));
    assert_eq!(
        fixture.request(client, claim(Command::Delete { job })),
        CommandReply::NotFound
    );
    fixture.apply_leader_command(orphan_until(10));
    assert_eq!(fixture.state(job), "ready");
}

#[test]
fn the_incarnation_of_orphans_cannot_be_opened_from_level_5() {
    for (level, is_opened) in [(4, true), (FEATURE_LEVEL, false)] {
        let mut fixture = Fixture::at_level(level);
        let reserved = SessionId::ORPHAN.incarnation;
        fixture.apply_leader_command(LeaderCommand::OpenIncarnation(reserved));
        assert_eq!(
            fixture.machine.incarnation(reserved.node).is_some(),
            is_opened
        );
    }
}
