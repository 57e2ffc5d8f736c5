//! `trellis import --backup` restores managed queues.

use std::fs;

use serde_json::{Value, json};
use trellis_testkit::{
    Release,
    receiver::{Reaction, Receiver},
    user::text,
    wait_until,
};

use super::{
    Shell, binary, numbers,
    proxy::{Fault, drop_requests},
};

/// Saves a backup of `source` and returns the line that imports it into `target`.
fn import_line(source: &Shell, target: &Shell) -> String {
    source.ok("backup save backup --force");
    format!(
        "import --backup {} --to {}",
        source.path("backup").display(),
        target.cluster.address(0)
    )
}

/// Returns a cluster whose queue `ledger` has two dead letters, a key that is blocked by a retry,
/// and a redriven message that is queued after a newer one.
fn ledger_fixture() -> Shell {
    let shell = Shell::new();
    shell.ok("queues create ledger --per-key-ordered --retry-delay 1h --dead-letter-queue failed --create-dead-letter-queue");
    for number in 1..=5 {
        shell.ok(&format!(
            "queues send ledger {number} --key k --label n={number}"
        ));
    }
    for (lease, end) in [
        ("1.1", "dead"),
        ("2.1", "dead"),
        ("3.1", "dead"),
        ("4.1", "fail"),
    ] {
        shell.ok("queues pull ledger").expect_exit(0, lease);
        shell.api().expect_ok(
            "POST",
            "/queues/ledger/settle",
            json!({ end: [{ "lease_id": lease, "error": "declined" }] }),
        );
    }
    shell.ok("queues redrive failed msg_1");
    // This body exceeds the size limit of a beanstalkd put.
    shell
        .run(
            "queues send ledger --raw --key k --priority 7",
            vec![0xff; 100_000],
        )
        .expect_exit(0, "msg_6");
    shell
}

/// Returns a queue's settings and its ready, delayed and dead messages, without IDs and times.
fn contents(shell: &Shell, queue: &str) -> Value {
    let states = ["ready", "delayed", "dead"].map(|state| {
        let mut messages = shell.get(&format!("{queue}/messages?state={state}"))["messages"].take();
        for message in messages.as_array_mut().expect("messages") {
            for field in ["/id", "/sent_at", "/ready_in_ms", "/died/at"] {
                message.pointer_mut(field).map(Value::take);
            }
        }
        messages
    });
    json!([shell.get(queue)["settings"], states])
}

#[test]
fn queues_are_restored_with_settings_history_and_order_in_another_group() {
    let (source, target) = (ledger_fixture(), Shell::with_server(&binary(), 2));
    source.ok("queues set failed --closed --max-messages 1");
    let import = import_line(&source, &target);
    target.ok("tubes place ledger --group 1");
    target
        .run(&import, "")
        .expect_exit(1, "nothing was imported");
    assert_eq!(target.get("failed")["code"], "queue_not_found");
    target.ok("tubes place failed --group 1");
    source
        .run(
            &format!("{import} --api {}", source.cluster.api_address(0)),
            "",
        )
        .expect_exit(1, "does not belong");
    // In the source's shell, `TRELLIS_API` names the source cluster. The import must still use the
    // target's API.
    for queue in ["failed", "ledger"] {
        let report = source
            .ok(&format!(
                "{import} --tube {queue} --progress {queue}.txt --json"
            ))
            .json();
        assert_eq!(
            (&report["lost"], &report["created"]),
            (&json!([]), &json!([queue]))
        );
    }
    for queue in ["failed", "ledger"] {
        assert_eq!(contents(&target, queue), contents(&source, queue));
    }
    assert_eq!(
        target.ok("queues pull ledger").out,
        "",
        "the retry blocks its key"
    );
    target
        .ok("queues redrive failed --yes")
        .expect_exit(0, "returned: 2 messages\n");
}

