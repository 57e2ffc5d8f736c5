//! Tests of failure reports (ADR 0040), and of an operator's pause.

use trellis_queue::{FEATURE_LEVEL, Feature};

use super::*;

fn report(exit: Option<CheckedExit>) -> Disposition {
    Disposition::Report(FailureReport {
        error: "why".to_owned(),
        will_retry: false,
        exit,
        expected_attempt: None,
    })
}

fn converted_tube(level: u32) -> (Fixture, SessionId) {
    let (mut fixture, client) = setup_at_level(level);
    let policy = Policy {
        max_retries: None,
        retry_delay: Seconds(0),
        history: Some(Seconds(3_600)),
        ..Policy::default()
    };
    fixture.configure_queue(client, "q", policy);
    (fixture, client)
}

impl Fixture {
    /// Returns the number of all failed jobs, and of the unresolved ones.
    fn failed_jobs(&self) -> (u64, u64) {
        let (_, totals) = self.machine.settings(&name("q")).expect("a queue");
        (
            totals.given_up,
            self.machine.failed_jobs(&name("q"), Default::default()),
        )
    }

    pub(super) fn report(&mut self, session: SessionId, job: JobId, attempt: u32) -> ManagedReply {
        self.settle_as(session, job, attempt, report(None))
    }

    pub(super) fn settle_as(
        &mut self,
        session: SessionId,
        job: JobId,
        attempt: u32,
        disposition: Disposition,
    ) -> ManagedReply {
        let item = Settlement {
            job,
            attempt,
            disposition,
            response: None,
        };
        let command = SettleCommand {
            tube: name("q"),
            items: vec![item],
            receipt_handles: false,
        };
        self.managed_reply(session, Command::Settle(Box::new(command)))
    }
}

#[test]
fn a_report_belongs_to_one_attempt_and_changes_no_delivery() {
    let (mut fixture, client) = setup_at_level(FEATURE_LEVEL);
    let policy = Policy {
        retry_delay: Seconds(0),
        ..Policy::default()
    };
    fixture.configure_queue(client, "q", policy);
    let job = fixture.put(client, "q");
    let [applied, unknown] = [SettleOutcome::Applied, SettleOutcome::Unknown]
        .map(|outcome| ManagedReply::Settled(vec![outcome]));
    assert_eq!(
        fixture.report(client, job, 0),
        unknown,
        "it has had no attempt"
    );
    fixture.reserve_job(client, job);
    let before = fixture.job(job);
    assert_eq!(fixture.report(client, job, 0), applied);
    assert_eq!(fixture.job(job), before);
    for expected in [("why", 1), ("", 2)] {
        fixture.release(client, job, 0, 0);
        let message = fixture.machine.message(job).expect("the message");
        assert_eq!((&*message.error, message.failures), expected);
        fixture.reserve_job(client, job);
    }
    fixture.delete(client, job);
    assert_eq!(
        fixture.report(client, job, 3),
        unknown,
        "the queue keeps no history"
    );
}

#[test]
fn a_report_does_not_mark_an_attempt_that_began_after_the_expected_one() {
    let level = Feature::ConditionalReports.level();
    for (level, expected_attempt, outcome, failed_jobs) in [
        (level, 1, SettleOutcome::Stale(2), 0),
        (level, 2, SettleOutcome::Applied, 1),
        // The previous release does not know the field.
        (level - 1, 1, SettleOutcome::Applied, 1),
    ] {
        let (mut fixture, client) = converted_tube(level);
        let job = fixture.put(client, "q");
        fixture.reserve_job(client, job);
        fixture.release(client, job, 0, 0);
        fixture.reserve_job(client, job);
        let report = Disposition::Report(FailureReport {
            error: "why".to_owned(),
            expected_attempt: Some(expected_attempt),
            ..FailureReport::default()
        });
        let reply = fixture.settle_as(client, job, 0, report);
        assert_eq!(reply, ManagedReply::Settled(vec![outcome]));
        fixture.delete(client, job);
        assert_eq!(fixture.failed_jobs(), (failed_jobs, failed_jobs));
    }
}

#[test]
fn only_a_lasting_pause_keeps_an_unused_tube_until_it_ends() {
    for lasting in [false, true] {
        let (mut fixture, client) = setup_at_level(FEATURE_LEVEL);
        fixture.add_reference(client, "mail");
        let (tube, delay) = (name("mail"), Seconds(60));
        fixture.request(
            client,
            Command::PauseTube {
                tube,
                delay,
                lasting,
            },
        );
        fixture.remove_reference(client, "mail");
        assert_eq!(fixture.tube_exists("mail"), lasting);
        assert!(!fixture.at(60).tick().tube_exists("mail"));
    }
}

#[test]
fn a_failed_job_counts_once_however_often_nodes_report_and_resolve_it() {
    let (mut fixture, client) = converted_tube(FEATURE_LEVEL);
    let [late, early] = [false, true].map(|is_early| {
        let job = fixture.put(client, "q");
        fixture.reserve_job(client, job);
        if is_early {
            fixture.report(client, job, 0);
        }
        fixture.delete(client, job);
        job
    });
    let (segment, _) = fixture.machine.history_segments(&name("q"))[0];
    let exit = CheckedExit {
        location: RecordLocation {
            segment,
            position: 0,
        },
        checked_at: fixture.machine.now(),
        bytes: 0,
    };
    for second in [1, 2, 119, 121, 200] {
        fixture
            .at(second)
            .settle_as(client, late, 1, report(Some(exit)));
        fixture.settle_as(
            client,
            early,
            1,
            Disposition::Resolve(FailureResolution::Dismissed, exit),
        );
        assert_eq!(fixture.failed_jobs(), (2, 1), "at {second} s");
    }
    assert_eq!(fixture.at(4_000).tick().failed_jobs(), (2, 1));
}

#[test]
fn a_release_without_an_error_postpones_a_job_of_a_converted_tube() {
    for level in [Feature::FailureReports.level(), FEATURE_LEVEL] {
        let (mut fixture, client) = converted_tube(level);
        let job = fixture.put(client, "q");
        for minute in 1..=4 {
            fixture.at(60 * minute).reserve_job(client, job);
            fixture.release(client, job, 0, 0);
        }
        let machine = &fixture.machine;
        let activity = machine
            .activity(&name("q"), machine.now())
            .expect("a queue");
        let expected = if Feature::FailedJobs.is_enabled_at(level) {
            (0, 3)
        } else {
            (4, 0)
        };
        assert_eq!(
            (
                activity.recent.failed_attempts(),
                activity.postponing_minutes
            ),
            expected
        );
        assert_eq!(activity.recent.failed, 4);
    }
}
