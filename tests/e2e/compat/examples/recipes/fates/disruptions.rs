//! Checks that no job stops its queue, whether it ends its worker or dispatches with a value that
//! a node refuses.

use trellis_testkit::wait_until;

use super::{
    super::{Page, in_namespace, laravel, symfony},
    application::Application,
};
use crate::compat::examples::assert_contains;

#[test]
fn in_laravel() {
    in_namespace(
        "recipes::fates::disruptions::in_laravel",
        || (),
        |shell| {
            let _servers = laravel::set_up(
                shell,
                &mut Page::section("docs/recipes/laravel.md", "laravel"),
            );
            let app = Application::new(shell, "laravel");
            check_disruptions(&app);
            assert_waits(&app, "work hang 1 --timeout=2", "has timed out");

            // This timeout nearly always falls between a `put` and its reply.
            app.run("send TimedOut; work fan_out 1 --timeout=2 || test $? = 137");
            wait_for_count(&app, "in_flight", 0);
            assert_eq!(shell.queue("emails")["ready"], 0);
        },
    );
}

#[test]
fn in_symfony() {
    in_namespace(
        "recipes::fates::disruptions::in_symfony",
        || (),
        |shell| {
            let _servers = symfony::set_up(shell, &mut Page::read("docs/recipes/symfony.md"));
            check_disruptions(&Application::new(shell, "symfony"));
        },
    );
}

fn check_disruptions(app: &Application<'_>) {
    // Process the one job that the application's setup left in the queue.
    app.run("work succeed 1");
    assert_waits(app, "work exhaust 1", "Allowed memory size");
    assert_waits(app, "work exit 1", "the worker exited during the job");

    // The end of a child process must neither release the job nor report it.
    app.run("send Postponed; work fork 1");
    assert_eq!(app.successes("Postponed"), 1);
    assert_eq!(app.shell.queue("emails")["delayed"], 0);
    assert_eq!(app.shell.queue("emails")["failed_jobs"], 0);

    // The same worker must go on to run the job that was dispatched with a negative delay.
    let before = app.successes("Success");
    app.run("send Postponed; work dispatch_late 2");
    assert_eq!(app.successes("Success"), before + 1);

    app.run("send Postponed; work dispatch_far 1");
    assert_contains(&app.run("cat journal"), "delay in seconds must be between");
    assert_eq!(app.successes("Postponed"), 3);
    assert_eq!(app.shell.queue("emails")["ready"], 0);
}

/// Runs `work`, which ends the worker. The job must name `cause`, and let the next job pass.
fn assert_waits(app: &Application<'_>, work: &str, cause: &str) {
    let before = app.successes("Success");
    app.run(&format!("send WorkerKilled; send Success; {work} || true"));
    wait_for_count(app, "delayed", 1);
    let failure = app.shell.queue("emails")["last_failure"].to_string();
    assert_contains(&failure, cause);
    app.run("work succeed 1");
    assert_eq!(app.successes("Success"), before + 1);
    app.run("trellis queues retry emails --state delayed --yes; work succeed 1");
    assert_eq!(app.shell.queue("emails")["failed_jobs"], 0);
}

fn wait_for_count(app: &Application<'_>, state: &str, count: u64) {
    wait_until(&format!("{count} {state} jobs"), || {
        let queue = app.shell.queue("emails");
        (queue[state] == count).then_some(()).ok_or(queue)
    });
}
