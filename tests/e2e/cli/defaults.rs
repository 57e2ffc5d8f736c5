//! What happens to a user who changes no default, passes no `--yes` and has no terminal.

use std::process::Command;

use serde_json::{Value, json};
use trellis_testkit::process::{Cluster, free_port, temporary_dir};

use super::{Shell, numbers};

fn curl(arguments: &[&str]) -> String {
    let output = Command::new("curl")
        .args(["--silent", "--show-error", "--noproxy", "*"])
        .args(arguments)
        .output()
        .expect("curl is installed");
    assert!(output.status.success(), "{output:?}");
    String::from_utf8_lossy(&output.stdout).into_owned()
}

fn sqs(shell: &Shell, action: &str, request: &Value) -> String {
    curl(&[
        "--header",
        "Content-Type: application/x-amz-json-1.0",
        "--header",
        &format!("X-Amz-Target: AmazonSQS.{action}"),
        "--data",
        &request.to_string(),
        &format!("http://{}/", shell.cluster.api_address(0)),
    ])
}

/// Returns a shell whose node has an Adf port, and the URL of its actions.
fn shell_with_adf() -> (Shell, String) {
    let address = format!("127.0.0.1:{}", free_port().expect("a port"));
    let settings = [
        ("TRELLIS_PUSH_ALLOW", "127.0.0.0/8"),
        ("TRELLIS_ADF_LISTEN", &address),
    ];
    let shell = Shell {
        cluster: Cluster::builder()
            .settings(&settings)
            .start()
            .expect("a cluster"),
        directory: temporary_dir().expect("a directory"),
    };
    (shell, format!("http://{address}/queue"))
}

fn import_line(source: &Shell, target: &Shell) -> String {
    source.ok("backup save backup --force");
    let backup = source.path("backup");
    format!(
        "import --backup {} --to {}",
        backup.display(),
        target.cluster.address(0)
    )
}

fn retries(shell: &Shell, queue: &str) -> Value {
    let settings = &shell.get(queue)["settings"];
    json!([
        settings["max_retries"],
        settings["retry_delay_s"],
        settings["exhausted"]
    ])
}

#[test]
fn a_queue_keeps_a_job_without_retries_however_it_was_created() {
    let (shell, adf) = shell_with_adf();
    let api = shell.api();
    for line in [
        "queues create created",
        "queues create created-sqs --sqs",
        "queues set set --history 1d",
        "queues set source --dead-letter-queue cli-dead --create-dead-letter-queue",
        "queues set source --no-dead-letter-queue",
        "tubes convert converted",
        "schedules create monthly --cron @monthly --url http://127.0.0.1:9/",
        "webhooks remove schedule/monthly",
    ] {
        shell.ok(line);
    }
    let project = "[[queues.producers]]\nqueue = 'producer'\n\
        [[queues.consumers]]\nqueue = 'consumer'\ndead_letter_queue = 'file-dead'\n\
        [[queues.sqs]]\nqueue = 'file-sqs'\n";
    shell.apply_text(project).expect_exit(0, "4 changed");
    shell.ok("queues set consumer --no-dead-letter-queue");
    api.expect_ok("PUT", "/queues/put", json!({}));
    api.expect_ok("POST", "/queues/worker/convert", Value::Null);
    sqs(&shell, "CreateQueue", &json!({"QueueName": "sqs"}));
    curl(&[&format!("{adf}/createqueue.json?queue=adf&requestid=1")]);
    curl(&[
        "--data",
        "1",
        &format!("{adf}/rpush.json?queue=adf-push&requestid=2"),
    ]);
    shell.ok("queues purge adf-push --yes");
    let other = Shell::new();
    other.ok("queues create imported");
    shell.ok(&import_line(&other, &shell));

    let list = api.expect_ok("GET", "/queues", Value::Null);
    let queues = list["queues"].as_array().expect("queues").iter();
    let names: Vec<_> = queues
        .filter(|queue| queue["managed"] == true)
        .filter_map(|queue| queue["name"].as_str())
        .collect();
    assert_eq!(names.len(), 17, "{names:?}");
    for name in names {
        shell.ok(&format!(
            "queues set {name} --max-retries 1 --retry-delay 0"
        ));
        let id = shell.ok(&format!("queues send {name} 1")).out;
        shell.fail_messages(name, 1);
        shell.fail_messages(name, 1);
        let found = shell
            .ok(&format!("queues dead-letters {name} --json"))
            .json();
        assert_eq!(found["messages"][0]["id"], id.trim(), "{name}");
    }
}

