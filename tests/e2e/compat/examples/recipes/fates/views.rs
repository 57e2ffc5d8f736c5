//! Compares the API, the CLI, the metrics and the dashboard with a framework's record.

use std::fmt::Debug;

use serde_json::{Value, json};
use trellis_testkit::wait_until;

use super::{
    super::Shell,
    tally::{Tallies, Tally},
};

pub(super) fn wait_for_counts(shell: &Shell, expected: &Tallies) {
    let sum = Tally::sum(expected);
    wait_for("the API's names", expected, || {
        by_name(&shell.get("queues/emails/names"))
    });
    wait_for("the CLI's names", expected, || {
        by_name(&cli(shell, "names emails"))
    });
    wait_for("the API's totals", &sum, || {
        totals(&shell.stats("emails"), &shell.queue("emails"))
    });
    wait_for("the CLI's totals", &sum, || {
        totals(
            &cli(shell, "stats emails"),
            &cli(shell, "list")["queues"][0],
        )
    });
    wait_for("the metrics", &sum, || metrics(shell));
}

/// Checks the lists of failed jobs, and the dashboard's counts. `failed` has the name and the error
/// of each job that must be listed.
pub(super) fn assert_lists(shell: &Shell, expected: &Tallies, failed: &[(&str, &str)]) {
    let api = shell.get("'queues/emails/search?state=failed&unresolved=true'");
    for list in [api, cli(shell, "failed emails")] {
        let jobs = list["messages"].as_array().expect("a list of jobs");
        assert_eq!(jobs.len(), failed.len(), "{list}");
        for (name, error) in failed {
            let is_it = |job: &Value| job["name"] == *name && job.to_string().contains(error);
            assert!(jobs.iter().any(is_it), "no {name} in {list}");
        }
    }
    let names = expected.iter().map(|(name, tally)| {
        json!({
            "name": name,
            "succeeded": tally.succeeded,
            "failedAttempts": tally.failed_attempts,
            "postponed": tally.postponed,
            "failedJobs": tally.failed_jobs,
        })
    });
    let expected = json!({"names": names.collect::<Vec<_>>(), "failed": failed});
    shell.write("expected.json", &expected.to_string());
    shell.run(r#"sh "$TESTS"/dashboard/run.sh fates.js http://127.0.0.1:11303 <expected.json"#);
}

fn wait_for<T: Debug + PartialEq>(view: &str, expected: &T, read: impl Fn() -> T) {
    wait_until(&format!("{view} to be {expected:?}"), || {
        let shown = read();
        (shown == *expected).then_some(()).ok_or(shown)
    });
}

fn cli(shell: &Shell, command: &str) -> Value {
    let output = shell.run(&format!("trellis queues {command} --json"));
    serde_json::from_str(&output).expect(&output)
}

fn number(object: &Value, field: &str) -> u64 {
    object[field]
        .as_u64()
        .unwrap_or_else(|| panic!("no {field} in {object}"))
}

fn by_name(response: &Value) -> Tallies {
    let rows = response["names"].as_array().expect("a list of names");
    rows.iter()
        .map(|row| {
            let tally = Tally {
                succeeded: number(row, "done"),
                failed_attempts: number(row, "failed") - number(row, "postponed"),
                postponed: number(row, "postponed"),
                failed_jobs: number(row, "failed_jobs"),
            };
            (row["name"].as_str().expect("a name").to_owned(), tally)
        })
        .collect()
}

fn totals(stats: &Value, queue: &Value) -> Tally {
    Tally::from_counters(
        |name| number(&stats["totals"], name),
        number(queue, "failed_jobs"),
    )
}

fn metrics(shell: &Shell) -> Tally {
    let text = shell.run("curl http://127.0.0.1:11302/metrics");
    // A missing series counts as 0. The series of failed jobs exists only if the queue has some.
    let value = |series: &str| {
        let found = text.lines().find_map(|line| line.strip_prefix(series));
        found.map_or(0, |value| value.trim().parse().expect(value))
    };
    Tally::from_counters(
        |event| {
            value(&format!(
                r#"trellis_queue_messages_total{{queue="emails",event="{event}"}}"#
            ))
        },
        value(r#"trellis_queue_failed_jobs{queue="emails"}"#),
    )
}
