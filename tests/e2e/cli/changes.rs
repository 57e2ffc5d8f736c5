//! Commands that change or discard data: confirmation prompts, dry runs, and what they report after
//! an interruption.

use std::{fs, path::Path};

use serde_json::{Value, json};
use trellis_testkit::{
    receiver::{Reaction, Receiver},
    wait_until,
};

use super::{Outcome, Shell, binary, numbers, proxy::Fault};

#[test]
fn a_retention_that_discards_messages_counts_them_and_asks_on_a_terminal() {
    check_retention_prompt(&Shell::new());
}

#[test]
fn shortening_the_history_asks_for_confirmation() {
    let shell = Shell::new();
    shell.ok("queues create q --history 1d --exhausted bury");
    shell
        .run("queues send q --lines", numbers(3))
        .expect_exit(0, "sent: 3");
    shell.ok("queues purge q --yes");
    let before = shell.get("q")["settings"].take();
    let project = "[[queues.consumers]]\nqueue = 'q'\nhistory = '30s'";
    fs::write(shell.path("q.toml"), project).expect("a file");
    for (line, warning) in [
        ("queues set q --history 30s", "up to 3 records"),
        ("queues set q --history off", "up to 3 records"),
        ("apply -f q.toml", "up to 3 records"),
    ] {
        on_terminal(&shell, line, "n\n")
            .expect_exit(1, warning)
            .expect_exit(1, "[y/N]");
        assert_eq!(shell.get("q")["settings"], before);
    }
    assert_eq!(shell.ok("queues set q --history 1h").err, "");
}

fn on_terminal(shell: &Shell, line: &str, reply: &str) -> Outcome {
    let line = format!("{} {line}", binary().display());
    let mut script = shell.command(Path::new("script"), reply.as_bytes());
    let child = script.args(["-qec", &line, "/dev/null"]).spawn();
    Outcome::wait_for(child.expect("script(1)"))
}

fn check_retention_prompt(shell: &Shell) {
    shell.ok("queues create q");
    shell
        .run("queues send q --lines", numbers(50))
        .expect_exit(0, "sent: 50");
    assert_eq!(shell.ok("queues set q --retention 1d").err, "");
    shell
        .ok("queues set q --retention 59s --dry-run")
        .expect_exit(0, "50 messages within a minute");
    wait_until("old messages", || {
        let preview = shell
            .ok("queues set q --retention 1s --dry-run --json")
            .json();
        (preview["discards"] == 50).then_some(()).ok_or(preview)
    });
    fs::write(
        shell.path("q.toml"),
        "[[queues.consumers]]\nqueue = 'q'\nretention_s = 1",
    )
    .expect("a file");
    for line in ["queues set q --retention 1s", "apply -f q.toml"] {
        on_terminal(shell, line, "n\n")
            .expect_exit(1, "50 messages")
            .expect_exit(1, "[y/N]");
        assert_eq!(shell.get("q")["settings"]["retention_s"], 86_400);
    }
    on_terminal(shell, "queues set q --retention 59s", "y\n")
        .expect_exit(0, "retention_s 86400 -> 59");
    shell
        .ok("apply -f q.toml --yes")
        .expect_exit(0, "50 messages")
        .expect_exit(0, "1 changed");
}

#[test]
fn a_pattern_that_spans_groups_is_refused_as_a_whole() {
    let shell = Shell::with_server(&binary(), 2);
    shell.ok("tubes place q2 --group 1");
    shell.ok("queues create q1");
    shell.ok("queues create q2");
    shell
        .run(
            "queues set q* --yes --dead-letter-queue dead --create-dead-letter-queue",
            "",
        )
        .expect_exit(1, "contradiction");
    assert_eq!(shell.get("dead")["code"], "queue_not_found");
    assert_eq!(
        shell.get("q1")["settings"]["dead_letter_queue"],
        Value::Null
    );
}

#[test]
fn an_interrupted_send_accounts_for_every_line() {
    let shell = Shell::new();
    shell.ok("queues create q");
    let send = |fault| {
        shell.interrupt(
            "queues send q --lines",
            &numbers(50_000),
            (2, "POST"),
            fault,
        )
    };
    let stopped = send(Fault::Signal);
    let sent = shell.get("q")["ready"].as_u64().expect("a count");
    stopped.expect_exit(
        75,
        &format!(
            "sent {sent} of 50000 messages; nothing was sent from line {} on",
            sent + 1
        ),
    );
    send(Fault::LostResponse).expect_exit(
        69,
        "sent 100 of 50000 messages; lines 101 to 200 may or may not",
    );
    shell.ok("queues create small --max-bytes 2");
    shell
        .run("queues send small --lines", "1\n\n333\n4\n5\n")
        .expect_exit(
            1,
            "sent 2 of 4 messages; nothing was sent from line 3 on, except line 4: the queue has reached",
        );
}