#[test]
fn a_queue_that_drops_keeps_that_setting() {
    let shell = Shell::new();
    shell.ok("queues create old");
    shell.ok("queues set old --exhausted drop");
    shell.ok("queues set old --rate 5/s");
    shell.api().expect_ok("PUT", "/queues/old", json!({}));
    shell
        .apply_text("[[queues.consumers]]\nqueue = 'old'\nmax_retries = 3")
        .expect_exit(0, "");
    let target = Shell::new();
    target.ok(&import_line(&shell, &target));
    assert_eq!(retries(&target, "old"), json!([3, 5, "drop"]));

    shell.api().expect_ok(
        "PUT",
        "/queues/sqs",
        json!({"sqs": {}, "exhausted": "drop"}),
    );
    shell
        .api()
        .expect_ok("PUT", "/queues/sqs", json!({"sqs": {}}));
    assert_eq!(retries(&shell, "sqs"), json!([null, 0, "drop"]));
}

#[test]
fn a_created_dead_letter_queue_has_no_retention() {
    let shell = Shell::new();
    shell.ok("queues create a --sqs --max-retries 2 --dead-letter-queue a-dead --create-dead-letter-queue");
    let project = "[[queues.sqs]]\nqueue = 'b'\nmax_retries = 2\ndead_letter_queue = 'b-dead'";
    shell.apply_text(project).expect_exit(0, "2 changed");
    for source in ["a", "b"] {
        assert_eq!(shell.get(source)["settings"]["retention_s"], 4 * 86_400);
        let created = shell.get(&format!("{source}-dead"));
        assert!(
            created["sqs"].is_object() && created["settings"]["retention_s"].is_null(),
            "{created}"
        );
    }
}

#[test]
fn a_tube_delivers_as_before_unless_it_gets_a_retry_setting() {
    let shell = Shell::new();
    shell.ok("queues create dead");
    let like_a_tube = json!([null, 0, "bury"]);
    let cases = [
        ("--history 1d", "history = '1d'", &like_a_tube),
        ("--max-messages 9", "max_messages = 9", &like_a_tube),
        (
            "--key-from /a",
            "from_body = { key = ['/a'] }",
            &like_a_tube,
        ),
        (
            "--dead-letter-queue dead",
            "dead_letter_queue = 'dead'",
            &json!([3, 5, "bury"]),
        ),
        ("--max-retries 7", "max_retries = 7", &json!([7, 5, "bury"])),
    ];
    for (number, (flags, entry, expected)) in cases.into_iter().enumerate() {
        for state in ["idle", "busy"] {
            let [set, applied] = ["set", "applied"].map(|way| format!("{way}-{state}-{number}"));
            if state == "busy" {
                shell.ok(&format!("tubes put {set} job"));
                shell.ok(&format!("tubes put {applied} job"));
            }
            shell.ok(&format!("queues set {set} {flags}"));
            let project = format!("[[queues.consumers]]\nqueue = '{applied}'\n{entry}");
            shell.apply_text(&project).expect_exit(0, "1 changed");
            shell.apply_text(&project).expect_exit(0, "0 changed");
            assert_eq!(&retries(&shell, &set), expected, "{set}");
            assert_eq!(&retries(&shell, &applied), expected, "{applied}");
        }
    }

    shell.ok("tubes put busy job");
    let project = "[[queues.producers]]\nqueue = 'busy'\n[[queues.producers]]\nqueue = 'new'\n\
        [[queues.consumers]]\nqueue = 'hook'\nhistory = '1d'\nurl = 'http://127.0.0.1:9/'";
    shell.apply_text(project).expect_exit(0, "3 changed");
    assert_eq!(retries(&shell, "busy"), like_a_tube);
    assert_eq!(retries(&shell, "new"), json!([3, 5, "bury"]));
    assert_eq!(retries(&shell, "hook"), json!([3, 5, "bury"]));

    let project = "[[queues.consumers]]\nqueue = 'busy'\ndead_letter_queue = 'dead'";
    shell
        .apply_text(project)
        .expect_exit(0, "until you set a retry limit");
    assert_eq!(retries(&shell, "busy"), like_a_tube);
}

#[test]
fn a_conversion_sets_no_period_for_failed_jobs_and_another_history_keeps_one() {
    let shell = Shell::new();
    shell.ok("tubes convert mail");
    assert!(shell.get("mail")["settings"]["failed_history_s"].is_null());
    shell.ok("queues set mail --failed-history 7d");
    shell.ok("queues set mail --history 2h");
    shell
        .apply_text("[[queues.consumers]]\nqueue = 'mail'\nhistory = '3d'")
        .expect_exit(0, "1 changed");
    assert_eq!(
        shell.get("mail")["settings"]["failed_history_s"],
        7 * 86_400
    );
}

