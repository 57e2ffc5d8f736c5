//! Drives a job to each of its possible outcomes, or *fates*, and compares what Trellis shows with
//! what the framework has recorded. `tests/clients/php/recipes/fates` defines the steps for each
//! framework.

mod application;
mod disruptions;
mod reports;
mod tally;
mod views;

use self::{
    application::Application,
    tally::{Tallies, Tally},
};
use super::{Page, in_namespace};

/// For each job outcome under test, the job class and the shell commands that produce the outcome.
/// A framework retries all failed jobs at once, so `RetriedByFramework` must precede the entries
/// that leave a failed job.
const FATES: [(&str, &str); 8] = [
    ("Success", "send $job; work succeed 1"),
    (
        "SuccessAfterRetries",
        "send $job; work throw 2; work succeed 1",
    ),
    (
        "RetriedByFramework",
        "send $job; work throw 3; retry_in_framework",
    ),
    ("GivenUp", "send $job; work throw 3"),
    ("Postponed", "send $job; work postpone 2; work succeed 1"),
    ("TimedOut", "time_out $job"),
    (
        "WorkerKilled",
        "send $job; work die 1 || test $? = 137; work succeed 1",
    ),
    (
        "RetriedInTrellis",
        "send $job; work throw 3; retry_in_trellis $job",
    ),
];

#[test]
fn laravel() {
    in_namespace(
        "recipes::fates::laravel",
        || (),
        |shell| {
            let _servers = super::laravel::set_up(
                shell,
                &mut Page::section("docs/recipes/laravel.md", "laravel"),
            );
            let app = Application::new(shell, "laravel");
            check_fates(
                &app,
                &[("GivenUp", reports::ERROR), ("TimedOut", "has timed out")],
                None,
            );
            reports::assert_timeouts_are_reported(&app);
            app.run("fail_on_another_connection");
            reports::check_delivery(&app);
        },
    );
}

#[test]
fn symfony() {
    in_namespace(
        "recipes::fates::symfony",
        || (),
        |shell| {
            let _servers =
                super::symfony::set_up(shell, &mut Page::read("docs/recipes/symfony.md"));
            let app = Application::new(shell, "symfony");
            check_fates(
                &app,
                &[("GivenUp", reports::ERROR)],
                Some("RetriedInTrellis"),
            );
            reports::check_delivery(&app);
        },
    );
}

/// Produces each job outcome in [`FATES`], and checks that Trellis and the framework agree on it.
/// `failed` lists the job classes that must end as failed, with their errors. `gap` names a class
/// with a documented mismatch: the framework still lists its job as failed after it has succeeded.
fn check_fates(app: &Application<'_>, failed: &[(&str, &str)], gap: Option<&str>) {
    // Process the one job that the application's setup left in the queue.
    app.run("work succeed 1");
    let mut expected = Tallies::new();
    for (job, steps) in FATES {
        app.run(&format!("job={job}; {steps}"));
        expected = app.record();
        if let Some(tally) = gap.and_then(|job| expected.get_mut(job)) {
            assert_eq!(
                tally.failed_jobs, 1,
                "the recipe names a gap that is closed"
            );
            tally.failed_jobs = 0;
        }
        let has_failed = failed.iter().any(|(name, _)| *name == job);
        assert_eq!(expected[job].failed_jobs, u64::from(has_failed), "{job}");
        views::wait_for_counts(app.shell, &expected);
    }
    views::assert_lists(app.shell, &expected, failed);

    let before = FATES.map(|(job, _)| app.successes(job));
    app.run("retry_everything");
    let queue = app.shell.queue("emails");
    assert!(queue["ready"] == 0 && queue["delayed"] == 0, "{queue}");
    let record = app.record();
    views::wait_for_counts(app.shell, &record);
    views::assert_lists(app.shell, &record, &[]);

    println!(
        "\n{:20} succeeded  failed attempts  postponed  failed jobs  run by a retry of everything",
        app.framework
    );
    for ((job, _), before) in FATES.into_iter().zip(before) {
        let Tally {
            failed_attempts,
            postponed,
            failed_jobs,
            ..
        } = expected[job];
        let (after, is_gap) = (app.successes(job), gap == Some(job));
        let note = if is_gap {
            " (a gap that the recipe names)"
        } else {
            ""
        };
        println!(
            "{job:20} {before:9}  {failed_attempts:15}  {postponed:9}  {failed_jobs:11}  {}{note}",
            after - before
        );
        assert_eq!(after, 1 + u64::from(is_gap), "successes of {job}");
    }
}