#[test]
fn an_interrupted_apply_reports_its_changes_and_secrets_and_can_be_continued() {
    let (shell, receiver) = (
        Shell::new(),
        Receiver::start(|_| Reaction::Respond(200, "")),
    );
    let mut file = format!(
        "[[queues.consumers]]\nqueue = 'a'\nurl = '{}'\n",
        receiver.url()
    );
    file.extend((100..200).map(|number| format!("[[queue]]\nname = 'q{number}'\n")));
    let apply = |fault| shell.interrupt("apply -f - --json", &file, (1, "PUT /v1/queues/q"), fault);
    apply(Fault::LostResponse)
        .expect_exit(69, "after 1 of 101 changes")
        .expect_exit(69, "q100: the change may or may not")
        .expect_exit(69, "whsec_");
    let report = apply(Fault::Signal).expect_exit(75, "interrupted").json();
    let done = report["queues"].as_array().expect("queues").len();
    shell
        .run("apply -f -", &file)
        .expect_exit(0, &format!("{} changed, {done} unchanged", 101 - done));
}

#[test]
fn apply_can_reverse_a_dead_letter_chain_and_remove_a_field_from_a_body() {
    let shell = Shell::new();
    let file = |dead_letters_of_a: &str, dead_letters_of_b: &str, body: &str| {
        format!(
            "[[queues.consumers]]\nqueue = 'a'\ndead_letter_queue = '{dead_letters_of_a}'\n\
         [[queues.consumers]]\nqueue = 'b'\ndead_letter_queue = '{dead_letters_of_b}'\n\
         [[schedules]]\nname = 's'\ncron = '@yearly'\nqueue = 'a'\nbody = {{ {body} }}"
        )
    };
    shell
        .run("apply -f -", file("", "a", "x = 1, y = 2"))
        .expect_exit(0, "3 changed");
    shell
        .run("apply -f -", file("b", "", "x = 1"))
        .expect_exit(0, "3 changed");
}

#[test]
fn a_webhook_keeps_its_grace_period_and_concurrency_and_a_schedule_shows_its_error() {
    let (shell, receiver) = (
        Shell::new(),
        Receiver::start(|_| Reaction::Respond(200, "")),
    );
    let url = receiver.url();
    shell.ok("queues create q");
    shell.ok(&format!("webhooks set q --url {url} --outage-grace 5m"));
    shell
        .ok(&format!("webhooks set q --url {url}"))
        .expect_exit(0, "up to 5m");
    let file = format!("[[queues.consumers]]\nqueue = 'q'\nurl = '{url}'\noutage_grace_s = 0");
    shell.run("apply -f -", &file).expect_exit(0, "1 changed");
    shell.run("apply -f -", &file).expect_exit(0, "0 changed");
    let queue = shell
        .api()
        .expect_ok("PUT", "/queues/q", json!({ "max_retries": 8 }));
    assert_eq!(queue["settings"]["concurrency"], 10);
    assert_eq!(queue["consumer"]["outage_grace_s"], 0);

    shell.ok("schedules create s --cron @yearly --queue q");
    shell
        .run("queues delete q", "")
        .expect_exit(1, "1 schedule sends to q, and will fail without it: s");
    shell.ok("queues delete q --yes");
    shell.ok("schedules list").expect_exit(0, "error: ");
}

#[test]
fn a_new_deduplication_id_keeps_the_mode_and_maximum_wait_of_each_queue() {
    let shell = Shell::new();
    shell.ok("queues create q.first --dedup-from /a --dedup-mode until-started");
    shell.ok("queues create q.last --dedup-from /a --dedup-max-wait 30");
    let rule = |queue: &str| {
        let path = format!("/queues/{queue}");
        shell.api().expect_ok("GET", &path, json!(null))["settings"]["from_body"]["dedup"].clone()
    };
    shell.ok("queues set q.* --dedup-from /b --yes");
    let until_started = json!({"id": ["/b"], "mode": "until_started"});
    let debounced = json!({"id": ["/b"], "mode": "latest", "max_wait_s": 30});
    assert_eq!(rule("q.first"), until_started);
    assert_eq!(rule("q.last"), debounced);

    let latest = json!({"id": ["/b"], "mode": "latest"});
    for (flags, expected) in [
        ("--dedup-mode latest", &debounced),
        ("--dedup-max-wait none", &latest),
        ("--dedup-max-wait 30", &debounced),
        ("--dedup-mode until-started", &until_started),
    ] {
        shell.ok(&format!("queues set q.last --dedup-from /b {flags}"));
        assert_eq!(rule("q.last"), *expected, "{flags}");
    }
}

