//! Listing, retrying and dismissing the jobs that a framework has given up on.

use serde_json::json;
use trellis_testkit::Release;

use super::{
    Shell,
    laravel::{job, uuid},
    proxy::drop_requests,
};

fn with_failed_jobs(shell: Shell, count: u32) -> Shell {
    shell.ok("tubes convert mail");
    (1..=count).for_each(|order| shell.give_up_on("mail", &job(order)));
    shell
}

#[test]
fn an_import_or_export_of_a_backup_lists_its_failed_jobs_as_a_loss() {
    let shell = with_failed_jobs(Shell::new(), 2);
    shell.ok("queues create other");
    shell.prints("backup save backup", "0 jobs and 2 failed jobs saved");
    shell.prints("export backup --binlog log", "2 failed jobs");
    let import = format!("import --backup backup --to {}", shell.cluster.address(0));
    shell.run(&import, "").expect_exit(1, "2 failed jobs");
    shell.ok(&format!("{import} --tube other"));
}

#[test]
fn every_view_shows_failed_jobs_or_points_to_them() {
    let shell = with_failed_jobs(Shell::new(), 2);
    for queue in ["mail", "ma*"] {
        for (command, text) in [
            ("queues failed", "order: 2\n"),
            ("queues failed --name Pay", "order: 2\n"),
            ("queues failed --name pay", r#"--name "App\\Pay""#),
            ("tubes jobs --state failed", "declined"),
            ("tubes peek --state failed", "\n  the middle"),
            ("queues causes --state failed", r"2 of App\Pay"),
            (
                "queues stats",
                "done 0, failed jobs 2, failed attempts 2, postponed 0",
            ),
            ("queues stats --range 1h", "failed attempts"),
            ("queues names", "failed jobs"),
            ("queues causes", "2 failed jobs"),
            ("queues dead-letters", "2 failed jobs"),
            ("queues retry", "2 failed jobs"),
            ("tubes kick", "2 failed jobs"),
            ("queues dismiss --dry-run", "would dismiss 2 jobs of mail"),
        ] {
            shell.prints(&format!("{command} {queue}"), text);
        }
    }
    shell.prints("top", "2 failed jobs");
    shell.prints("queues list", "failed jobs  status");
    shell.ok("queues create without-history");
    shell.prints("queues list", " -  idle");
    shell
        .run("queues purge mail --state failed", "")
        .expect_exit(64, "queues dismiss");
}

#[test]
fn the_list_of_failed_jobs_points_to_dead_letters_and_skips_healthy_queues() {
    let shell = with_failed_jobs(Shell::new(), 1);
    shell.ok("queues create healthy --history 1d");
    shell.ok(
        "queues create o$d --max-retries 0 --dead-letter-queue lo$t --create-dead-letter-queue",
    );
    shell.ok("queues send o$d 1");
    let pulled = shell.ok("queues pull o$d").out;
    let (lease, _) = pulled.split_once(' ').expect("a lease");
    shell.ok(&format!("queues fail o$d {lease} --error declined"));

    shell.prints("queues failed", "1 dead letter or buried job of '*'");
    shell.prints("queues failed o$d", "`trellis queues dead-letters 'o$d'`");
    shell.prints("queues failed o$d", "`trellis tubes convert 'o$d'`");
    shell.prints("queues failed lo$t", "died in other queues");
    shell.prints("queues retry lo$t --dry-run", "redrive 'lo$t'");
    assert_eq!(shell.ok("queues failed mail").err, "");

    let listed = shell.ok("queues failed --json").json();
    assert_eq!(listed["messages"].as_array().map(Vec::len), Some(1));
    for queue in ["healthy", "mail", "o$d"] {
        let searched = shell.ok(&format!("queues failed {queue} --json")).json();
        let histories = [&listed["histories"][queue], &searched["history"]];
        let [listed, searched] =
            histories.map(|history| (&history["bytes"], history["complete_since"].is_null()));
        assert!(listed == searched && listed.0.is_u64(), "{histories:?}");
    }
    // Only the queue with a failed job may be searched.
    let relay = drop_requests(shell.cluster.api_address(0), "GET /v1/queues/healthy/");
    shell.prints(&format!("queues failed --api {relay}"), "declined");
}

#[test]
fn expired_failed_jobs_are_shown_until_they_are_dismissed() {
    let shell = with_failed_jobs(Shell::new(), 2);
    shell.prints("queues set mail --failed-history 7d", "unlimited -> 604800");
    shell.prints("queues set mail --failed-history unlimited", "-> unlimited");
    assert!(shell.get("mail")["settings"]["failed_history_s"].is_null());
    shell.ok("queues set mail --history off --yes");
    shell.prints("queues stats mail", "expired failed jobs: 2");
    shell.prints("queues stats mail", "2 failed (including any that");
    shell.prints("queues failed mail", "2 failed jobs of mail expired");
    shell.prints("queues failed ma*", "dismiss 'ma*' --expired");
    assert_eq!(shell.get("mail")["status"]["code"], "failed_jobs");

    shell.ok("tubes convert mail");
    shell.give_up_on("mail", &job(3));
    shell.prints("queues dismiss mail --dry-run", "would dismiss 3 jobs");
    shell.prints("queues dismiss mail --expired", "dismissed: 2 jobs");
    let queue = shell.get("mail");
    assert_eq!(queue["expired_failed_jobs"], 0);
    assert_eq!(queue["failed_jobs"], 1);
}

#[test]
fn no_form_of_retry_repeats_work() {
    check_retries(Shell::new());
}

mod release_ca49d8d6 {
    use super::*;

    #[test]
    fn repeats_no_work_in_any_form_of_retry() {
        check_retries(Shell::with_server(&Release::V0_9.binary(), 1));
    }
}

#[test]
fn several_uuids_select_their_own_jobs() {
    let shell = with_failed_jobs(Shell::new(), 5);
    shell
        .run(&format!("queues dismiss mail {} {}", uuid(1), uuid(9)), "")
        .expect_exit(1, &format!("{} was not found", uuid(9)));
    shell.prints(
        &format!("queues dismiss mail {} {}", uuid(4), uuid(1)),
        "dismissed: 2 jobs",
    );
    shell.prints(
        &format!("queues retry * {} {}", uuid(2), uuid(5)),
        "retried: 2 jobs",
    );
    shell.prints("queues dismiss mail msg_3", "dismissed: 1 job");
    shell.prints("queues failed mail", "no matching");
}

fn check_retries(shell: Shell) {
    let shell = with_failed_jobs(shell, 6);
    shell.put("mail", &job(6));
    shell
        .run("queues retry mail --state failed", "")
        .expect_exit(1, "would retry 5 failed jobs of mail");
    shell.prints(
        "queues retry mail --state failed --limit 1",
        "retried: 1 job",
    );
    shell
        .run("queues retry mail 1", "")
        .expect_exit(1, "1 is already retried");
    shell.prints(&format!("queues retry * {}", uuid(2)), "retried: 1 job");
    shell.prints("queues dismiss mail msg_3", "dismissed: 1 job");
    shell.prints("queues show 3", "failed (dismissed)");
    assert_eq!(
        shell
            .ok("queues resend * --state failed --name Pay --yes --json")
            .json(),
        json!({"done": 2, "already_resent": 2, "not_kept": 0, "superseded": 1})
    );
    shell.prints("queues retry mail --state failed", "retried: 0 jobs");
    let repeated = shell.ok("queues retry mail --state failed --name Pay");
    assert!(!repeated.err.contains("did you mean"), "{repeated:?}");
    shell.prints("queues failed mail", "no matching");
    assert_eq!(shell.get("mail")["ready"], 5);
}

fn check_unchecked_retry(shell: &Shell, reason: &str) {
    for line in [
        "retry mail 1",
        "retry mail --state failed --yes",
        "resend mail --state failed --yes",
    ] {
        shell
            .run(&format!("queues {line}"), "")
            .expect_exit(1, reason)
            .expect_exit(1, "pass --force");
    }
    shell.prints("queues failed mail", "msg_1");
    assert_eq!(shell.get("mail")["ready"], 0);
    shell.prints("queues retry mail --state failed --yes --force", reason);
    shell.prints(
        "queues resend mail --state failed --yes",
        "1 skipped (already resent)",
    );
    assert_eq!(shell.get("mail")["ready"], 1);
}

#[test]
fn a_job_without_a_framework_id_needs_consent() {
    let shell = with_failed_jobs(Shell::new(), 0);
    shell.give_up_on("mail", "hello");
    check_unchecked_retry(&shell, "warning: cannot check 1 failed job");
}

#[test]
fn no_form_of_retry_sends_a_job_that_is_past_its_deadline() {
    let shell = with_failed_jobs(Shell::new(), 0);
    shell.give_up_on("mail", r#"{"displayName":"A","uuid":"a","retryUntil":1}"#);
    for (line, exit, dry_run_exit) in [
        ("queues retry mail 1", 1, 0),
        ("queues retry mail --state failed --yes", 0, 0),
        ("queues resend mail --state failed --yes", 0, 0),
        ("queues resend mail 1", 1, 1),
    ] {
        shell.run(line, "").expect_exit(exit, "queue:retry");
        shell
            .run(&format!("{line} --dry-run"), "")
            .expect_exit(dry_run_exit, "queue:retry");
    }
    assert_eq!(shell.get("mail")["ready"], 0);
    shell.give_up_on("mail", &job(2));
    shell.prints(
        "queues retry mail --state failed --limit 1",
        "retried: 1 job; 1 skipped (retryUntil has passed)",
    );
}

#[test]
fn a_retry_names_a_full_key_and_continues_with_other_queues() {
    let shell = with_failed_jobs(Shell::new(), 0);
    shell.ok("queues set mail --key-from /data/tenant --per-key-max-messages 1");
    (1..=2).for_each(|order| shell.give_up_on("mail", &job(order)));
    let retry = "queues retry * --state failed --yes";
    shell.run(retry, "").expect_exit(1, &uuid(0));
    shell.ok("tubes convert news");
    shell.give_up_on("news", &job(3));
    shell.run(retry, "").expect_exit(1, &uuid(0));
    assert_eq!(shell.get("news")["ready"], 1);
}

#[test]
fn a_limited_retry_continues_behind_a_full_key() {
    let shell = with_failed_jobs(Shell::new(), 0);
    shell.ok("queues set mail --key-from /data/tenant --per-key-max-messages 1");
    shell.give_up_on("mail", &job(1));
    for order in 2..=3 {
        shell.give_up_on("mail", &job(order).replace(&uuid(0), &uuid(order + 10)));
    }
    shell.put("mail", &job(4));
    for ready in 2..=3 {
        shell
            .run("queues retry mail --state failed --limit 1", "")
            .expect_exit(1, &uuid(0));
        assert_eq!(shell.get("mail")["ready"], ready);
    }
}
