//! Bulk actions say what they skip, and each dead letter is listed and counted once.

use serde_json::{Value, json};

use super::{Shell, numbers};

/// Returns a shell whose queue `orders` has four dead letters. In the queue `failed`, `msg_1` is
/// buried, `msg_2` awaits a retry, and the others are ready.
fn with_dead_letters() -> Shell {
    let shell = Shell::new();
    shell.ok("queues create failed --max-retries 0 --retry-delay 1h");
    shell.ok("queues create orders --max-retries 0 --dead-letter-queue failed");
    shell
        .run("queues send orders --lines", numbers(4))
        .expect_exit(0, "");
    shell.fail_messages("orders", 4);
    shell.fail_messages("failed", 1);
    shell.ok("queues set failed --max-retries 1");
    shell.fail_messages("failed", 1);
    shell
}

/// Lists dead letters in pages of one, each with a new process.
fn listed(shell: &Shell, pattern: &str) -> Vec<String> {
    let mut ids = Vec::new();
    let mut cursor = String::new();
    loop {
        let page = shell
            .ok(&format!(
                "queues dead-letters {pattern} --json --limit 1{cursor}"
            ))
            .json();
        let messages = page["messages"].as_array().expect("messages");
        ids.extend(messages.iter().map(|message| message["id"].to_string()));
        match page["next"].as_str() {
            Some(next) => cursor = format!(" --cursor {next}"),
            None => break,
        }
    }
    ids.sort();
    ids
}

fn counted(shell: &Shell, pattern: &str) -> u64 {
    let report = shell.ok(&format!("queues causes {pattern} --json")).json();
    let queues = report["queues"].as_object().expect("queues").values();
    let causes = queues.flat_map(|queue| queue["causes"].as_array().expect("causes"));
    causes.filter_map(|cause| cause["count"].as_u64()).sum()
}

fn reasons(report: &Value) -> Vec<(&str, u64)> {
    let entries = report["skip_reasons"].as_array().expect("reasons").iter();
    entries
        .filter_map(|entry| entry["reason"].as_str().zip(entry["count"].as_u64()))
        .collect()
}

#[test]
fn each_dead_letter_is_listed_and_counted_once_whatever_becomes_of_its_source() {
    let shell = with_dead_letters();
    let all: Vec<_> = (1..=4).map(|id| format!("\"msg_{id}\"")).collect();
    for change in [
        "queues stats orders",
        "queues delete orders",
        "queues create orders",
    ] {
        shell.ok(change);
        assert_eq!(listed(&shell, "failed"), all, "after {change}");
        assert_eq!(
            shell.ok("queues causes failed --json").json()["causes"][0]["count"],
            4
        );
        for pattern in ["*", "f*"] {
            assert_eq!(listed(&shell, pattern), all, "{pattern} after {change}");
            assert_eq!(counted(&shell, pattern), 4, "{pattern} after {change}");
        }
    }
}

#[test]
fn a_pattern_retries_each_dead_letter_once_and_in_its_source() {
    for flags in ["--yes", "--limit 9"] {
        let shell = with_dead_letters();
        let line = format!("queues retry * {flags} --json");
        assert_eq!(shell.ok(&format!("{line} --dry-run")).json()["count"], 4);
        assert_eq!(shell.ok(&line).json(), json!({"done": 4}));
        assert_eq!(shell.get("orders")["ready"], 4);
    }
}

#[test]
fn dead_letters_that_cannot_return_fail_the_command() {
    let shell = with_dead_letters();
    shell.ok("queues set orders --closed");
    for line in [
        "redrive failed --yes",
        "redrive failed --limit 9",
        "retry orders --yes",
    ] {
        let outcome = shell
            .run(&format!("queues {line} --json"), "")
            .expect_exit(1, "--closed=false");
        assert_eq!(reasons(&outcome.json()), [("source_closed", 4)], "{line}");
    }
    shell.ok("queues delete orders");
    let outcome = shell
        .run("queues redrive failed --yes --json", "")
        .expect_exit(1, "orders does not exist");
    assert_eq!(reasons(&outcome.json()), [("source_missing", 4)]);
}

#[test]
fn a_named_job_that_is_skipped_fails_the_command() {
    let shell = with_dead_letters();
    shell.ok("queues pull failed").expect_exit(0, "3.2");
    let outcome = shell
        .run("queues retry orders 3 4 msg_4 99 --json", "")
        .expect_exit(1, "msg_99");
    let report = outcome.json();
    assert_eq!(report["done"], 1);
    assert_eq!(
        reasons(&report),
        [("in_flight_elsewhere", 1), ("not_found", 1)]
    );
    shell
        .run("queues redrive orders 4", "")
        .expect_exit(1, "only dead letters");
    shell.ok("queues purge orders 4 msg_4");
}

#[test]
fn a_move_leaves_buried_and_running_jobs_unless_asked() {
    let shell = Shell::new();
    shell.ok("queues create old --max-retries 0 --processing-timeout 1h");
    shell.ok("queues create new");
    shell
        .run("queues send old --lines --key k", numbers(2))
        .expect_exit(0, "");
    shell
        .run("queues send old --lines", numbers(4))
        .expect_exit(0, "");
    shell.fail_messages("old", 3);
    shell.ok("queues pull old");
    shell
        .ok("queues move old --to new --dry-run")
        .expect_exit(0, "would move 2 messages");
    let report = shell.ok("queues move old --to new --yes --json").json();
    assert_eq!([&report["done"], &report["skipped"]], [2, 4]);
    assert_eq!(reasons(&report), [("in_flight", 1), ("buried", 3)]);
    assert_eq!(shell.get("old")["buried"], 3);

    shell.ok("queues move old msg_1 --to new");
    shell.ok("queues move old --to new --state dead --yes");
    assert_eq!(shell.get("new")["ready"], 5);
}

#[test]
fn a_pattern_moves_dead_letters_back_to_a_source_that_it_matches() {
    let shell = with_dead_letters();
    let report = shell
        .ok("queues move * --state dead --to orders --yes --json")
        .json();
    assert_eq!(report, json!({"done": 4}));
}

#[test]
fn an_action_mentions_the_dead_letters_that_it_does_not_reach() {
    let shell = with_dead_letters();
    for line in [
        "queues retry f* --dry-run",
        "queues purge f* --state dead --dry-run",
    ] {
        shell
            .ok(line)
            .expect_exit(0, "`trellis queues redrive failed`");
    }
    shell.ok("queues pull failed");
    let report = shell.ok("queues redrive failed --yes --json").json();
    assert_eq!(reasons(&report), [("in_flight", 1)]);
}

#[test]
fn the_dry_run_of_a_move_shows_a_job_behind_many_buried_ones() {
    let shell = Shell::new();
    shell.ok("queues create old --max-retries 0");
    shell.ok("queues create new");
    shell
        .run("queues send old --lines --key k", numbers(6))
        .expect_exit(0, "");
    shell.fail_messages("old", 5);
    shell
        .ok("queues move old --to new --dry-run")
        .expect_exit(0, "msg_6");
}
