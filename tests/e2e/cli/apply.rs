//! `trellis apply`, which creates and updates queues, webhooks and schedules from a project file.

use std::{fs, process::Command, time::Duration};

use serde_json::{Value, json};
use trellis_testkit::{
    admin::{get, http_request},
    process::{Cluster, temporary_dir, trellis_binary},
    user::user,
};

/// A project file with a byte order mark and CRLF line endings, as a Windows editor saves it.
const PROJECT: &str = "\u{feff}[[queues.producers]]\r\nbinding = \"MAIL\"\r\nqueue = \"mail\"\r\n\r\n\
    [[queues.consumers]]\r\nqueue = \"mail\"\r\nmax_retries = 7\r\ndead_letter_queue = \"failed\"\r\n\r\n\
    [[queue]]\r\nname = \"orders\"\r\n";

#[test]
fn a_file_is_applied_once_and_the_second_time_changes_nothing() {
    let binary = trellis_binary().expect("the binary was built");
    let cluster = Cluster::builder().start().expect("a cluster");
    let dir = temporary_dir().expect("a directory");
    let file = dir.path().join("project.toml");
    fs::write(&file, PROJECT).expect("written");
    let apply = |extra_args: &[&str]| {
        let output = Command::new(&binary)
            .arg("apply")
            .arg("-f")
            .arg(&file)
            .args(extra_args)
            .env("TRELLIS_API", cluster.api_address(0).to_string())
            .output()
            .expect("the command starts");
        let out = String::from_utf8_lossy(&output.stdout).into_owned();
        (
            output.status.code(),
            out + &String::from_utf8_lossy(&output.stderr),
        )
    };
    let queues = || {
        let list = get(cluster.api_address(0), "/v1/queues").expect("a response");
        let list: Value = serde_json::from_str(&list).expect("JSON");
        let queues = list["queues"].as_array().expect("queues").iter();
        let managed = queues.filter(|queue| queue["managed"] == true);
        managed
            .map(|queue| queue["name"].as_str().unwrap_or_default().to_owned())
            .collect::<Vec<_>>()
    };
    let expected = "binding is ignored: programs refer to queues by name\n\
        queue failed: new\n\
        queue mail: new: dead_letter_queue failed, max_retries 7\n\
        queue orders: new\n";
    let planned = format!("{expected}dry run: 3 to change, 0 unchanged\n");
    let (code, printed) = apply(&["--dry-run"]);
    let (policies, steps): (String, String) = printed
        .split_inclusive('\n')
        .partition(|line| line.starts_with("  "));
    assert_eq!((code, steps), (Some(0), planned));
    assert!(
        policies.contains("after 4 failures, it is buried"),
        "{policies}"
    );
    assert_eq!(queues(), Vec::<String>::new());
    let done = format!("{expected}3 changed, 0 unchanged\n");
    assert_eq!(apply(&[]), (Some(0), done));
    assert_eq!(queues(), ["failed", "mail", "orders"]);

    let (code, printed) = apply(&["--json"]);
    let printed: Value = serde_json::from_str(&printed).expect("JSON");
    let changes = printed["queues"].as_array().expect("queues").iter();
    let changes: Vec<_> = changes.map(|queue| queue["change"].clone()).collect();
    assert_eq!(
        (code, json!(changes)),
        (Some(0), json!(["none", "none", "none"]))
    );

    fs::write(&file, PROJECT.replace("= 7", "= 2")).expect("written");
    let (_, printed) = apply(&[]);
    assert!(
        printed.contains("queue mail: changed: max_retries 7 -> 2\n"),
        "{printed}"
    );
    fs::write(&file, PROJECT.replace("= 7", "= 'unlimited'")).expect("written");
    let (_, printed) = apply(&["--dry-run"]);
    assert!(
        printed.contains("max_retries 2 -> unlimited\n"),
        "{printed}"
    );
    fs::write(&file, PROJECT.replace("\"failed\"", "\"mail\"")).expect("written");
    let (code, printed) = apply(&[]);
    assert_eq!(code, Some(1));
    assert!(
        printed.contains("mail: ") && printed.contains("dead_letter_loop"),
        "{printed}"
    );
    fs::write(&file, "[[queue]]\nnam = \"x\"").expect("written");
    let (code, printed) = apply(&[]);
    assert_eq!(code, Some(64));
    assert!(printed.contains("project.toml: line "), "{printed}");
}