#[test]
fn an_import_into_a_purged_queue_keeps_its_settings_and_checks_its_capacity() {
    let shell = ledger_fixture();
    let before = contents(&shell, "ledger");
    let import = import_line(&shell, &shell) + " --tube ledger --progress progress";
    shell.ok("queues purge ledger --state ready --yes");
    shell.ok("queues purge ledger --state delayed --yes");
    shell.ok("queues set ledger --max-messages 3");
    shell
        .run(&import, "")
        .expect_exit(1, "max_messages is 3, and the import needs 4");
    shell.ok("queues set ledger --max-messages 4");
    shell.ok(&import).expect_exit(0, "keeps max_messages 4");
    assert_eq!(contents(&shell, "ledger")[1], before[1]);
}

/// `tests/folders/write-managed.sh` describes the backup.
#[test]
fn a_backup_of_0_1_0_keeps_ttr_burial_and_a_paused_webhook() {
    let target = Shell::new();
    Release::V0_1.unpack(target.directory.path());
    let to = target.cluster.address(0);
    target
        .ok(&format!(
            "import --backup backup.trellis --tube limited --tube hook --to {to}"
        ))
        .expect_exit(0, "hook is paused");
    let buried = target.get("limited/messages?state=dead")["messages"][0].take();
    assert_eq!(
        [&buried["body"], &buried["error"]],
        [&json!(5), &json!("broken")]
    );
    // The put's own time to run is 600 s, and the queue's is 77 s.
    let pulled = target.ok("queues pull limited --json").json();
    assert!(
        pulled["messages"][0]["lease_ends_in_ms"].as_u64() > Some(500_000),
        "{pulled}"
    );

    assert!(target.get("hook")["pause_left_s"].as_u64() > Some(3_600));
    let receiver = Receiver::start(|_| Reaction::Respond(200, ""));
    target.ok(&format!("webhooks set hook --url {}", receiver.url()));
    target.ok("queues resume hook");
    let delivery = wait_until("a delivery", || receiver.deliveries().pop().ok_or(()));
    let secret = fs::read_to_string(target.path("secret")).expect("a file of the archive");
    let signer = standardwebhooks::Webhook::new(&secret).expect("a secret");
    let timestamp = delivery
        .header("webhook-timestamp")
        .parse()
        .expect("a time");
    assert_eq!(
        signer
            .sign(delivery.header("webhook-id"), timestamp, b"11")
            .expect("a signature"),
        delivery.header("webhook-signature")
    );
}

#[test]
fn targets_that_cannot_hold_a_queue_say_what_is_lost() {
    let (source, target) = (ledger_fixture(), Shell::new());
    let import = format!("{} --jobs-only", import_line(&source, &target));
    for line in [
        &format!("{import} --dry-run"),
        &import,
        "import --backup backup --out copy --yes",
        "export backup --binlog log",
    ] {
        source
            .ok(&format!("{line} --tube failed"))
            .expect_exit(0, "queue settings")
            .expect_exit(0, "dead-letter origins of 2 messages")
            .expect_exit(0, "labels of 2");
    }
    assert_eq!(target.get("failed")["ready"], 2);
}

#[test]
fn every_copy_lists_the_schedules_and_pauses_that_it_loses() {
    let source = Shell::new();
    let target = Shell::new();
    for line in [
        "queues create reports",
        "queues pause reports",
        "schedules create yearly --cron @yearly --queue reports",
        "tubes put mail hello",
        "tubes pause mail",
        "tubes put other hello",
    ] {
        source.ok(line);
    }
    let import = import_line(&source, &target);
    let as_plain_tube =
        "reports: lost in the copy: queue settings, its schedules (yearly), its pause";
    for (line, exit, of_queue) in [
        (&*import, 1, "reports: its schedules (yearly) are lost"),
        ("import --backup backup --out copy", 1, as_plain_tube),
        ("export backup --binlog log", 0, as_plain_tube),
    ] {
        source
            .run(line, "")
            .expect_exit(exit, of_queue)
            .expect_exit(exit, "mail: lost in the copy: its pause");
    }
    source.ok(&format!("{import} --tube other"));
}

#[test]
fn an_import_without_a_progress_file_is_repeated_only_with_consent() {
    let source = Shell::new();
    let target = Shell::new();
    source.ok("tubes put mail hello");
    let import = import_line(&source, &target);
    source.ok(&import);
    // The target cannot be asked for the job once a worker has finished it.
    target.ok("tubes clear mail --yes");
    for (flag, exit) in [
        ("", 1),
        (" --jobs-only", 1),
        (" --dry-run", 0),
        (" --yes", 0),
    ] {
        source
            .run(&format!("{import}{flag}"), "")
            .expect_exit(exit, "would then run twice");
    }
    assert_eq!(target.get("mail")["ready"], 1);
}