#[test]
fn a_replaced_schedule_keeps_the_settings_that_are_omitted() {
    let shell = Shell::new();
    shell.ok("queues create q");
    let kept = json!({"zone": "Asia/Tokyo", "body": [1], "missed": "skip", "priority": 7});
    let mut first = kept.clone();
    first["cron"] = json!("0 4 * * *");
    first["queue"] = json!("q");
    shell.api().expect_ok("PUT", "/schedules/s", first);
    let replace = "schedules create s --replace --cron @yearly --queue q --json";
    let reset = json!({"zone": "UTC", "body": null, "missed": "once"});
    for (flags, expected) in [("", kept), (" --zone UTC --body null --missed once", reset)] {
        let schedule = shell.ok(&format!("{replace}{flags}")).json();
        for (field, value) in expected.as_object().expect("an object") {
            assert_eq!(schedule[field], *value, "{flags}: {schedule}");
        }
    }
    shell.ok("schedules create s --replace --at 2099-01-01T00:00:00Z --queue q");
}

#[test]
fn a_schedule_keeps_its_pause_and_its_headers_and_its_removal_offers_to_delete_its_runs() {
    let shell = Shell::new();
    let create = "schedules create s --cron @yearly --url http://127.0.0.1:1/";
    shell.ok("outgoing pause");
    shell.ok(create);
    shell.ok("schedules pause s");
    shell
        .ok(&format!("{create} --replace"))
        .expect_exit(0, "is paused");
    shell.ok("webhooks set schedule/s --url http://127.0.0.1:1/ -H Authorization:private");
    let moved = "[[schedules]]\nname = 's'\ncron = '@yearly'\nurl = 'http://127.0.0.1:2/'";
    let refused = shell.run("apply -f -", moved);
    assert!(refused.err.contains("--no-headers"), "{}", refused.err);

    shell.ok("schedules run s");
    shell
        .ok("schedules remove s")
        .expect_exit(0, "1 still being tried, 0 buried");
    shell.run(create, "").expect_exit(1, "an earlier schedule");
    shell.ok("queues delete schedule/s --yes");
    shell.ok(create);
    shell.ok("schedules run s");
    assert_eq!(
        shell.ok("schedules remove s --yes --json").json(),
        json!({"pending_runs": 1, "buried_runs": 0, "runs_deleted": true})
    );
    shell.ok(create);
}

#[test]
fn deleting_a_large_queue_reports_all_its_messages() {
    check_large_deletion(&Shell::new());
}

fn check_large_deletion(shell: &Shell) {
    shell.ok("queues create q");
    shell
        .run("queues send q --lines", numbers(11_000))
        .expect_exit(0, "sent");
    shell.ok("queues pull q");
    shell
        .ok("queues delete q --yes")
        .expect_exit(0, "deleted queue q and 11000 messages");
    assert_eq!(shell.get("q")["code"], "queue_not_found");
}

#[test]
fn a_limited_redrive_keeps_the_order_of_a_key_with_mixed_priorities() {
    let shell = Shell::new();
    shell.ok("queues create q --per-key-ordered --max-retries 0 --dead-letter-queue dead --create-dead-letter-queue");
    for number in 1..=3 {
        let priority = 10 - number;
        shell.ok(&format!(
            "queues send q {number} --key k --priority {priority}"
        ));
        shell.ok("queues pull q");
        shell.ok(&format!("queues fail q {number}.1"));
    }
    for number in 1..=3 {
        shell.ok("queues redrive dead --limit 1");
        let pulled = shell.ok("queues pull q --json").json()["messages"][0].take();
        assert_eq!(pulled["body"], number);
        let lease = pulled["lease_id"].as_str().expect("a lease");
        shell.ok(&format!("queues ack q {lease}"));
    }
}
