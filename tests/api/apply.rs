//! `trellis apply`: a project's queues as a file.

use std::{fs, process::Command, time::Duration};

use serde_json::{Value, json};
use trellis_testkit::{
    admin::{ask, get},
    process::{Cluster, temporary_folder, trellis_binary},
};
use trellis_tests::user::user;

/// As an editor on Windows saves it.
const PROJECT: &str = "\u{feff}[[queues.producers]]\r\nbinding = \"MAIL\"\r\nqueue = \"mail\"\r\n\r\n\
    [[queues.consumers]]\r\nqueue = \"mail\"\r\nmax_retries = 7\r\ndead_letter_queue = \"failed\"\r\n\r\n\
    [[queue]]\r\nname = \"orders\"\r\n";

#[test]
fn a_file_is_applied_once_and_the_second_time_changes_nothing() {
    let binary = trellis_binary().expect("the binary was built");
    let cluster = Cluster::start(&binary, 1).expect("a cluster");
    let folder = temporary_folder().expect("a folder");
    let file = folder.path().join("project.toml");
    fs::write(&file, PROJECT).expect("written");
    let apply = |more: &[&str]| {
        let said = Command::new(&binary)
            .arg("apply")
            .arg("-f")
            .arg(&file)
            .args(more)
            .env("TRELLIS_API", cluster.api_address(0).to_string())
            .output()
            .expect("it can be run");
        let out = String::from_utf8_lossy(&said.stdout).into_owned();
        (
            said.status.code(),
            out + &String::from_utf8_lossy(&said.stderr),
        )
    };
    let queues = || {
        let list = get(cluster.api_address(0), "/v1/queues").expect("an answer");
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
    assert_eq!(apply(&["--dry-run"]), (Some(0), planned));
    assert_eq!(queues(), Vec::<String>::new());
    let done = format!("{expected}3 changed, 0 unchanged\n");
    assert_eq!(apply(&[]), (Some(0), done));
    assert_eq!(queues(), ["failed", "mail", "orders"]);

    let (code, told) = apply(&["--json"]);
    let told: Value = serde_json::from_str(&told).expect("JSON");
    let changes = told["queues"].as_array().expect("queues").iter();
    let changes: Vec<_> = changes.map(|queue| queue["change"].clone()).collect();
    assert_eq!(
        (code, json!(changes)),
        (Some(0), json!(["none", "none", "none"]))
    );

    fs::write(&file, PROJECT.replace("= 7", "= 2")).expect("written");
    let (_, told) = apply(&[]);
    assert!(
        told.contains("queue mail: changed: max_retries 7 -> 2\n"),
        "{told}"
    );
    fs::write(&file, PROJECT.replace("\"failed\"", "\"mail\"")).expect("written");
    let (code, told) = apply(&[]);
    assert_eq!(code, Some(1));
    assert!(
        told.contains("mail: ") && told.contains("dead_letter_loop"),
        "{told}"
    );
    fs::write(&file, "[[queue]]\nnam = \"x\"").expect("written");
    let (code, told) = apply(&[]);
    assert_eq!(code, Some(64));
    assert!(told.contains("project.toml: line "), "{told}");
}

/// A queue that is there has all that the file says of it, whatever was refused before or after it.
#[test]
fn a_file_that_is_refused_half_way_leaves_no_queue_with_other_rules() {
    let binary = trellis_binary().expect("the binary was built");
    let cluster = Cluster::start(&binary, 1).expect("a cluster");
    let folder = temporary_folder().expect("a folder");
    let file = folder.path().join("project.toml");
    let apply = |text: &str| {
        fs::write(&file, text).expect("written");
        let mut apply = Command::new(&binary);
        apply.arg("apply").arg("-f").arg(&file);
        apply.env("TRELLIS_API", cluster.api_address(0).to_string());
        let said = apply.output().expect("it can be run");
        let why = String::from_utf8_lossy(&said.stderr).into_owned();
        (said.status.code(), why)
    };
    let rules = |queue: &str| {
        let path = format!("/v1/queues/{queue}");
        let address = cluster.api_address(0);
        let found = ask(address, "GET", &path, "", Duration::from_secs(10)).expect("an answer");
        let said: Value = serde_json::from_str(&found.body).expect("JSON");
        let rules = ["max_retries", "dead_letter_queue"].map(|name| said["settings"][name].clone());
        match found.status {
            200 => Some(rules),
            _ => {
                assert_eq!(said["code"], "queue_not_found");
                None
            }
        }
    };
    // Each needs the one behind it.
    let names = ["a", "b", "c", "d"];
    let queue = |name: &str, retries: u32, dead_letters: &str| {
        format!(
            "[[queues.consumers]]\nqueue = \"{name}\"\nmax_retries = {retries}\n\
             dead_letter_queue = \"{dead_letters}\"\n"
        )
    };
    let text = |refused: Option<usize>| {
        let next = names.iter().skip(1).chain(["failed"].iter());
        let each = names.iter().zip(next).enumerate();
        let each = each.map(|(at, (name, next))| {
            // More than a queue may forgive.
            let retries = if refused == Some(at) { 1_001 } else { 7 };
            queue(name, retries, next)
        });
        each.collect::<String>()
    };
    let sound = |at: usize| {
        let next = names.get(at + 1).unwrap_or(&"failed");
        [json!(7), json!(next)]
    };
    for refused in (0..names.len()).rev() {
        let (code, why) = apply(&text(Some(refused)));
        assert_eq!(code, Some(1), "{why}");
        assert!(why.contains(&format!("{}: ", names[refused])), "{why}");
        for (at, name) in names.iter().enumerate() {
            let found = rules(name);
            assert!(
                found.is_none() || found == Some(sound(at)),
                "{name}: {found:?}"
            );
        }
    }
    assert_eq!(apply(&text(None)).0, Some(0));
    for (at, name) in names.iter().enumerate() {
        assert_eq!(rules(name), Some(sound(at)));
    }

    let round = queue("x", 1, "y") + &queue("y", 1, "x");
    let (code, why) = apply(&round);
    assert!(code == Some(1) && why.contains("dead_letter_loop"), "{why}");
    assert_eq!((rules("x"), rules("y")), (None, None));
}

const MORE: &str = r#"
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
    // Nothing is sent there, for there is no message.
    let settings = [("TRELLIS_PUSH_ALLOW", "127.0.0.0/8")];
    let cluster = Cluster::start_in(&binary, 1, &settings).expect("a cluster");
    let folder = temporary_folder().expect("a folder");
    let file = folder.path().join("project.toml");
    let apply = |text: &str, more: &[&str]| {
        fs::write(&file, text).expect("written");
        let said = Command::new(&binary)
            .arg("apply")
            .arg("-f")
            .arg(&file)
            .args(more)
            .env("TRELLIS_API", cluster.api_address(0).to_string())
            .output()
            .expect("it can be run");
        assert!(said.status.success(), "{said:?}");
        String::from_utf8_lossy(&said.stdout).into_owned()
    };
    let report = "schedule report: new: body {\"kind\":\"daily\"}, cron 0 9 * * *, queue reports, zone Europe/Berlin\n";
    let planned = apply(MORE, &["--dry-run"]);
    assert!(planned.contains(report), "{planned}");
    assert!(
        planned.ends_with("dry run: 3 to change, 1 unchanged\n"),
        "{planned}"
    );
    let done = apply(MORE, &[]);
    assert!(
        done.contains(report) && done.contains("are signed with whsec_"),
        "{done}"
    );
    assert!(
        done.contains("schedule opening: skipped: its time is in the past\n"),
        "{done}"
    );
    let again = apply(MORE, &[]);
    assert!(again.ends_with("0 changed, 4 unchanged\n"), "{again}");
    let later = apply(&MORE.replace("0 9 *", "0 10 *"), &[]);
    let expected = "schedule report: changed: cron 0 9 * * * -> 0 10 * * *\n";
    assert!(later.contains(expected), "{later}");

    // What somebody has set by hand, and the file does not name, stays though the rest changes.
    let by_hand = r#"{"cron": "0 9 * * *", "zone": "Asia/Tokyo", "queue": "reports",
        "body": {"n": 12345678901234567890123}, "priority": 7, "missed": "skip", "paused": true}"#;
    let ann = user(&cluster, 0);
    let put = ann.answer("PUT", "/schedules/report", &[], by_hand);
    assert_eq!(put.status, 200, "{}", put.body);
    let short = "[[schedules]]\nname = \"report\"\ncron = \"0 7 * * *\"\nqueue = \"reports\"\n";
    let told = apply(short, &[]);
    let expected = "schedule report: changed: cron 0 9 * * * -> 0 7 * * *\n";
    assert!(told.contains(expected), "{told}");
    let shown = ann.answer("GET", "/schedules/report", &[], "").body;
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
    // What it does name counts.
    let told = apply(&format!("{short}paused = false\n"), &[]);
    assert!(told.contains("paused true -> false"), "{told}");
}
