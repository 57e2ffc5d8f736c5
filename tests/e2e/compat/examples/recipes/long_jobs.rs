//! Checks the workers of the recipes for Python, Go and Node.js with a job that runs until the test
//! ends it.

use trellis_testkit::wait_until;

use super::{Shell, crash};

/// The commands of a recipe.
pub(super) struct Recipe {
    /// Changes the worker, so that it prints `working` and waits for the file `finish` before it
    /// sends a mail.
    pub(super) slow_down: &'static str,
    pub(super) worker: &'static str,
    /// Takes an address.
    pub(super) producer: &'static str,
}

pub(super) fn check(shell: &Shell, recipe: &Recipe) {
    shell.run(recipe.slow_down);
    shell.run("trellis queues purge emails --in-flight --yes");
    let start_worker = |name| {
        let worker = shell.spawn(name, &format!("echo $$ >pid; exec {}", recipe.worker));
        worker.wait_for_output("working");
        worker
    };
    let wait_for = |state: &str, count: u64| {
        wait_until(&format!("{count} jobs to be {state}"), || {
            let queue = shell.queue("emails");
            (queue[state] == count).then_some(()).ok_or(queue)
        });
    };
    let failures = || shell.stats("emails")["totals"]["failed"].take();
    let failures_before = failures();

    // Only `touch` keeps this job beyond its TTR.
    let body = r#"{"to":"long@example.com"}"#;
    let put = format!(
        r"use emails\r\nput 7 0 3 {}\r\n{body}\r\nquit\r\n",
        body.len()
    );
    shell.run(&format!("printf '{put}' | nc 127.0.0.1 11300"));
    let stopped = start_worker("stopped-worker");
    shell.run("sleep 5");
    assert_eq!(shell.queue("emails")["in_flight"], 1);
    shell.run("kill $(cat pid)");
    wait_for("ready", 1);
    drop(stopped);
    shell.run("trellis queues purge emails --yes");

    shell.run(&format!("{} long@example.com", recipe.producer));
    let worker = start_worker("long-worker");
    (0..3).for_each(|node| crash(shell, node, || ()));
    shell.run("touch finish");
    worker.wait_for_output("sent mail to long@example.com");
    wait_for("in_flight", 0);
    assert_eq!(shell.queue("emails")["ready"], 0);
    assert_eq!(worker.output().matches("working").count(), 1);
    assert_eq!(failures(), failures_before);
}