/// Whichever entry is refused, each queue is either absent or has the settings that the file
/// declares.
#[test]
fn a_partly_refused_file_leaves_no_queue_with_the_wrong_settings() {
    let binary = trellis_binary().expect("the binary was built");
    let cluster = Cluster::builder().start().expect("a cluster");
    let dir = temporary_dir().expect("a directory");
    let file = dir.path().join("project.toml");
    let apply = |text: &str| {
        fs::write(&file, text).expect("written");
        let mut apply = Command::new(&binary);
        apply.arg("apply").arg("-f").arg(&file);
        apply.env("TRELLIS_API", cluster.api_address(0).to_string());
        let output = apply.output().expect("the command starts");
        let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
        (output.status.code(), stderr)
    };
    let current_settings = |queue: &str| {
        let path = format!("/v1/queues/{queue}");
        let address = cluster.api_address(0);
        let found =
            http_request(address, "GET", &path, "", Duration::from_secs(10)).expect("a response");
        let output: Value = serde_json::from_str(&found.body).expect("JSON");
        let current_settings =
            ["max_retries", "dead_letter_queue"].map(|name| output["settings"][name].clone());
        match found.status {
            200 => Some(current_settings),
            _ => {
                assert_eq!(output["code"], "queue_not_found");
                None
            }
        }
    };
    // Each queue uses the next one as its dead-letter queue.
    let names = ["a", "b", "c", "d"];
    let queue = |name: &str, retries: u32, dead_letters: &str| {
        format!(
            "[[queues.consumers]]\nqueue = \"{name}\"\nmax_retries = {retries}\n\
             dead_letter_queue = \"{dead_letters}\"\n"
        )
    };
    let text = |refused: Option<usize>| {
        let next = names.iter().skip(1).chain(["failed"].iter());
        let sections = names.iter().zip(next).enumerate();
        let sections = sections.map(|(index, (name, next))| {
            // 1,001 exceeds the limit for `max_retries`.
            let retries = if refused == Some(index) { 1_001 } else { 7 };
            queue(name, retries, next)
        });
        sections.collect::<String>()
    };
    let expected_settings = |index: usize| {
        let next = names.get(index + 1).unwrap_or(&"failed");
        [json!(7), json!(next)]
    };
    for refused in (0..names.len()).rev() {
        let (code, stderr) = apply(&text(Some(refused)));
        assert_eq!(code, Some(1), "{stderr}");
        assert!(
            stderr.contains(&format!("{}: ", names[refused])),
            "{stderr}"
        );
        for (index, name) in names.iter().enumerate() {
            let found = current_settings(name);
            assert!(
                found.is_none() || found == Some(expected_settings(index)),
                "{name}: {found:?}"
            );
        }
    }
    assert_eq!(apply(&text(None)).0, Some(0));
    for (index, name) in names.iter().enumerate() {
        assert_eq!(current_settings(name), Some(expected_settings(index)));
    }

    let cycle = queue("x", 1, "y") + &queue("y", 1, "x");
    let (code, stderr) = apply(&cycle);
    assert!(
        code == Some(1) && stderr.contains("dead_letter_loop"),
        "{stderr}"
    );
    assert_eq!((current_settings("x"), current_settings("y")), (None, None));
}

const WEBHOOK_AND_SCHEDULES: &str = r#"
[[queues.consumers]]
queue = "hooks"
url = "http://127.0.0.1:1/in"