#[test]
fn an_imported_webhook_keeps_its_headers_and_id_prefix() {
    let (source, target) = (Shell::new(), Shell::new());
    let receiver = Receiver::start(|_| Reaction::Respond(200, ""));
    source.ok("queues create hook");
    source.ok(&format!(
        "webhooks set hook --url {} --header X-Tenant:a --id-prefix eu-",
        receiver.url()
    ));
    let import = import_line(&source, &target);
    target
        .ok(&format!("{import} --dry-run"))
        .expect_exit(0, "empty queues: hook");
    target.ok(&import);
    target.ok("queues resume hook");
    target.ok("queues send hook 1");
    let delivery = wait_until("a delivery", || receiver.deliveries().pop().ok_or(()));
    assert_eq!(delivery.header("x-tenant"), "a");
    assert!(delivery.header("webhook-id").starts_with("eu-msg_"));
}

#[test]
fn an_imported_webhook_does_not_repeat_the_ids_of_its_source() {
    let source = Shell::new();
    let target = Shell::new();
    let receiver = Receiver::start(|_| Reaction::Respond(200, ""));
    source.ok("queues create hook");
    source.ok(&format!("webhooks set hook --url {}", receiver.url()));
    target.ok(&import_line(&source, &target));
    let [old, new] =
        [source, target].map(|shell| shell.get("hook")["consumer"]["id_prefix"].take());
    assert!(new.is_string() && new != old, "{old} became {new}");
}

#[test]
fn an_interrupted_import_says_what_it_did_and_continues_without_duplicates() {
    let (source, target) = (Shell::new(), Shell::new());
    source.ok("queues create q --max-messages 9000");
    source
        .run("queues send q --lines", numbers(5_000))
        .expect_exit(0, "sent");
    let import = import_line(&source, &target) + " --progress progress --json";
    let run = |fault| target.interrupt(&import, "", (3, "POST /v1/queues/q/import"), fault);
    let report = run(Fault::Signal).expect_exit(75, "interrupted").json();
    assert_eq!(report["moved"], target.get("q")["ready"]);
    assert_eq!(report["unfinished"], json!(["q"]));
    assert_eq!(
        run(Fault::LostResponse).expect_exit(0, "").json()["doubled"],
        json!([])
    );
    assert_eq!(target.get("q")["ready"], 5_000);
    assert_eq!(contents(&target, "q"), contents(&source, "q"));
}

#[test]
fn a_progress_file_hides_no_jobs_of_another_source_or_from_a_new_target() {
    let source = Shell::new();
    let target = Shell::new();
    source.ok("queues create q");
    source.ok("queues send q 1");
    let import = import_line(&source, &target) + " --progress progress";
    target.ok(&import).expect_exit(0, "1 job copied");

    // A later backup of the same cluster continues the import.
    source.ok("queues send q 2");
    source.ok("queues create unused");
    source.ok("backup save backup --force");
    target
        .ok(&format!("{import} --jobs-only --dry-run"))
        .expect_exit(0, "1 job would be imported");
    target
        .ok(&import)
        .expect_exit(0, "skipping 1 job")
        .expect_exit(0, "1 job copied");

    let other = Shell::new();
    let old_address = target.cluster.address(0).to_string();
    let new_address = other.cluster.address(0).to_string();
    let progress = fs::read_to_string(target.path("progress")).expect("the progress file");
    let moved = progress.replace(&old_address, &new_address);
    let to_other = import.replace(&old_address, &new_address);
    // A file of 0.9.0 names no cluster, so only the target's count of jobs can disprove it.
    let without_cluster = |text: &str| -> String {
        let lines = text.split_inclusive('\n');
        lines.filter(|line| !line.starts_with("cluster ")).collect()
    };
    fs::write(other.path("progress"), without_cluster(&moved)).expect("a file");
    other
        .run(&to_other, "")
        .expect_exit(64, "never had that many");
    fs::write(target.path("progress"), without_cluster(&progress)).expect("a file");
    target.ok(&import).expect_exit(0, "names no cluster");

    other.ok("queues create q");
    other.ok("queues send q 3");
    other.ok("queues send q 4");
    fs::write(other.path("progress"), moved).expect("a file");
    for flags in ["", " --dry-run"] {
        other
            .run(&format!("{to_other}{flags}"), "")
            .expect_exit(64, "is another cluster");
    }
    other.ok(&format!(
        "backup save {} --force",
        source.path("backup").display()
    ));
    target
        .run(&import, "")
        .expect_exit(64, "belongs to another source");
    assert_eq!(target.get("q")["ready"], 2);
}