#[test]
fn a_script_loses_nothing_without_yes() {
    let shell = Shell::new();
    shell.ok("queues create q --history 1d --exhausted drop --dead-letter-queue dead --create-dead-letter-queue");
    shell
        .run("queues send q --lines", numbers(2))
        .expect_exit(0, "");
    shell.ok("queues purge q msg_1");
    let before = shell.get("q")["settings"].take();
    for (flags, entry) in [
        ("--retention 1s", "retention = '1s'"),
        ("--history off", "history = 'off'"),
        ("--no-dead-letter-queue", "dead_letter_queue = ''"),
    ] {
        shell
            .run(&format!("queues set q {flags}"), "")
            .expect_exit(1, "pass --yes");
        let project = format!(
            "[[queues.producers]]\nqueue = 'a'\n[[queues.consumers]]\nqueue = 'q'\n{entry}"
        );
        shell.apply_text(&project).expect_exit(1, "pass --yes");
        assert_eq!(shell.get("q")["settings"], before, "{flags}");
        assert_eq!(shell.get("a")["code"], "queue_not_found");
    }
    shell.ok("queues set q --retention 7d");
    let project = "[[queues.consumers]]\nqueue = 'q'\ndead_letter_queue = ''\nexhausted = 'drop'";
    shell.apply_text(project).expect_exit(0, "1 changed");
}

#[test]
fn deleting_a_queue_with_a_failed_job_needs_yes() {
    let shell = Shell::new();
    shell.ok("tubes convert mail");
    shell.ok("queues send mail 1");
    shell.ok("queues pull mail");
    let report = json!({"error": "card declined"});
    shell
        .api()
        .expect_ok("POST", "/queues/mail/messages/1/report", report);
    shell.ok("queues ack mail 1.1");
    shell
        .run("queues delete mail", "")
        .expect_exit(1, "1 failed job");
    assert_eq!(shell.get("mail")["failed_jobs"], 1);
    shell
        .ok("queues delete mail --yes")
        .expect_exit(0, "1 failed job");
}

#[test]
fn a_scripted_import_needs_yes_only_for_a_loss() {
    let source = Shell::new();
    source.ok("queues create keyed");
    source.ok("queues send keyed 1 --key ann");
    source.ok("queues create ordered --per-key-ordered");
    source.ok("queues send ordered 1 --key ann");
    source.ok("queues create simple");
    source.ok("queues send simple 1");
    source.ok("queues create drops --exhausted drop");
    source.ok("queues send drops 1");
    let target = Shell::new();
    target.ok("queues create drops --exhausted drop --max-retries 0");
    target.ok("queues create ordered");
    target.ok("queues create simple --max-retries 9");
    let from_backup = import_line(&source, &target);
    let live = format!(
        "import --from {} --to {}",
        source.cluster.address(0),
        target.cluster.address(0)
    );

    target
        .run(&format!("{from_backup} --tube ordered"), "")
        .expect_exit(1, "pass --yes");
    target
        .run(&format!("{from_backup} --tube drops"), "")
        .expect_exit(1, "pass --yes");
    source
        .run(&format!("{live} --tube keyed"), "")
        .expect_exit(1, "lose their keys");
    source
        .run("import --backup backup --out plain", "")
        .expect_exit(1, "pass --yes");
    assert!(!source.path("plain").exists());
    assert_eq!(source.get("keyed")["ready"], 1);
    assert_eq!(target.get("ordered")["ready"], 0);

    target.ok(&format!("{from_backup} --tube simple"));
    source.ok(&format!("{live} --tube simple"));
    target.ok(&format!(
        "{from_backup} --tube ordered --jobs-only --progress progress"
    ));
    assert_eq!(target.get("simple")["ready"], 2);
    assert_eq!(target.get("ordered")["ready"], 1);
}

#[test]
fn buried_jobs_show_in_the_status_and_in_refusals() {
    let shell = Shell::new();
    shell.ok(
        "queues create q --max-retries 0 --max-messages 3 --per-key-max-messages 1 --key-from /k",
    );
    let send = |key: &str| shell.run(&format!(r#"queues send q {{"k":"{key}"}}"#), "");
    send("ann").expect_exit(0, "");
    shell.fail_messages("q", 1);
    let status = shell.get("q")["status"].take();
    assert_eq!(status["needs_attention"], true);
    for part in ["Its buried jobs count", "1 job is buried"] {
        assert!(status["detail"].to_string().contains(part), "{status}");
    }
    send("ann").expect_exit(1, "buried jobs count");
    send("bob").expect_exit(0, "");
    let refusal = send("bob").expect_exit(1, "per_key.max_messages");
    assert!(!refusal.err.contains("buried"), "{refusal:?}");

    shell
        .run("queues send q --lines", numbers(2))
        .expect_exit(1, "the queue has 1");
    shell
        .run("tubes put q job", "")
        .expect_exit(1, "the queue has 1");
    let refusal = sqs(
        &shell,
        "SendMessage",
        &json!({"QueueUrl": "http://trellis/000000000000/q", "MessageBody": "1"}),
    );
    assert!(refusal.contains("buried jobs count"), "{refusal}");
    shell
        .ok("queues stats q")
        .expect_exit(0, "Buried jobs count toward that limit");
}