[[schedules]]
name = "report"
cron = "0 9 * * *"
zone = "Europe/Berlin"
queue = "reports"
body = { kind = "daily" }

[[schedules]]
name = "opening"
at = 2020-01-01T09:00:00Z
queue = "reports"

[[queues.producers]]
queue = "reports"
"#;

#[test]
fn receivers_and_schedules_are_applied_too_and_a_secret_is_shown_once() {
    let binary = trellis_binary().expect("the binary was built");
    // The webhook URL must be allowed, although its queue stays empty and nothing is sent to it.
    let settings = [("TRELLIS_PUSH_ALLOW", "127.0.0.0/8")];
    let cluster = Cluster::builder()
        .settings(&settings)
        .start()
        .expect("a cluster");
    let dir = temporary_dir().expect("a directory");
    let file = dir.path().join("project.toml");
    let apply = |text: &str, extra_args: &[&str]| {
        fs::write(&file, text).expect("written");
        let output = Command::new(&binary)
            .arg("apply")
            .arg("-f")
            .arg(&file)
            .args(extra_args)
            .env("TRELLIS_API", cluster.api_address(0).to_string())
            .output()
            .expect("the command starts");
        assert!(output.status.success(), "{output:?}");
        String::from_utf8_lossy(&output.stdout).into_owned()
    };
    let report = "schedule report: new: body {\"kind\":\"daily\"}, cron 0 9 * * *, queue reports, zone Europe/Berlin\n";
    let planned = apply(WEBHOOK_AND_SCHEDULES, &["--dry-run"]);
    assert!(planned.contains(report), "{planned}");
    assert!(
        planned.ends_with("dry run: 3 to change, 1 unchanged\n"),
        "{planned}"
    );
    let applied = apply(WEBHOOK_AND_SCHEDULES, &[]);
    assert!(
        applied.contains(report) && applied.contains("are signed with whsec_"),
        "{applied}"
    );
    assert!(
        applied.contains("schedule opening: skipped: its time is in the past\n"),
        "{applied}"
    );
    let again = apply(WEBHOOK_AND_SCHEDULES, &[]);
    assert!(again.ends_with("0 changed, 4 unchanged\n"), "{again}");
    let later = apply(&WEBHOOK_AND_SCHEDULES.replace("0 9 *", "0 10 *"), &[]);
    let expected = "schedule report: changed: cron 0 9 * * * -> 0 10 * * *\n";
    assert!(later.contains(expected), "{later}");

    // Fields that were set through the API and that the file omits keep their values when other
    // fields change.
    let manual_schedule = r#"{"cron": "0 9 * * *", "zone": "Asia/Tokyo", "queue": "reports",
        "body": {"n": 12345678901234567890123}, "priority": 7, "missed": "skip", "paused": true}"#;
    let client = user(&cluster, 0);
    let put = client.request_raw("PUT", "/schedules/report", &[], manual_schedule);
    assert_eq!(put.status, 200, "{}", put.body);
    let minimal_file =
        "[[schedules]]\nname = \"report\"\ncron = \"0 7 * * *\"\nqueue = \"reports\"\n";
    let printed = apply(minimal_file, &[]);
    let expected = "schedule report: changed: cron 0 9 * * * -> 0 7 * * *\n";
    assert!(printed.contains(expected), "{printed}");
    let shown = client.request_raw("GET", "/schedules/report", &[], "").body;
    for kept in [
        r#""cron":"0 7 * * *""#,
        r#""zone":"Asia/Tokyo""#,
        r#""n": 12345678901234567890123"#,
        r#""priority":7"#,
        r#""missed":"skip""#,
        r#""paused":true"#,
    ] {
        assert!(shown.contains(kept), "{kept} is not in {shown}");
    }
    // A field that the file does set overrides the value from the API.
    let printed = apply(&format!("{minimal_file}paused = false\n"), &[]);
    assert!(printed.contains("paused true -> false"), "{printed}");
}