#[test]
fn a_progress_file_recognizes_a_job_that_has_changed_its_queue() {
    let source = Shell::new();
    let target = Shell::new();
    source.ok("queues create dead");
    source.ok("queues create q --dead-letter-queue dead --max-retries 0");
    source.ok("queues send q 1");
    let import = import_line(&source, &target) + " --progress progress";
    target.ok(&import).expect_exit(0, "1 job copied");

    source.ok("queues pull q --visibility-timeout 60 --wait 1s");
    source.ok("queues ack q 1.1 --retry");
    assert_eq!(source.get("dead")["ready"], 1);
    source.ok("backup save backup --force");
    target.ok(&import).expect_exit(0, "skipping 1 job");
    assert_eq!(target.get("dead")["ready"], 0);
}

#[test]
fn an_export_says_when_its_backup_was_taken() {
    let shell = Shell::new();
    shell.ok("backup save backup");
    shell
        .ok("export backup --binlog log")
        .expect_exit(0, "from the backup of 20");
}

#[test]
fn an_import_of_some_tubes_does_not_call_the_source_empty() {
    let source = Shell::new();
    let target = Shell::new();
    let from = source.cluster.address(0);
    let import = format!("import --from {from} --to {}", target.cluster.address(0));
    target.ok(&import).expect_exit(0, "no jobs left\n");
    target
        .ok(&format!("{import} --tube mail"))
        .expect_exit(0, "other tubes were not checked");
}

#[test]
fn an_import_that_cannot_check_its_permissions_does_not_call_the_source_empty() {
    let source = Shell::new();
    let target = Shell::new();
    let from = drop_requests(source.cluster.address(0), "pause-tube +");
    target
        .ok(&format!(
            "import --from {from} --to {} --yes",
            target.cluster.address(0)
        ))
        .expect_exit(0, "cannot check whether")
        .expect_exit(0, "other tubes were not checked");
}

#[test]
fn the_import_route_checks_permissions_and_every_message_first() {
    let shell = Shell::new();
    shell.ok("queues create q");
    let import = |permission: &str, mut message: Value| {
        let created = shell.api().expect_ok(
            "POST",
            "/tokens",
            json!({ "name": "test", "rights": [permission] }),
        );
        let bearer = format!("Bearer {}", text(&created["token"]));
        message["body_base64"] = text(&message["body_base64"]).into();
        let request = json!({ "messages": [{ "body_base64": "" }, message] });
        text(
            &shell
                .api()
                .request_with_headers(
                    "POST",
                    "/queues/q/import",
                    &[("Authorization", &bearer), ("Via", "proxy")],
                    &request,
                )
                .1["code"],
        )
    };
    assert_eq!(import("produce:q", json!({})), "not_allowed");
    for (message, code) in [
        (
            json!({ "died": { "queue": "other", "reason": "attempts" } }),
            "not_allowed",
        ),
        (json!({ "body_base64": "?" }), "malformed"),
        (
            json!({ "body_base64": "A".repeat(800_000) }),
            "batch_too_large",
        ),
        (json!({ "key": "" }), "malformed"),
        (json!({ "attempt": u32::MAX }), "malformed"),
        (json!({ "buried": true, "delay_ms": 1 }), "contradiction"),
    ] {
        assert_eq!(import("admin:q", message), code);
    }
    assert_eq!(shell.get("q")["ready"], 0);
    assert_eq!(import("admin:q", json!({})), "");
    shell.ok("queues set q --closed");
    assert_eq!(import("admin:q", json!({})), "queue_closed");
}

