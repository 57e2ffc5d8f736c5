//! Workers that outlive their node: orphaned reservations, takeovers and pauses.

use trellis_queue::{Answer, Command, FEATURE_LEVEL, LEVEL_3, LeaderCommand, Setting, Verdict};
use trellis_types::{JobId, Priority, Seconds, SessionId, Timestamp};

use crate::story::{Story, origin, put};

/// A job with a TTR of 60 s that a worker of node 2 has reserved, and a client of node 1.
fn reserved_elsewhere(level: u32) -> (Story, JobId, SessionId, SessionId) {
    let mut story = Story::begins();
    story.set(Setting::FeatureLevel(level));
    let (worker, client) = (story.person_at(origin(2, 1)), story.person());
    let job = story.put(client, "mail");
    assert_eq!(story.takes(worker, &["mail"]), Some(job));
    (story, job, worker, client)
}

fn claim(command: Command) -> Command {
    Command::Claim(Box::new(command))
}

fn orphan_until(seconds: u64) -> LeaderCommand {
    LeaderCommand::OrphanOrigin {
        origin: origin(2, 1),
        until: Timestamp(seconds * 1_000),
    }
}

#[test]
fn every_command_takes_over_from_a_suspended_or_ended_origin() {
    let (job, priority, delay) = (JobId(1), Priority(0), Seconds(0));
    for failure in [LeaderCommand::SuspendOrigin(origin(2, 1)), orphan_until(10)] {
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
            let (mut story, _, _, client) = reserved_elsewhere(FEATURE_LEVEL);
            story.leader(failure.clone());
            assert_ne!(
                story.answer(client, claim(command.clone())),
                Answer::NotFound
            );
            assert_eq!(story.state(job), state, "{command:?}");
            if state == "reserved" {
                assert_eq!(story.job(job).holder, Some(client));
            }
        }
    }
}

#[test]
fn a_resumed_worker_has_lost_the_job_that_was_taken_over() {
    let (mut story, job, worker, client) = reserved_elsewhere(FEATURE_LEVEL);
    story.leader(LeaderCommand::SuspendOrigin(worker.origin));
    assert_eq!(
        story.answer(client, claim(Command::Touch { job })),
        Answer::Touched
    );
    story.leader(LeaderCommand::ResumeOrigin(worker.origin));
    assert_eq!(story.delete(worker, job), Answer::NotFound);
    assert_eq!(
        story.answer(worker, claim(Command::Delete { job })),
        Answer::HeldBy(client)
    );
}

#[test]
fn a_claim_for_the_job_of_an_active_origin_skips_the_later_commands() {
    let (mut story, job, worker, client) = reserved_elsewhere(FEATURE_LEVEL);
    let verdicts = story.batch(vec![
        (client, claim(Command::Delete { job })),
        (client, put("mail", 0, 0, 60, "next")),
    ]);
    assert_eq!(
        verdicts,
        [Verdict::Answer(Answer::HeldBy(worker)), Verdict::Skipped]
    );
    assert_eq!(story.job(job).holder, Some(worker));
}

#[test]
fn an_orphaned_reservation_ends_with_its_grace_period_or_ttr() {
    for (grace, end) in [(10, 10), (3_600, 60)] {
        let (mut story, job, _, client) = reserved_elsewhere(FEATURE_LEVEL);
        story.waits(client, &["mail"]);
        story.leader(orphan_until(grace));
        story.at(end).tick();
        assert_eq!(story.gets(client), None);
        story.at(end + 1).tick();
        assert_eq!(story.gets(client), Some(job));
        assert_eq!(story.job(job).timeouts, 0);
    }
}

#[test]
fn a_pause_outlasts_the_origin_of_its_only_worker() {
    for (level, is_kept) in [(LEVEL_3, false), (FEATURE_LEVEL, true)] {
        let (mut story, _, worker, client) = reserved_elsewhere(level);
        story.uses(worker, "empty");
        assert_eq!(story.pause(client, "empty", 100), Answer::Paused);
        story.leader(LeaderCommand::ExpireOrigin(worker.origin));
        assert_eq!(story.exists("empty"), is_kept);
        story.at(100).tick();
        assert!(!story.exists("empty"));
    }
}

#[test]
fn below_level_4_nothing_is_orphaned_or_taken_over() {
    let (mut story, job, worker, client) = reserved_elsewhere(LEVEL_3);
    story.leader(LeaderCommand::SuspendOrigin(worker.origin));
    assert_eq!(
        story.answer(client, claim(Command::Delete { job })),
        Answer::NotFound
    );
    story.leader(orphan_until(10));
    assert_eq!(story.state(job), "ready");
}