#[test]
fn limited_tokens_can_plan_and_never_import_into_another_cluster() {
    let drill = Shell::new();
    let token = |name: &str, permission: &str| {
        drill
            .ok(&format!(
                "token create {name} --rights {permission} --file access.toml"
            ))
            .out
    };
    let (reader, owner) = (token("reader", "read"), token("owner", "admin:q"));
    let access = drill.path("access.toml").display().to_string();
    let settings = [
        ("TRELLIS_API_AUTH", "all"),
        ("TRELLIS_ADMIN_ACCESS", &access),
    ];
    let production = super::Cluster::builder()
        .settings(&settings)
        .start()
        .expect("a cluster");
    let run = |token: &str, line: &str| {
        let mut command = drill.command(&super::binary(), b"");
        command
            .env("TRELLIS_API", production.api_address(0).to_string())
            .env("TRELLIS_TOKEN", token.trim())
            .args(line.split(' '));
        super::Outcome::wait_for(command.spawn().expect("it starts"))
    };
    run(&reader, "queues set q --max-retries 9 --dry-run").expect_exit(0, "not validated");
    for line in ["queues create q", "queues send q 1", "backup save saved"] {
        drill.ok(line);
    }
    let import = format!(
        "import --backup saved --tube q --tube absent --progress progress --to {}",
        drill.cluster.address(0)
    );
    drill
        .run(&import.replace("--tube q ", ""), "")
        .expect_exit(1, "absent");
    run(&owner, &import).expect_exit(0, "absent");
    assert_eq!(drill.get("q")["ready"], 2);
}

#[test]
fn delayed_messages_of_a_key_become_due_in_order() {
    let (source, target) = (Shell::new(), Shell::new());
    source.ok("queues create q --per-key-ordered");
    source
        .run("queues send q --lines --key k --delay 1h", numbers(2_500))
        .expect_exit(0, "sent");
    target.ok(&import_line(&source, &target));
    // This list is sorted by due time.
    let (mut bodies, mut cursor) = (Vec::new(), Some(String::new()));
    while let Some(after) = cursor {
        let page = target.get(&format!("q/messages?state=delayed&limit=100{after}"));
        let messages = page["messages"].as_array().expect("messages");
        bodies.extend(
            messages
                .iter()
                .map(|message| message["body"].as_u64().expect("a number")),
        );
        cursor = page["next"].as_str().map(|next| format!("&cursor={next}"));
    }
    assert_eq!(bodies, (1..=2_500).collect::<Vec<_>>());
}

#[test]
fn a_live_import_warns_of_the_queues_that_an_interruption_could_empty() {
    let source = Shell::new();
    let target = Shell::new();
    let import = format!(
        "import --from {} --to {}",
        source.cluster.address(0),
        target.cluster.address(0)
    );
    source.ok("tubes put plain a");
    source.ok("tubes put converted a");
    source.ok("tubes convert converted --yes");
    source.ok("queues create drops --max-retries 0 --exhausted drop");
    source.ok("queues create moves --dead-letter-queue converted");
    source.ok("queues create buries --exhausted bury");
    source.ok("queues create expires --max-retries unlimited --retention 1h");
    source.ok("queues send drops 1");

    let safe = source.ok(&format!("{import} --tube plain --tube converted --dry-run"));
    assert!(!safe.err.contains("warning"), "{safe:?}");
    // In the target's shell, `TRELLIS_API` names the target, whose settings must not be used.
    let dry_run = target.ok(&format!("{import} --dry-run --json"));
    let lost = dry_run.json()["lost"].to_string();
    for warnings in [lost, dry_run.err, source.ok(&format!("{import} --yes")).err] {
        for expected in [
            "drops: if the import is interrupted, messages at the retry limit are dropped",
            "moves: if the import is interrupted, messages at the retry limit move to the dead",
            "buries: if the import is interrupted, messages at the retry limit are buried",
            "expires: if the import is interrupted, messages that stay behind are dropped",
            "`trellis backup save`, and then `trellis export` or `trellis import --backup`",
        ] {
            assert!(warnings.contains(expected), "{expected}: {warnings}");
        }
        assert!(!warnings.contains("cannot read"), "{warnings}");
    }
}
